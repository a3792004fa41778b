"""`max_records` joins the small batches that are buffered."""

from ottla.client import Consumer, Producer
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


@staged
async def test_a_topic_that_was_written_singly_is_read_in_batches_of_max_records(script):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for _ in range(12):
            await producer.send_and_wait("t", "v")
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest") as consumer:
        await consumer.assign_topics("t")
        batches = [await consumer.next_batch(), await consumer.next_batch(max_records=5)]
        batches += [batch async for batch in consumer.batches(max_records=4, until_end=True)]
    assert [batch.next_offset for batch in batches] == [1, 6, 10, 12]
    assert [record.offset for batch in batches for record in batch.records] == list(range(12))
