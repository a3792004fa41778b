"""Measure what a function allocates."""

import tracemalloc
from typing import NamedTuple

RUNS = 3


class Allocated(NamedTuple):
    peak_bytes: int
    kept_bytes: int
    """Still in use when the function has returned, its result included."""


def allocated_by(work):
    """Return the least of several runs, because `tracemalloc` also counts other threads, such as xdist's receiver."""
    runs = []
    for _ in range(RUNS):
        tracemalloc.start()
        try:
            result = work()
            runs.append(tracemalloc.get_traced_memory())
            del result
        finally:
            tracemalloc.stop()
    return Allocated(min(peak for _, peak in runs), min(kept for kept, _ in runs))
