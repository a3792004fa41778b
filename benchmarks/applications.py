"""The traffic that applications send: librdkafka and Java clients, keyed JSON, many partitions and compression."""

import json
import random
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final
from uuid import uuid4

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient

from benchmarks.java import JavaProgram
from benchmarks.rounds import Load, Run, Sample, repeat
from benchmarks.target import LoadFailed, Target

TIMEOUT_S: Final = 60
BULK_PARTITIONS: Final = 24


def _event(number: int, draw: random.Random) -> bytes:
    event = {
        "id": number,
        "user": f"u{draw.randrange(10**6)}",
        "path": f"/items/{draw.randrange(10**4)}",
        "amount": draw.random(),
        "trace": f"{draw.getrandbits(128):032x}",
        "tags": draw.choices(["new", "sale", "gift", "bulk"], k=8),
    }
    return json.dumps(event).encode()


EVENTS: Final = [_event(number, random.Random(number)) for number in range(5000)]


def _topic(target: Target, partitions: int) -> str:
    return target.create_topic(f"events-{partitions}", partitions)


def _producer(target: Target, settings: dict[str, object]) -> Producer:
    def fail(error: object, _: object) -> None:
        raise LoadFailed(f"delivery failed: {error}")

    common = {"enable.idempotence": True, "queue.buffering.max.messages": 10**7, "delivery.report.only.error": True}
    return Producer({"bootstrap.servers": target.address, "on_delivery": fail, **common, **settings})


def _flush(producer: Producer) -> None:
    if producer.flush(TIMEOUT_S):
        raise LoadFailed(f"records are undelivered after {TIMEOUT_S} s")


@contextmanager
def _bulk(codec: str, target: Target) -> Iterator[Run]:
    topic = _topic(target, BULK_PARTITIONS)
    producer = _producer(target, {"compression.type": codec})

    def send() -> int:
        for number, event in enumerate(EVENTS):
            producer.produce(topic, event, b"%d" % number)
        return len(EVENTS)

    def run(seconds: float) -> Sample:
        started = time.monotonic()
        sent = repeat(send)(seconds)
        _flush(producer)
        return Sample(sent.count, time.monotonic() - started)

    yield run


@contextmanager
def _tail(partitions: int, target: Target, *, commits: bool = False) -> Iterator[Run]:
    """Send one record at a time to a waiting group member that is assigned every partition."""
    topic, numbers = target.create_topic(f"tail-{partitions}", partitions), count()
    producer = _producer(target, {"linger.ms": 0})
    settings = {"bootstrap.servers": target.address, "group.id": uuid4().hex, "auto.offset.reset": "earliest"}
    with closing(Consumer(settings)) as consumer:

        def step() -> int:
            number = next(numbers)
            producer.produce(topic, EVENTS[number % len(EVENTS)], b"%d" % number)
            message = consumer.poll(TIMEOUT_S)
            if message is None or message.key() != b"%d" % number:
                raise LoadFailed(f"record {number} did not arrive")
            if commits:
                consumer.commit(message, asynchronous=False)
            return 1

        consumer.subscribe([topic])
        for partition in range(partitions):  # keeps the rebalance and each log's first append out of the samples
            producer.produce(topic, EVENTS[0], partition=partition)
        if len(consumer.consume(partitions, TIMEOUT_S)) < partitions:
            raise LoadFailed("the consumer did not receive every partition")
        yield repeat(step)
        _flush(producer)


@contextmanager
def _metadata(partitions: int, target: Target) -> Iterator[Run]:
    topic, admin = _topic(target, partitions), AdminClient({"bootstrap.servers": target.address})

    def step() -> int:
        if len(admin.list_topics(topic, timeout=TIMEOUT_S).topics[topic].partitions) != partitions:
            raise LoadFailed("Metadata omits partitions")
        return 1

    yield repeat(step)


@contextmanager
def java_clients() -> Iterator[JavaProgram]:
    with tempfile.TemporaryDirectory() as folder:
        events = Path(folder) / "events"
        events.write_bytes(b"\n".join(EVENTS))
        with JavaProgram("JavaLoads.java", str(events), flags=["-XX:TieredStopAtLevel=1"]) as java:
            yield java


@contextmanager
def _java(java: JavaProgram, kind: str, partitions: int, target: Target) -> Iterator[Run]:
    def run(seconds: float) -> Sample:
        started = time.monotonic()
        return Sample(java.call("run", target.address, seconds)[0], time.monotonic() - started)

    java.call(kind, target.address, _topic(target, partitions), partitions)
    yield run
    if java.is_running:
        java.call("close", target.address)


def application_loads(java: JavaProgram) -> Iterator[Load]:
    for codec in ("none", "zstd"):
        name = "uncompressed" if codec == "none" else codec
        yield Load(f"librdkafka bulk produce, {name}", "record", partial(_bulk, codec))
    yield Load("Java bulk produce, lz4", "record", partial(_java, java, "bulk", BULK_PARTITIONS))
    yield Load("librdkafka tail and commit, 12 partitions", "record", partial(_tail, 12, commits=True))
    yield Load("librdkafka tail, 500 partitions", "record", partial(_tail, 500))
    yield Load("Java tail, 500 partitions", "record", partial(_java, java, "tail", 500))
    yield Load("librdkafka Metadata, 500 partitions", "request", partial(_metadata, 500))
