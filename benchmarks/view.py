"""Measure opening a `TableView` of a million keys with text values, against the same loop on confluent-kafka.

The targets: 0.7 of that loop's CPU time, and twice the memory of a plain dict with the same items.
Each sample runs in a process of its own, so that it includes the client's background threads and nothing else.
"""

import argparse
import asyncio
import resource
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Final

import confluent_kafka

from benchmarks.report import Sheet, publish
from ottla.client import TableView, sync
from ottla.client.sync import TableView as BlockingTableView
from tests.support.process import started

TOPIC: Final = "depots"
PARTITIONS: Final = 3
ROUNDS: Final = 3

type Finished = Callable[[int], None]
"""Called with the number of keys, while they are still in memory."""


def items(count: int) -> Iterator[tuple[str, str]]:
    return ((f"depot-{number}", f"{number} Station Road, Ulm") for number in range(count))


def plain_dict(address: str, count: int, finished: Finished) -> None:
    values = dict(items(count))
    finished(len(values))


def confluent_loop(address: str, count: int, finished: Finished) -> None:
    consumer = confluent_kafka.Consumer({"bootstrap.servers": address, "group.id": "-", "enable.partition.eof": True})
    start = confluent_kafka.OFFSET_BEGINNING
    consumer.assign([confluent_kafka.TopicPartition(TOPIC, number, start) for number in range(PARTITIONS)])
    values: dict[str, str] = {}
    unfinished = PARTITIONS
    while unfinished:
        message = consumer.poll(60)
        if message.error():  # the end of a partition
            unfinished -= 1
        elif (value := message.value()) is None:
            values.pop(message.key().decode(), None)
        else:
            values[message.key().decode()] = value.decode()
    finished(len(values))
    consumer.close()


def asyncio_view(address: str, count: int, finished: Finished) -> None:
    async def load() -> None:
        async with TableView(address, TOPIC, key_deserializer=bytes.decode, value_deserializer=bytes.decode) as view:
            finished(len(view))

    asyncio.run(load())


def blocking_view(address: str, count: int, finished: Finished) -> None:
    with BlockingTableView(address, TOPIC, key_deserializer=bytes.decode, value_deserializer=bytes.decode) as view:
        finished(len(view))


def resident_mb() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize() / 1e6


def sample(load: Callable[[str, int, Finished], None], address: str, count: int) -> tuple[float, float]:
    """Return the CPU seconds and the megabytes that loading has taken."""

    def finished(key_count: int) -> None:
        assert key_count == count, key_count
        results.append((time.process_time() - seconds, resident_mb() - megabytes))

    results: list[tuple[float, float]] = []
    seconds, megabytes = time.process_time(), resident_mb()
    load(address, count, finished)
    return results[0]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--write", action="store_true", help="replace the published table")
    arguments, sheet = parser.parse_args(), Sheet("Opening")
    with (
        tempfile.TemporaryDirectory(prefix="bench-view-") as scratch,
        started(Path(scratch), f"num.partitions={PARTITIONS}", "log.retention.ms=-1") as broker,
        ProcessPoolExecutor(1, max_tasks_per_child=1) as processes,
    ):
        with sync.Producer(broker.address) as producer:
            for key, value in items(arguments.keys):
                producer.enqueue(TOPIC, value, key=key)
        for _ in range(ROUNDS):
            (_, dict_mb), (loop_seconds, _), *views = (
                processes.submit(sample, load, broker.address, arguments.keys).result()
                for load in (plain_dict, confluent_loop, asyncio_view, blocking_view)
            )
            for name, (seconds, megabytes) in zip(("asyncio", "Blocking"), views, strict=True):
                sheet.put(name, "CPU time, s", seconds)
                sheet.put(name, "CPU time ÷ confluent-kafka's loop", seconds / loop_seconds)
                sheet.put(name, "memory, MB", megabytes)
                sheet.put(name, "memory ÷ a plain dict", megabytes / dict_mb)
    publish(sheet.format(), arguments.write, "view", ROUNDS)


if __name__ == "__main__":
    main()
