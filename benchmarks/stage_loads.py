"""One sample of `benchmarks.stages`. It imports only the library under test, so that any interpreter can run it.

    python benchmarks/stage_loads.py LOAD ADDRESS SOURCE TARGET COUNT

Each load reads JSON, changes it and writes it exactly once. It prints the records per second and per CPU second, from
the first record until the last is committed and the clients are closed.
"""

import asyncio
import json
import sys
import tempfile
import time
from importlib import import_module
from typing import Any, Final, NamedTuple

CONCURRENCY: Final = 64
SLEEPING_CONCURRENCY: Final = 200
SLEEP_SECONDS: Final = 0.01


class Meter:
    """Does the work of every load, and counts it."""

    def __init__(self) -> None:
        self.count = 0
        self.began: tuple[float, float] | None = None

    def change(self, order: dict[str, Any]) -> dict[str, Any]:
        self.began = self.began or (time.perf_counter(), time.process_time())
        self.count += 1
        return {"customer": order["customer"], "debit": order["cents"]}


class Load(NamedTuple):
    """The group and the transactional id are named after the target."""

    address: str
    source: str
    target: str
    total: int


def confluent(load: Load, meter: Meter) -> None:
    """A loop with one transaction for each batch, and no concurrency."""
    library: Any = import_module("confluent_kafka")
    common = {"bootstrap.servers": load.address}
    reading = {"group.id": load.target, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer, producer = (
        library.Consumer(common | reading),
        library.Producer(common | {"transactional.id": load.target}),
    )
    producer.init_transactions()
    consumer.subscribe([load.source])
    while meter.count < load.total:
        if batch := consumer.consume(5000, 0.1):
            producer.begin_transaction()
            for record in batch:
                producer.produce(load.target, json.dumps(meter.change(json.loads(record.value()))), record.key())
            offsets = consumer.position(consumer.assignment())
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
            producer.commit_transaction()
    consumer.close()


def quix(load: Load, meter: Meter) -> None:
    with tempfile.TemporaryDirectory() as state:
        app = import_module("quixstreams").Application(
            load.address,
            consumer_group=load.target,
            auto_offset_reset="earliest",
            processing_guarantee="exactly-once",
            state_dir=state,
            loglevel="ERROR",
        )
        app.dataframe(app.topic(load.source)).apply(meter.change).to_topic(app.topic(load.target))
        app.run(count=load.total, collect=False)


async def _transform(
    load: Load, handler: Any, concurrency: int, *, until_end: bool = True, decode: Any = json.loads
) -> None:
    from ottla.client import Consumer, IsolationLevel, Producer, ProducerSettings

    settings = ProducerSettings(transactional_id=load.target)
    async with (
        Producer(load.address, settings=settings, value_serializer=json.dumps) as producer,
        Consumer(
            load.address,
            group=load.target,
            auto_offset_reset="earliest",
            isolation_level=IsolationLevel.READ_COMMITTED,
            value_deserializer=decode,
        ) as consumer,
    ):
        await consumer.subscribe(load.source)
        await consumer.transform(handler, producer, concurrency=concurrency, until_end=until_end, stop_on_signal=True)


def ottla(load: Load, meter: Meter, *, until_end: bool = True) -> None:
    from ottla.client import ConsumerRecord, NewRecord

    async def book(record: ConsumerRecord) -> list[NewRecord]:
        return [NewRecord(load.target, meter.change(record.value), key=record.key)]

    asyncio.run(_transform(load, book, CONCURRENCY, until_end=until_end))


def ottla_batched(load: Load, meter: Meter, decode: Any = json.loads) -> None:
    from ottla.client import Batched, ConsumerRecord, NewRecord

    async def book(records: list[ConsumerRecord]) -> list[NewRecord]:
        return [NewRecord(load.target, meter.change(record.value), key=record.key) for record in records]

    asyncio.run(_transform(load, Batched(book), 1, decode=decode))


def ottla_batched_own_decoder(load: Load, meter: Meter) -> None:
    from ottla.client.serializers import deserialize_json

    ottla_batched(load, meter, deserialize_json)


def ottla_sleeping(load: Load, meter: Meter) -> None:
    from ottla.client import ConsumerRecord, NewRecord

    async def book(record: ConsumerRecord) -> list[NewRecord]:
        entry = meter.change(record.value)
        await asyncio.sleep(SLEEP_SECONDS)
        return [NewRecord(load.target, entry, key=record.key)]

    asyncio.run(_transform(load, book, SLEEPING_CONCURRENCY))


def ottla_service(load: Load, meter: Meter) -> None:
    """It runs until SIGTERM."""
    ottla(load, meter, until_end=False)


def main(name: str, address: str, source: str, target: str, total: str) -> None:
    meter = Meter()
    globals()[name](Load(address, source, target, int(total)), meter)
    assert meter.began is not None
    assert meter.count == int(total), f"{meter.count} records were handled; expected {total}"
    wall, cpu = time.perf_counter() - meter.began[0], time.process_time() - meter.began[1]
    print(meter.count / wall, meter.count / cpu)


if __name__ == "__main__":
    main(*sys.argv[1:])
