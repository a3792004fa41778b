"""Loads with nothing tuned: the default Java producer, and the disk writes that it causes."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.java import JavaProgram
from benchmarks.loads import plural, touch_memory
from benchmarks.rounds import Load, Run, Sample
from benchmarks.target import Target

RECORDS_PER_MB: Final = 1000
MIN_SECONDS: Final = 3.0
"""Shorter samples would consist mostly of the final sync."""


def _disk_writes() -> int | None:
    """Sync, and return the write operations of the data's device so far; None if it is no block device."""
    os.sync()
    device = os.stat(tempfile.gettempdir()).st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counters.read_text().split()[4]) if counters.exists() else None


@contextmanager
def _produce(java: JavaProgram, partitions: int, megabytes_per_second: int, target: Target) -> Iterator[Run]:
    topic = target.create_topic(f"defaults-{partitions}", partitions)
    rate = megabytes_per_second * RECORDS_PER_MB

    def run(seconds: float) -> Sample:
        before = _disk_writes()
        records, elapsed, median_ms, p99_ms = java.call(target.address, topic, rate, max(seconds, MIN_SECONDS))
        figures = {"p50 ms": median_ms, "p99 ms": p99_ms}
        if before is not None and (after := _disk_writes()) is not None:
            figures["disk writes per second"] = (after - before) / elapsed
        return Sample(records / RECORDS_PER_MB, elapsed, figures if rate else {})

    yield run


def default_loads(java: JavaProgram) -> Iterator[Load]:
    for partitions in (1, 12, 200):
        name = f"unlimited to {plural(partitions, 'partition')}"
        yield Load(name, "MB", partial(_produce, java, partitions, 0), touch_memory)
    yield Load("5 MB/s to 12 partitions", "MB", partial(_produce, java, 12, 5), has_fixed_rate=True)
