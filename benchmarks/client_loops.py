"""Records per CPU second of a client's process, in the loops that users write: one keyed JSON record at a time.

    python -m benchmarks.client_loops ADDRESS LOOP TOPIC [BUSY_THREADS]

Each sample runs in a process of its own, so that it includes the client's background threads and nothing else. It lasts
from the first record until the client has closed.

The blocking consumers are also measured beside threads that compute, and so compete for the GIL. Those samples count
records per second of wall-clock time, for a few seconds from the first record.
"""

import asyncio
import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import cycle, islice
from typing import Any, Final
from uuid import uuid4

from benchmarks.report import Sheet
from benchmarks.target import LoadFailed, Target
from ottla import client
from ottla.client import sync

COUNT: Final = 300_000
TIMEOUT_SECONDS: Final = 120
BUSY_THREADS: Final = 4
BUSY_SECONDS: Final = 5
RECORDS: Final = [
    (json.dumps({"id": number, "item": "coffee", "total": number * 0.37, "note": "x" * 50}).encode(), b"u%d" % number)
    for number in range(1000)
]
KEYS: Final = dict(RECORDS)


class Stopwatch:
    """Counts CPU time from the first record on."""

    started = 0.0

    def over[T](self, records: Iterable[T]) -> Iterator[T]:
        for record in islice(records, COUNT):
            self.started = self.started or time.process_time()
            yield record

    def rate(self) -> float:
        return COUNT / (time.process_time() - self.started)


class BusyStopwatch(Stopwatch):
    """Runs busy threads from the first record on, and counts wall-clock time."""

    def __init__(self, thread_count: int) -> None:
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._compute, daemon=True) for _ in range(thread_count)]
        self._rate = 0.0

    def _compute(self) -> None:
        while not self._is_over.is_set():
            sum(range(1000))

    def over[T](self, records: Iterable[T]) -> Iterator[T]:
        for count, record in enumerate(islice(records, COUNT)):
            if count == 0:
                for thread in self._threads:
                    thread.start()
                self.started = time.perf_counter()
            yield record
            seconds = time.perf_counter() - self.started
            self._rate = count / seconds
            if seconds > BUSY_SECONDS:
                break
        self._is_over.set()

    def rate(self) -> float:
        return self._rate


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


def blocking_send_many(address: str, topic: str, watch: Stopwatch) -> None:
    with sync.Producer(address) as producer:
        producer.send_many(topic, watch.over(cycle(KEYS)), key=KEYS.get)


def blocking_consume(address: str, topic: str, watch: Stopwatch) -> None:
    with sync.Consumer(address, group=uuid4().hex, enable_auto_commit=True, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        for record in watch.over(consumer):
            _ = record.value


async def asyncio_produce(address: str, topic: str, watch: Stopwatch) -> None:
    async with client.Producer(address) as producer:
        for value, key in watch.over(cycle(RECORDS)):
            await producer.enqueue(topic, value, key=key)


async def asyncio_send_many(address: str, topic: str, watch: Stopwatch) -> None:
    async with client.Producer(address) as producer:
        await producer.send_many(topic, watch.over(cycle(KEYS)), key=KEYS.get)


async def asyncio_consume(address: str, topic: str, watch: Stopwatch) -> None:
    async with client.Consumer(
        address, group=uuid4().hex, enable_auto_commit=True, auto_offset_reset="earliest"
    ) as consumer:
        await consumer.subscribe(topic)
        numbers = watch.over(range(1, COUNT + 1))
        async for record in consumer:
            _ = record.value
            if next(numbers) == COUNT:
                return


type Loop = Callable[[str, str, Stopwatch], Any]

COMPARED: Final[dict[Loop, dict[str, Loop]]] = {
    confluent_produce: {
        "blocking producer, `send_many`": blocking_send_many,
        "asyncio producer, `send_many`": asyncio_send_many,
        "blocking producer, `enqueue`": blocking_produce,
        "asyncio producer, `enqueue`": asyncio_produce,
    },
    confluent_consume: {"blocking `for record in consumer`": blocking_consume, "asyncio consumer": asyncio_consume},
}


def _sample(target: Target, loop: Loop, topic: str, busy_threads: int = 0) -> float:
    command = [sys.executable, "-m", __name__, target.address, loop.__name__, topic, str(busy_threads)]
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


def measure_beside_busy_threads(target: Target, rounds: int) -> Sheet:
    sheet, row = Sheet(f"Records/s beside {BUSY_THREADS} busy threads"), "blocking `for record in consumer`"
    topic = target.create_topic(f"bench-{uuid4().hex[:8]}", 1)
    _sample(target, confluent_produce, topic)
    for _ in range(rounds):
        ours, theirs = (_sample(target, loop, topic, BUSY_THREADS) for loop in (blocking_consume, confluent_consume))
        sheet.put("Ottla", row, round(ours, -1))
        sheet.put("confluent-kafka", row, round(theirs, -1))
        sheet.put("Ottla ÷ confluent-kafka", row, round(ours / theirs, 2))
    return sheet


def main() -> None:
    address, name, topic, *rest = sys.argv[1:]
    busy_threads = int(rest[0]) if rest else 0
    watch = BusyStopwatch(busy_threads) if busy_threads else Stopwatch()
    if work := globals()[name](address, topic, watch):
        asyncio.run(work)
    print(watch.rate())


if __name__ == "__main__":
    main()
