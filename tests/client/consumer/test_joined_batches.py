"""`join_batches` joins the small batches that are buffered."""

import pytest

from ottla.client import Consumer, Producer, sync
from ottla.testing import broker_in_thread
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


@staged
async def test_a_topic_that_was_written_singly_is_joined_only_on_request(script):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for _ in range(12):
            await producer.send_and_wait("t", "v")
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest") as consumer:
        await consumer.assign_topics("t")
        batches = [
            await consumer.next_batch(max_records=5),
            await consumer.next_batch(max_records=5, join_batches=True),
        ]
        batches += [batch async for batch in consumer.batches(max_records=4, join_batches=True, until_end=True)]
    assert [batch.next_offset for batch in batches] == [1, 6, 10, 12]
    assert [record.offset for batch in batches for record in batch.records] == list(range(12))


@pytest.mark.slow
def test_the_blocking_consumer_joins_batches_too():
    with broker_in_thread() as broker, sync.Producer(broker.address) as producer:
        for _ in range(6):
            producer.send("t", "v")
            producer.flush()
        with sync.Consumer(broker.address, auto_offset_reset="earliest") as consumer:
            consumer.assign_topics("t")
            batches = [consumer.next_batch(max_records=2), consumer.next_batch(max_records=2, join_batches=True)]
            batches += consumer.batches(join_batches=True, until_end=True)
    assert [batch.next_offset for batch in batches] == [1, 3, 6]
