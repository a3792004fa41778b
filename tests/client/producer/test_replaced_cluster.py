"""A transactional producer continues on a cluster that has replaced its own, but no transaction spans both."""

import asyncio

import pytest

from ottla.client import Admin, Consumer, Producer, ProducerSettings, TopicPartition
from ottla.client.errors import CommitOutcomeUnknown
from ottla.errors import TransactionAbortable
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged
from tests.simulation.disk import Disk


async def replace_cluster(script):
    world = script.world
    await world.machine.stop()
    world.machine.disk = Disk(world.loop, world.device)
    assert await world.machine.start() is None
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("t")


async def committed_values():
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest", isolation_level="read_committed") as consumer:
        await consumer.assign_topics("t")
        return [record.value async for record in consumer.records(until_end=True)]


def new_producer(script):
    return Producer(PLAIN_ADDRESS, settings=ProducerSettings(transactional_id="x"), clock=script.loop)


@pytest.mark.parametrize("first_call", ["send", "offsets", "abort"])
@staged
async def test_an_open_transaction_fails_and_the_next_succeeds(script, first_call):
    await script.fill("t", 0)
    async with new_producer(script) as producer:
        await producer.begin_transaction()
        await producer.send_and_wait("t", b"old")
        await replace_cluster(script)
        began = script.loop.now
        if first_call == "send":
            with pytest.raises(TransactionAbortable, match="the cluster was replaced"):
                await producer.send_and_wait("t", b"rest")
        elif first_call == "offsets":
            with pytest.raises(TransactionAbortable, match="the cluster was replaced"):
                await producer.send_offsets_to_transaction({TopicPartition("t", 0): 1}, "g")
        await producer.abort_transaction()
        async with producer.transaction():
            await producer.enqueue("t", b"new")
        assert script.loop.now - began < 10
    assert await committed_values() == [b"new"]


@staged
async def test_an_idle_producer_that_has_noticed_loses_no_transaction(script):
    await script.fill("t", 0)
    async with new_producer(script) as producer:
        async with producer.transaction():
            await producer.enqueue("t", b"old")
        await replace_cluster(script)
        await asyncio.sleep(400)  # until the next metadata refresh
        async with producer.transaction():
            await producer.enqueue("t", b"new")
    assert await committed_values() == [b"new"]


@staged
async def test_a_commit_that_reaches_the_new_cluster_is_never_confirmed(script):
    await script.fill("t", 0)
    async with new_producer(script) as producer:
        await producer.begin_transaction()
        await producer.send_and_wait("t", b"old")
        await replace_cluster(script)
        for _ in range(2):
            with pytest.raises(CommitOutcomeUnknown, match="the cluster was replaced"):
                await producer.commit_transaction()
        for call in (producer.abort_transaction, producer.begin_transaction):
            with pytest.raises(CommitOutcomeUnknown, match="the cluster was replaced"):
                await call()
