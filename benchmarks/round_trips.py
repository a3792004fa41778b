"""A client's CPU time for one record at a time, as in a quiet service: send it, await the acknowledgement, and read it.

    python -m benchmarks.round_trips ADDRESS

Each sample runs in a process of its own, so that it includes the client's background threads and nothing else. All
producers are idempotent and do not linger, the consumers are in a group, and asyncio has its default event loop.
"""

import asyncio
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, Final
from uuid import uuid4

from benchmarks.report import Sheet
from benchmarks.target import LoadFailed
from ottla import client
from ottla.client import sync

VALUE: Final = b"x" * 100
PARTITION_COUNTS: Final = (3, 200)
WARM_UP: Final = 200
COUNT: Final = 1_500
TIMEOUT_SECONDS: Final = 120
REFERENCE: Final = "confluent-kafka"


def _timed_keys() -> Iterator[bytes]:
    """Yield the key of each round trip, and then print the CPU time of one in microseconds."""
    for number in range(-WARM_UP, COUNT):
        if number == 0:
            started = time.process_time()
        yield b"u%d" % number
    print((time.process_time() - started) / COUNT * 1e6)


def _check(record: Any, key: bytes) -> None:
    if record.key != key:
        raise LoadFailed(f"read the key {record.key!r}; expected {key!r}")


def _confluent(address: str, topic: str) -> None:
    import confluent_kafka

    producer = confluent_kafka.Producer({"bootstrap.servers": address, "enable.idempotence": True, "linger.ms": 0})
    settings = {"bootstrap.servers": address, "group.id": topic, "auto.offset.reset": "earliest"}
    consumer = confluent_kafka.Consumer(settings)
    consumer.subscribe([topic])
    for key in _timed_keys():
        producer.produce(topic, VALUE, key)
        producer.flush()
        message = consumer.poll(TIMEOUT_SECONDS)
        if message is None or message.key() != key:
            raise LoadFailed(f"the record with the key {key!r} did not arrive")
    consumer.close()


async def _aiokafka(address: str, topic: str) -> None:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

    producer = AIOKafkaProducer(bootstrap_servers=address, enable_idempotence=True)
    consumer = AIOKafkaConsumer(topic, bootstrap_servers=address, group_id=topic, auto_offset_reset="earliest")
    async with producer, consumer:
        for key in _timed_keys():
            await producer.send_and_wait(topic, VALUE, key)
            _check(await consumer.getone(), key)


async def _asyncio(address: str, topic: str) -> None:
    producer = client.Producer(address, settings=client.ProducerSettings(linger_ms=0))
    async with (
        producer,
        client.Consumer(address, group=topic, enable_auto_commit=True, auto_offset_reset="earliest") as consumer,
    ):
        await consumer.subscribe(topic)
        for key in _timed_keys():
            await producer.send_and_wait(topic, VALUE, key=key)
            _check(await consumer.next_record(), key)


def _blocking(address: str, topic: str) -> None:
    producer = sync.Producer(address, settings=client.ProducerSettings(linger_ms=0))
    with (
        producer,
        sync.Consumer(address, group=topic, enable_auto_commit=True, auto_offset_reset="earliest") as consumer,
    ):
        consumer.subscribe(topic)
        for key in _timed_keys():
            producer.send(topic, VALUE, key=key)
            _check(consumer.next_record(), key)


CLIENTS: Final[dict[str, Callable[[str, str], Any]]] = {
    "Ottla, asyncio": _asyncio,
    "Ottla, blocking": _blocking,
    REFERENCE: _confluent,
    "aiokafka": _aiokafka,
}


def _sample(address: str, name: str, partitions: int) -> float:
    with sync.Admin(address) as admin:
        topic = f"bench-{uuid4().hex[:8]}"
        admin.create_topic(topic, partitions=partitions)
        command = [sys.executable, "-m", "benchmarks.round_trips", address, name, topic]
        try:
            return float(subprocess.run(command, stdout=subprocess.PIPE, timeout=TIMEOUT_SECONDS, check=True).stdout)
        except subprocess.SubprocessError as error:
            raise LoadFailed(f"{name}: {error}") from None
        finally:
            admin.delete_topic(topic)


def measure_round_trips(address: str, rounds: int) -> Sheet:
    sheet = Sheet("Client CPU for a round trip")
    for _ in range(rounds):
        for partitions in PARTITION_COUNTS:
            costs = {name: _sample(address, name, partitions) for name in CLIENTS}
            for name, cost in costs.items():
                sheet.put(name, f"{partitions} partitions, µs", round(cost))
                sheet.put(name, f"{partitions} partitions, ÷ {REFERENCE}", round(cost / costs[REFERENCE], 2))
    return sheet


def main() -> None:
    address, *sample = sys.argv[1:]
    if not sample:
        print(measure_round_trips(address, rounds=3).format())
        return
    name, topic = sample
    if work := CLIENTS[name](address, topic):
        asyncio.run(work)


if __name__ == "__main__":
    main()
