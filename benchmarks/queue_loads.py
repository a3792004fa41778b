"""One sample of `benchmarks.queues`. It imports only the library under test, so that any interpreter can run it.

    python benchmarks/queue_loads.py LOAD ADDRESS QUEUE COUNT

A worker runs an empty handler, and acknowledges each job after it has run. It prints the jobs per CPU second, from the
first job to the last. The peers fill their queues themselves, since each has a format of its own.
"""

import asyncio
import json
import os
import sys
import threading
import time
from importlib import import_module
from itertools import count
from typing import Any, Final

CONCURRENCY: Final = 16


class Meter:
    """The handler. It ends the process after the last job, so closing is not measured."""

    def __init__(self, total: int) -> None:
        self.total = total
        self._numbers = count(1)
        self._began = 0.0

    def run(self, job: object) -> None:
        number = next(self._numbers)
        if number == 1:
            self._began = time.process_time()
        if number == self.total:
            os.write(1, b"%f\n" % (self.total / (time.process_time() - self._began)))
            os._exit(0)


def celery(address: str, queue: str, meter: Meter) -> None:
    """Its `solo` pool, which runs one job at a time, has the least overhead."""
    app = import_module("celery").Celery(broker=f"redis://{address}")
    app.conf.update(task_acks_late=True, task_default_queue=queue, worker_redirect_stdouts=False)

    @app.task(name="run")
    def run(job: object) -> None:
        meter.run(job)

    for number in range(meter.total):
        run.delay({"number": number})
    app.worker_main(["--quiet", "worker", "--pool=solo", "--without-heartbeat", "--without-gossip", "--without-mingle"])


def dramatiq(address: str, queue: str, meter: Meter) -> None:
    library: Any = import_module("dramatiq")
    broker = import_module("dramatiq.brokers.redis").RedisBroker(url=f"redis://{address}")
    actor = library.actor(meter.run, broker=broker, queue_name=queue)
    for number in range(meter.total):
        actor.send({"number": number})
    library.Worker(broker, worker_threads=CONCURRENCY).start()
    threading.Event().wait()


def ottla(address: str, queue: str, meter: Meter, concurrency: int = CONCURRENCY) -> None:
    from ottla.client import ShareConsumer, ShareRecord

    async def handle(record: ShareRecord) -> None:
        meter.run(record.value)

    async def work() -> None:
        async with ShareConsumer(address, group=queue, value_deserializer=json.loads) as consumer:
            await consumer.subscribe(queue)
            await consumer.process(handle, concurrency=concurrency)

    asyncio.run(work())


def ottla_singly(address: str, queue: str, meter: Meter) -> None:
    ottla(address, queue, meter, concurrency=1)


def ottla_blocking(address: str, queue: str, meter: Meter) -> None:
    from ottla.client.sync import ShareConsumer

    with ShareConsumer(address, group=queue, value_deserializer=json.loads) as consumer:
        consumer.subscribe(queue)
        consumer.process(lambda record: meter.run(record.value), concurrency=CONCURRENCY)


def ottla_service(address: str, queue: str, meter: Meter) -> None:
    """Print the time at which each job starts, until SIGTERM. On Linux, all processes share that clock."""
    from ottla.client.sync import ShareConsumer

    with ShareConsumer(address, group=queue) as consumer:
        consumer.subscribe(queue)
        consumer.process(lambda _: print(time.monotonic(), flush=True), concurrency=CONCURRENCY, stop_on_signal=True)


if __name__ == "__main__":
    load, address, queue, total = sys.argv[1:]
    globals()[load](address, queue, Meter(int(total)))
