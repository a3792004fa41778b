"""Ottla's client versus confluent-kafka, aiokafka and kafka-python: records of 100 bytes in one partition.

All producers are idempotent and have the same batch size and linger time. Other settings are each client's defaults.
"""

import time
from collections.abc import Callable
from typing import Any, Final
from uuid import uuid4

import uvloop

from benchmarks.report import Sheet
from benchmarks.target import LoadFailed, Target
from ottla.client import Consumer, Producer, ProducerSettings

VALUE: Final = b"x" * 100
LINGER_MS: Final = 5
RECORDS: Final = 50_000
BATCH_BYTES: Final = 65_536

type Timing = Callable[[str, str, int, int], float]
"""Bootstrap, topic, records, batch size to seconds."""


async def _ottla_produce(bootstrap: str, topic: str, records: int, batch_size: int) -> float:
    async with Producer(bootstrap, settings=ProducerSettings(batch_size=batch_size, linger_ms=LINGER_MS)) as producer:
        await producer.send_and_wait(topic, VALUE)
        started = time.perf_counter()
        for _ in range(records):
            await producer.enqueue(topic, VALUE)
        await producer.flush()
        return time.perf_counter() - started


async def _ottla_batches(bootstrap: str, topic: str, records: int, batch_size: int) -> float:
    async with Consumer(bootstrap, auto_offset_reset="earliest") as consumer:
        started = time.perf_counter()
        await consumer.assign_topics(topic)
        count = 0
        while count < records:
            batch = await consumer.next_batch()
            count += len(batch.records) if batch is not None else 0
        return time.perf_counter() - started


async def _ottla_single(bootstrap: str, topic: str, records: int, batch_size: int) -> float:
    async with Consumer(bootstrap, auto_offset_reset="earliest") as consumer:
        started = time.perf_counter()
        await consumer.assign_topics(topic)
        count = 0
        async for _ in consumer:
            count += 1
            if count == records:
                break
        return time.perf_counter() - started


async def _aiokafka_produce(bootstrap: str, topic: str, records: int, batch_size: int) -> float:
    from aiokafka import AIOKafkaProducer

    producer = AIOKafkaProducer(
        bootstrap_servers=bootstrap, max_batch_size=batch_size, linger_ms=LINGER_MS, enable_idempotence=True, acks="all"
    )
    await producer.start()
    try:
        await producer.send_and_wait(topic, VALUE)
        started = time.perf_counter()
        for _ in range(records):
            await producer.send(topic, VALUE)
        await producer.flush()
        return time.perf_counter() - started
    finally:
        await producer.stop()


async def _aiokafka_consume(bootstrap: str, topic: str, records: int, *, is_single: bool) -> float:
    from aiokafka import AIOKafkaConsumer, TopicPartition

    consumer = AIOKafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="earliest", enable_auto_commit=False)
    await consumer.start()
    try:
        consumer.assign([TopicPartition(topic, 0)])
        started = time.perf_counter()
        count = 0
        if is_single:
            async for _ in consumer:
                count += 1
                if count == records:
                    break
        while count < records:
            count += sum(map(len, (await consumer.getmany(timeout_ms=1000)).values()))
        return time.perf_counter() - started
    finally:
        await consumer.stop()


def _kafka_python_produce(bootstrap: str, topic: str, records: int, batch_size: int) -> float:
    from kafka import KafkaProducer

    producer = KafkaProducer(
        bootstrap_servers=bootstrap, batch_size=batch_size, linger_ms=LINGER_MS, acks="all", enable_idempotence=True
    )
    try:
        producer.send(topic, VALUE).get(30)
        started = time.perf_counter()
        for _ in range(records):
            producer.send(topic, VALUE)
        producer.flush()
        return time.perf_counter() - started
    finally:
        producer.close()


def _kafka_python_consume(bootstrap: str, topic: str, records: int, *, is_single: bool) -> float:
    from kafka import KafkaConsumer, TopicPartition

    consumer = KafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="earliest", enable_auto_commit=False)
    try:
        consumer.assign([TopicPartition(topic, 0)])
        consumer.seek_to_beginning()
        started = time.perf_counter()
        count = 0
        if is_single:
            for _ in consumer:
                count += 1
                if count == records:
                    break
        while count < records:
            count += sum(map(len, consumer.poll(timeout_ms=1000).values()))
        return time.perf_counter() - started
    finally:
        consumer.close()


def _confluent_produce(bootstrap: str, topic: str, records: int, batch_size: int) -> float:
    import confluent_kafka

    producer = confluent_kafka.Producer(
        {"bootstrap.servers": bootstrap, "batch.size": batch_size, "linger.ms": LINGER_MS, "enable.idempotence": True}
    )
    producer.produce(topic, VALUE)
    producer.flush(30)
    started = time.perf_counter()
    for _ in range(records):
        producer.produce(topic, VALUE)
    if producer.flush(30):
        raise LoadFailed("confluent-kafka did not deliver all records")
    return time.perf_counter() - started


def _confluent_consume(bootstrap: str, topic: str, records: int, *, is_single: bool) -> float:
    import confluent_kafka

    # A short fetch wait only keeps `close`, which is not timed, from waiting for the last fetch.
    settings = {"group.id": "unused", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, **settings})
    try:
        consumer.list_topics(topic, 30)
        started = time.perf_counter()
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        count = 0
        while count < records:
            count += consumer.poll(1) is not None if is_single else len(consumer.consume(1000, 1))
        return time.perf_counter() - started
    finally:
        consumer.close()


def _on_loop(work: Callable[..., Any]) -> Timing:
    return lambda *arguments: float(uvloop.run(work(*arguments)))


CLIENTS: Final[dict[str, dict[str, Timing]]] = {
    "Ottla": {
        "produce": _on_loop(_ottla_produce),
        "consume in batches": _on_loop(_ottla_batches),
        "consume one by one": _on_loop(_ottla_single),
    },
    "confluent-kafka": {
        "produce": _confluent_produce,
        "consume in batches": lambda b, t, n, s: _confluent_consume(b, t, n, is_single=False),
        "consume one by one": lambda b, t, n, s: _confluent_consume(b, t, n, is_single=True),
    },
    "aiokafka": {
        "produce": _on_loop(_aiokafka_produce),
        "consume in batches": lambda b, t, n, s: float(uvloop.run(_aiokafka_consume(b, t, n, is_single=False))),
        "consume one by one": lambda b, t, n, s: float(uvloop.run(_aiokafka_consume(b, t, n, is_single=True))),
    },
    "kafka-python": {
        "produce": _kafka_python_produce,
        "consume in batches": lambda b, t, n, s: _kafka_python_consume(b, t, n, is_single=False),
        "consume one by one": lambda b, t, n, s: _kafka_python_consume(b, t, n, is_single=True),
    },
}


def measure_clients(target: Target, rounds: int) -> Sheet:
    sheet = Sheet("Records/s")
    for _ in range(rounds):
        for client, loads in CLIENTS.items():
            topic = target.create_topic(f"bench-{uuid4().hex[:8]}", 1)
            for row, load in loads.items():
                sheet.put(client, row, round(RECORDS / load(target.address, topic, RECORDS, BATCH_BYTES), -2))
    return sheet
