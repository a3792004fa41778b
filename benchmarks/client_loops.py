"""Records per CPU second of a client's process, in the loops that users write: one keyed JSON record at a time.

    python -m benchmarks.client_loops ADDRESS LOOP TOPIC

Each sample runs in a process of its own, so that it includes the client's background threads and nothing else. It lasts
from the first record until the client has closed.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import cycle, islice
from typing import Any, Final, TypeVar
from uuid import uuid4

from benchmarks.report import Sheet
from benchmarks.target import LoadFailed, Target
from ottla import client
from ottla.client import sync

COUNT: Final = 300_000
TIMEOUT_SECONDS: Final = 120
RECORDS: Final = [
    (json.dumps({"id": number, "item": "coffee", "total": number * 0.37, "note": "x" * 50}).encode(), b"u%d" % number)
    for number in range(1000)
]

T = TypeVar("T")


class Stopwatch:
    """Counts CPU time from the first record on."""

    started = 0.0

    def over(self, records: Iterable[T]) -> Iterator[T]:
        for record in islice(records, COUNT):
            self.started = self.started or time.process_time()
            yield record


def confluent_produce(address: str, topic: str, watch: Stopwatch) -> None:
    import confluent_kafka

    settings = {"bootstrap.servers": address, "enable.idempotence": True, "queue.buffering.max.messages": COUNT}
    producer = confluent_kafka.Producer(settings)
    for value, key in watch.over(cycle(RECORDS)):
        producer.produce(topic, value, key)
    if producer.flush(60):
        sys.exit("confluent-kafka did not deliver all records")


def confluent_consume(address: str, topic: str, watch: Stopwatch) -> None:
    import confluent_kafka

    settings = {"bootstrap.servers": address, "group.id": uuid4().hex, "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer(settings)
    consumer.subscribe([topic])
    for message in watch.over(iter(lambda: consumer.poll(30), None)):
        message.value()
    consumer.close()


def blocking_produce(address: str, topic: str, watch: Stopwatch) -> None:
    with sync.Producer(address) as producer:
        for value, key in watch.over(cycle(RECORDS)):
            producer.enqueue(topic, value, key=key)


def blocking_consume(address: str, topic: str, watch: Stopwatch) -> None:
    with sync.Consumer(address, group=uuid4().hex, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        for record in watch.over(consumer):
            _ = record.value


async def asyncio_produce(address: str, topic: str, watch: Stopwatch) -> None:
    async with client.Producer(address) as producer:
        for value, key in watch.over(cycle(RECORDS)):
            await producer.send(topic, value, key=key)


async def asyncio_consume(address: str, topic: str, watch: Stopwatch) -> None:
    async with client.Consumer(address, group=uuid4().hex, auto_offset_reset="earliest") as consumer:
        await consumer.subscribe(topic)
        numbers = watch.over(range(1, COUNT + 1))
        async for record in consumer:
            _ = record.value
            if next(numbers) == COUNT:
                return


Loop = Callable[[str, str, Stopwatch], Any]

COMPARED: Final[dict[Loop, dict[str, Loop]]] = {
    confluent_produce: {"blocking producer, `enqueue`": blocking_produce, "asyncio producer": asyncio_produce},
    confluent_consume: {"blocking `for record in consumer`": blocking_consume, "asyncio consumer": asyncio_consume},
}


def _sample(target: Target, loop: Loop, topic: str) -> float:
    command = [sys.executable, "-m", __name__, target.address, loop.__name__, topic]
    try:
        return float(subprocess.run(command, stdout=subprocess.PIPE, timeout=TIMEOUT_SECONDS, check=True).stdout)
    except subprocess.SubprocessError as error:
        raise LoadFailed(f"{loop.__name__}: {error}") from None


def measure_loops(target: Target, rounds: int) -> Sheet:
    sheet = Sheet("Records per client CPU second")
    for _ in range(rounds):
        topic = target.create_topic(f"bench-{uuid4().hex[:8]}", 1)
        for reference, loops in COMPARED.items():
            theirs = _sample(target, reference, topic)
            for row, loop in loops.items():
                ours = _sample(target, loop, topic)
                sheet.put("Ottla", row, round(ours, -3))
                sheet.put("confluent-kafka", row, round(theirs, -3))
                sheet.put("Ottla ÷ confluent-kafka", row, round(ours / theirs, 2))
    return sheet


def main() -> None:
    address, name, topic = sys.argv[1:]
    watch = Stopwatch()
    if work := globals()[name](address, topic, watch):
        asyncio.run(work)
    print(COUNT / (time.process_time() - watch.started))


if __name__ == "__main__":
    main()
