"""Records for a partition that the latest metadata lacks."""

import asyncio

import pytest

from ottla.client import Admin, Producer, ProducerSettings
from ottla.errors import UnknownTopicOrPartition
from tests.client.scripted import TOPIC, ScriptedCluster
from tests.client.scripted_producer import a_producer
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


@pytest.mark.parametrize("transactional_id", [None, "x"])
@staged
async def test_records_fail_at_once_if_a_recreated_topic_lacks_their_partition(script, transactional_id):
    await script.fill("t", 0, partitions=2)
    settings = ProducerSettings(transactional_id=transactional_id)
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        await producer.partitions_of("t")
        async with Admin(PLAIN_ADDRESS) as admin:
            await admin.delete_topic("t")
        await script.fill("t", 0, partitions=1)
        began = script.loop.now
        if transactional_id:
            await producer.begin_transaction()
        kept, gone = [await producer.enqueue("t", b"v", partition=partition) for partition in (0, 1)]
        with pytest.raises(UnknownTopicOrPartition, match="t-1 no longer exists"):
            await gone
        assert script.loop.now - began < 5
        if transactional_id:
            with pytest.raises(UnknownTopicOrPartition):
                await producer.commit_transaction()
        else:
            assert (await kept).offset == 0


def test_records_wait_while_stale_metadata_lacks_a_new_partition():
    cluster = ScriptedCluster(partitions=2)

    async def work():
        async with a_producer(linger_ms=1000) as producer:
            delivery = await producer.enqueue(TOPIC, b"v", partition=1)
            newest = cluster.logs.pop()
            await producer._cluster.refresh()
            await asyncio.sleep(10)
            cluster.logs.append(newest)
            assert (await delivery).partition == 1

    cluster.run(work)
