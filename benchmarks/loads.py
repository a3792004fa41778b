"""Single-partition requests from the load generator (`tools/loadgen`), which the C baseline can serve too."""

import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from typing import Final

from benchmarks.rounds import Load, Run, Sample
from benchmarks.target import Target

SAMPLE_MEGABYTES: Final = 256
"""The most that a sample of up to a second writes."""

_topic_numbers: Final = count()


def touch_memory() -> None:
    """Have the kernel hold free memory for a sample's data.

    A virtual machine returns free memory to its host after a second or two. Getting it back page by page costs several
    times more than the work that is measured.
    """
    with tempfile.TemporaryFile() as scratch:
        piece = bytes(1 << 20)
        for _ in range(2 * SAMPLE_MEGABYTES):
            scratch.write(piece)


def _megabytes(result: Mapping[str, float]) -> Sample:
    return Sample(result["MBps"] * result["seconds"], result["seconds"])


def _latencies(result: Mapping[str, float]) -> dict[str, float]:
    return {"p50 µs": result["p50_us"], "p99 µs": result["p99_us"]}


def plural(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number > 1)}"


def produce_batches(kilobytes: int, conns: int) -> Load:
    """Batches of 1 KB records, with five requests in flight and one partition per connection."""

    @contextmanager
    def open_load(target: Target) -> Iterator[Run]:
        topic = target.create_topic(f"load{next(_topic_numbers)}", conns)
        flags = {"topic": topic, "conns": conns, "partitions": conns, "depth": 5, "records": kilobytes}
        yield lambda seconds: _megabytes(
            target.call("produce", total=int(SAMPLE_MEGABYTES * max(seconds, 1)), maxseconds=seconds, **flags)
        )

    return Load(f"produce {kilobytes} KB, {plural(conns, 'connection')}", "MB", open_load, touch_memory)


def produce_records(conns: int, partitions: int) -> Load:
    """Single records of 100 bytes; each connection waits for its response, so latency follows from the rate."""

    @contextmanager
    def open_load(target: Target) -> Iterator[Run]:
        topic = target.create_topic(f"load{next(_topic_numbers)}", partitions)

        def run(seconds: float) -> Sample:
            result = target.call(
                "produce", topic=topic, conns=conns, partitions=partitions, size=100, requests=10**6, maxseconds=seconds
            )
            return Sample(result["requests"], result["seconds"], _latencies(result) if conns == 1 else {})

        yield run

    name = f"produce 100 B, {plural(conns, 'connection')}, {plural(partitions, 'partition')}"
    return Load(name, "request", open_load)


def fetch(size: str, max_bytes: int, conns: int, batch_kilobytes: int) -> Load:
    """Fetches that read a cached log from its start, repeatedly."""

    @contextmanager
    def open_load(target: Target) -> Iterator[Run]:
        topic = target.create_topic(f"load{next(_topic_numbers)}", conns)
        flags = {"topic": topic, "conns": conns, "partitions": conns}
        target.call("produce", depth=5, records=batch_kilobytes, total=SAMPLE_MEGABYTES // 2, **flags)
        yield lambda seconds: _megabytes(
            target.call("fetch", maxbytes=max_bytes, total=10**6, maxseconds=seconds, **flags)
        )

    return Load(f"fetch {size}, {plural(conns, 'connection')}", "MB", open_load)


@contextmanager
def _end_to_end(target: Target) -> Iterator[Run]:
    topic = target.create_topic(f"load{next(_topic_numbers)}", 1)
    offset = 0

    def run(seconds: float) -> Sample:
        nonlocal offset
        result = target.call("e2e", topic=topic, offset=offset, size=100, rate=400, seconds=seconds)
        offset += int(result["records"])
        return Sample(result["records"], seconds, _latencies(result))

    yield run


PRODUCE_16K: Final = produce_batches(16, 1)
PRODUCE_64K: Final = produce_batches(64, 4)
PRODUCE_ONE: Final = produce_records(16, 16)
PROTOCOL_LOADS: Final = (
    PRODUCE_16K,
    PRODUCE_64K,
    PRODUCE_ONE,
    produce_records(1, 1),
    fetch("1 MB", 1 << 20, 1, 16),
    fetch("16 KB", 16 << 10, 1, 16),
    Load("end to end at 400 records/s", "record", _end_to_end, has_fixed_rate=True),
)
DURABLE_LOADS: Final = (produce_records(16, 1), PRODUCE_ONE)


def warm_up_jvm(target: Target) -> None:
    """Get a new JVM's produce and fetch paths compiled. Until then they take several times as much CPU."""
    for load, seconds in ((PRODUCE_ONE, 15), (PRODUCE_16K, 5), (fetch("16 KB", 16 << 10, 4, 16), 10)):
        with load.open(target) as run:
            run(seconds)
