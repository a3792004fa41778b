"""Loads with nothing tuned: the default Java producer, and the disk writes that it causes."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.java import DefaultProducer
from benchmarks.loads import plural, touch_memory
from benchmarks.rounds import Load, Run, Sample
from benchmarks.target import Target

MIN_SECONDS: Final = 3.0
"""Shorter samples would consist mostly of the final sync."""


def _disk_writes() -> int | None:
    """Sync, and return the write operations of the data's device so far; None if it is no block device."""
    os.sync()
    device = os.stat(tempfile.gettempdir()).st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counters.read_text().split()[4]) if counters.exists() else None


@contextmanager
def _burst(java: DefaultProducer, partitions: int, target: Target) -> Iterator[Run]:
    topic = target.create_topic(f"defaults-{partitions}", partitions)

    def run(seconds: float) -> Sample:
        os.sync()
        sent = java.send_unlimited(target.address, topic, max(seconds, MIN_SECONDS))
        os.sync()
        return Sample(sent.megabytes, sent.seconds)

    yield run


@contextmanager
def _paced(java: DefaultProducer, partitions: int, megabytes_per_second: int, target: Target) -> Iterator[Run]:
    topic = target.create_topic(f"defaults-{partitions}", partitions)

    def run(seconds: float) -> Sample:
        before = _disk_writes()
        paced = java.send_paced(target.address, topic, megabytes_per_second, max(seconds, MIN_SECONDS))
        figures = {"p50 ms": paced.median_ms, "p99 ms": paced.p99_ms}
        if before is not None and (after := _disk_writes()) is not None:
            figures["disk writes per second"] = (after - before) / paced.sent.seconds
        return Sample(paced.sent.megabytes, paced.sent.seconds, figures)

    yield run


def default_loads(java: DefaultProducer) -> Iterator[Load]:
    for partitions in (1, 12, 200):
        name = f"unlimited to {plural(partitions, 'partition')}"
        yield Load(name, "MB", partial(_burst, java, partitions), touch_memory)
    yield Load("5 MB/s to 12 partitions", "MB", partial(_paced, java, 12, 5), has_fixed_rate=True)
