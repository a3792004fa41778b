"""Helpers for the tests of `ShareConsumer.process` that run on simulated time."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ottla.client import Admin, DeadLetters, ShareConsumer
from ottla.client.admin import ConfigResource, ResourceType
from ottla.client.registry.errors import RegistryUnavailable
from ottla.client.serializers import PreparedDeserializer
from tests.client.worker.processing import T0, Handler, distinct, fill
from tests.simulation.applications.network import PLAIN_ADDRESS


class BadJob(Exception):
    pass


POLICY = DeadLetters("dead", bad=BadJob)
with_acls = pytest.mark.ottla(
    {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": True,
    }
)


class Jobs(Handler):
    """Also notes the delivery count of each call."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.deliveries = []

    async def __call__(self, record):
        self.deliveries.append(record.delivery_count)
        await super().__call__(record)


class FromRegistry(PreparedDeserializer):
    """It gets its schema at the loop time `back_at`."""

    def __init__(self, back_at):
        self.back_at, self.is_ready = back_at, False

    def prepared(self, data, headers, *, is_key):
        return int if self.is_ready else None

    async def prepare(self, data, headers, *, is_key):
        if asyncio.get_running_loop().time() < self.back_at:
            raise RegistryUnavailable("down")
        self.is_ready = True


async def prepare(script, count, *, start="earliest"):
    await fill(script, distinct(count))
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.alter_configs({ConfigResource(ResourceType.GROUP, "g"): {"share.auto.offset.reset": start}})
        for topic in ("dead", "g.dead"):
            await admin.create_topic(topic, partitions=1, configs={"message.timestamp.type": "LogAppendTime"})


async def lag():
    async with Admin(PLAIN_ADDRESS) as admin:
        return (await admin.share_groups.offsets("g"))[T0].lag


def worker(**options):
    return ShareConsumer(PLAIN_ADDRESS, group="g", **options)


def cut_off(script):
    """Close a process's connections, which ends its locks."""
    for socket in list(script.sockets):
        socket.broker_end.abort()


async def use_up(deliveries):
    """Acquire and release the first job."""
    async with worker() as peer:
        await peer.subscribe("t")
        for _ in range(deliveries):
            await peer.release(await peer.next_record())


async def work(handler, consumer=None, **options):
    async with consumer or worker() as consumer:
        await consumer.subscribe("t")
        await consumer.process(handler, until_end=True, **options)


@asynccontextmanager
async def working(handler, consumer=None, **options):
    """Process in a task. The block begins once there is an assignment, and closes the consumer at its end."""
    async with consumer or worker() as consumer:
        await consumer.subscribe("t")
        task = asyncio.create_task(consumer.process(handler, **options))
        while not consumer.status().partitions:
            await asyncio.sleep(0.1)
        await asyncio.sleep(0.5)
        yield consumer
    await task
