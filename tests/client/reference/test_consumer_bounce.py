"""Consumers while brokers restart and roles move, as Kafka's Java consumer behaves."""

import asyncio

import pytest

from ottla.errors import GroupMaxSizeReached
from ottla.testing import EmbeddedBroker
from tests.client.reference.scene import Listener, balance, offsets, read

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster():
    with EmbeddedBroker({"group.max.size": 1, "group.consumer.max.size": 1}, brokers=2) as running:
        yield running


@pytest.fixture
def address(cluster):
    return ",".join(cluster.nodes.values())


async def test_reading_seeking_and_committing_outlast_restarts(scene, protocol, cluster):
    await scene.fill(4)
    consumer = await scene.member(enable_auto_commit=False)
    assert await offsets(consumer, 1) == [0]
    await asyncio.to_thread(cluster.restart, crash=True)
    await consumer.commit()
    assert await scene.committed() == 1
    await consumer.seek_to_end()
    assert await consumer.position(scene.first) == 4
    await consumer.seek_to_committed()
    assert await offsets(consumer, 3) == [1, 2, 3]


async def test_a_new_coordinator_and_leader_cause_no_rebalance(scene, protocol, cluster):
    consumer = await scene.consumer()
    listener = Listener(consumer)
    await consumer.subscribe(scene.name, listener=listener)
    for offset in range(3):
        await scene.fill(1)
        assert await offsets(consumer, 1) == [offset]
        await consumer.commit()
        cluster.move_coordinator(scene.name)
        cluster.move_leader(scene.name)
    assert (listener.kinds, await scene.committed()) == (["assigned"], 3)


async def test_a_full_group_refuses_a_member(scene, protocol):
    await balance(scene.both, await scene.member())
    with pytest.raises(GroupMaxSizeReached):
        await read(await scene.member(), 1)
