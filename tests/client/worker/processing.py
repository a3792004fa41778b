"""Helpers for the tests of `Consumer.process` that run on simulated time."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager

from ottla.client import Admin, Consumer, Producer, ProducerSettings, TopicPartition
from tests.simulation.applications.network import PLAIN_ADDRESS

T0 = TopicPartition("t", 0)
PROTOCOLS = ["eager", "cooperative", "consumer"]
FOREVER = 1_000_000


async def fill(script, keys, *, partitions=1, padding=b""):
    """Give each partition one record for each key, with its offset as the value."""
    await script.fill("t", 0, partitions=partitions)
    async with Producer(PLAIN_ADDRESS, settings=ProducerSettings(batch_size=4000), clock=script.loop) as producer:
        for partition in range(partitions):
            for offset, key in enumerate(keys):
                await producer.enqueue("t", b"%d" % offset + padding, key=key, partition=partition)


def distinct(count):
    return [str(number) for number in range(count)]


async def committed():
    async with Admin(PLAIN_ADDRESS) as admin:
        offsets = await admin.groups.committed("g")
    return [offsets[partition].offset for partition in sorted(offsets)]


class Handler:
    """Takes one second, or what `seconds` says for an offset, and then raises what `errors` says."""

    def __init__(self, seconds=None, errors=None, default=1):
        self.seconds = defaultdict(lambda: default, seconds or {})
        self.errors = errors or {}
        self.started, self.finished, self.cancelled = [], [], []
        self.running = self.most = 0

    async def __call__(self, record):
        self.started.append(record.offset)
        self.running += 1
        self.most = max(self.most, self.running)
        try:
            await asyncio.sleep(self.seconds[record.offset])
        except asyncio.CancelledError:
            self.cancelled.append(record.offset)
            raise
        finally:
            self.running -= 1
        if record.offset in self.errors:
            raise self.errors[record.offset]
        self.finished.append(record.offset)


def member(**options):
    """Dead letters get the time of the consumer's clock, which the broker checks."""
    return Consumer(PLAIN_ADDRESS, group="g", auto_offset_reset="earliest", clock=asyncio.get_running_loop(), **options)


async def dead_letters():
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest") as consumer:
        await consumer.assign_topics("dead")
        return [record async for record in consumer.records(until_end=True)]


async def process(consumer, handler, **options):
    async with consumer:
        await consumer.subscribe("t")
        await consumer.process(handler, until_end=True, **options)


@asynccontextmanager
async def processing(consumer, handler, listener=None, **options):
    """Process in a task. The block begins once there is an assignment."""
    async with consumer:
        await consumer.subscribe("t", listener=listener)
        task = asyncio.create_task(consumer.process(handler, **options))
        while not consumer.assignment:
            await asyncio.sleep(0.1)
        await asyncio.sleep(0.3)
        yield task
    if not task.done():
        await task
