"""A new queue on an Apache Kafka broker that is not the controller, and so takes in its metadata in the background."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from ottla.client import Admin, Producer, ShareConsumer
from ottla.client.admin import NewTopic
from tests.interop.brokers import KafkaCluster
from tests.interop.share.conftest import QUICK
from tests.support.polling import until

pytestmark = [pytest.mark.soak, pytest.mark.timeout(400)]

LEADER = 2


def on_leader(name, partitions):
    return NewTopic(name, assignments=dict.fromkeys(range(partitions), (LEADER,)))


async def first_jobs_of_new_queues(address):
    async with AsyncExitStack() as stack:
        admin = await stack.enter_async_context(Admin(address))
        producer = await stack.enter_async_context(Producer(address))
        await admin.create_topics([on_leader("jobs", 1)])
        await producer.send("jobs", b"waiting")
        queues = [await stack.enter_async_context(ShareConsumer(address, group=f"q{n}")) for n in range(3)]
        for queue in queues:
            await queue.subscribe("jobs")
        await until(lambda: all(queue.status().partitions for queue in queues), seconds=120)

        # While the leader creates the logs of the first topic, the second one and the settings gather in one image.
        creations = []
        for topic in (on_leader("a", 100), on_leader("b", 1), on_leader("c", 100)):
            creations.append(asyncio.create_task(admin.create_topics([topic])))
            await asyncio.sleep(0.1)
        jobs = await asyncio.gather(*(queue.next_record(60_000) for queue in queues))
        await asyncio.gather(*creations)
        return [job and job.value for job in jobs]


def test_a_new_queue_skips_no_waiting_job_while_kafka_creates_other_topics(tmp_path):
    with KafkaCluster(tmp_path, *QUICK) as cluster:
        assert asyncio.run(first_jobs_of_new_queues(cluster.address)) == [b"waiting"] * 3
