"""One sample of `benchmarks.handlers`. It imports only the library under test, so that any interpreter can run it.

    python benchmarks/handler_loads.py LOAD ADDRESS TOPIC COUNT SLEEP_MS

It prints the records per second and per CPU second, from the start of the first handler to the end of the last.
"""

import asyncio
import os
import sys
import threading
import time
from importlib import import_module
from itertools import count
from typing import Any, Final
from uuid import uuid4

CONCURRENCY: Final = 200
MAX_SECONDS: Final = 10
"""A slow library is measured on the records that it finishes in this time."""


class Meter:
    """The handlers. They end the process after the last record, so closing is not measured."""

    def __init__(self, total: int, sleep_ms: int) -> None:
        self._total = total
        self._seconds = sleep_ms / 1000
        self._finished = count(1)
        self._last = 0
        self._began: tuple[float, float] | None = None

    def _begin(self) -> None:
        self._began = time.perf_counter(), time.process_time()
        threading.Timer(MAX_SECONDS, self._report).start()

    def _end(self) -> None:
        self._last = finished = next(self._finished)
        if finished == self._total:
            self._report()

    def _report(self) -> None:
        assert self._began is not None
        wall, cpu = time.perf_counter() - self._began[0], time.process_time() - self._began[1]
        print(self._last / wall, self._last / cpu, flush=True)
        os._exit(0)

    async def handle(self, record: object = None) -> None:
        if self._began is None:
            self._begin()
        if self._seconds:
            await asyncio.sleep(self._seconds)
        self._end()

    async def handle_batch(self, records: list[object]) -> None:
        if self._began is None:
            self._begin()
        self._last += len(records)
        if self._last == self._total:
            self._report()

    def handle_blocking(self, record: object) -> None:
        if self._began is None:
            self._begin()
        if self._seconds:
            time.sleep(self._seconds)
        self._end()


async def bare(address: str, topic: str, meter: Meter) -> None:
    """Run the handlers without a consumer. The event loop's timers keep even this below the ideal rate."""

    async def work() -> None:
        while True:
            await meter.handle()

    await asyncio.gather(*(work() for _ in range(CONCURRENCY)))


async def ottla(address: str, topic: str, meter: Meter) -> None:
    from ottla.client import Consumer

    async with Consumer(address, group=uuid4().hex, auto_offset_reset="earliest") as consumer:
        await consumer.subscribe(topic)
        await consumer.process(meter.handle, concurrency=CONCURRENCY)


async def ottla_batched(address: str, topic: str, meter: Meter) -> None:
    """Its handler is always empty."""
    from ottla.client import Batched, Consumer

    async with Consumer(address, group=uuid4().hex, auto_offset_reset="earliest") as consumer:
        await consumer.subscribe(topic)
        await consumer.process(Batched(meter.handle_batch), concurrency=CONCURRENCY)


async def ottla_blocking(address: str, topic: str, meter: Meter) -> None:
    from ottla.client.sync import Consumer

    with Consumer(address, group=uuid4().hex, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        consumer.process(meter.handle_blocking, concurrency=CONCURRENCY)


async def pyrallel(address: str, topic: str, meter: Meter) -> None:
    """It keeps each key in order by default."""
    config = import_module("pyrallel_consumer.config").KafkaConfig(
        BOOTSTRAP_SERVERS=[address], CONSUMER_GROUP=uuid4().hex, dlq_enabled=False
    )
    config.parallel_consumer.execution.max_in_flight = CONCURRENCY
    await import_module("pyrallel_consumer.consumer").PyrallelConsumer(config, meter.handle, topic).start()
    await asyncio.Event().wait()


async def faststream(address: str, topic: str, meter: Meter) -> None:
    """It keeps no order. Its log line for each record is turned off."""
    library: Any = import_module("faststream_concurrent_aiokafka")
    broker = import_module("faststream.kafka").KafkaBroker(address, logger=None)
    broker.add_middleware(library.KafkaConcurrentProcessingMiddleware)
    manual = import_module("faststream.middlewares").AckPolicy.MANUAL

    async def handle(body: bytes) -> None:
        await meter.handle()

    broker.subscriber(topic, group_id=uuid4().hex, auto_offset_reset="earliest", ack_policy=manual)(handle)
    application = import_module("faststream").FastStream(broker, logger=None)
    await library.initialize_concurrent_processing(context=broker.context, concurrency_limit=CONCURRENCY)
    await application.run()


if __name__ == "__main__":
    load, address, topic, total, sleep_ms = sys.argv[1:]
    asyncio.run(globals()[load](address, topic, Meter(int(total), int(sleep_ms))))
