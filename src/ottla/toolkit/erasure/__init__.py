"""Removes all values of some keys from a compacted topic, for `ottla topics erase`. Start reading at `erasure.py`."""
