"""Keep the test process's own heap out of CPU time bounds."""

import gc
from contextlib import contextmanager


@contextmanager
def without_full_collections():
    """Postpone full garbage collections, whose cost depends on what earlier tests have left in memory."""
    thresholds = gc.get_threshold()
    gc.set_threshold(*thresholds[:2], 2**31 - 1)
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)
