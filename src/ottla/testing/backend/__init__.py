"""The part of a test broker that runs in the broker's process, where it can reach the broker's state directly.

`service.py` is the entrance. The mechanisms of the faults are in `testing/faults/`, because some of them are public.
"""
