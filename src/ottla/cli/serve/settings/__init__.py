"""Which settings `ottla serve` runs with, on a host and in a container. Begin with `decide.py`."""
