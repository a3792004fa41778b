"""The share consumer, like Kafka's Java one with explicit acknowledgement. See docs/client/java-differences.md."""

import pytest

from ottla.client.errors import LockLost, NotAssigned
from tests.client.reference.scene import offsets, read

pytestmark = pytest.mark.slow


async def worker(scene, *topics, group=None):
    consumer = await scene.share_consumer(group)
    await consumer.subscribe(*topics or [scene.name])
    return consumer


async def test_polling_needs_a_valid_subscription(scene):
    consumer = await scene.share_consumer()
    with pytest.raises(NotAssigned):
        await consumer.next_record(0)
    with pytest.raises(ValueError, match="not a topic name"):
        await consumer.subscribe("not a name")


async def test_only_released_and_unacknowledged_records_return(scene):
    await scene.fill(4)
    consumer = await worker(scene)
    for record, action in zip(await read(consumer, 4), ["accept", "reject", "release"], strict=False):
        await getattr(consumer, action)(record)
    await consumer.close()
    again = await read(await worker(scene), 2)
    assert sorted((record.offset, record.delivery_count) for record in again) == [(2, 2), (3, 2)]


async def test_a_record_is_acknowledged_once(scene):
    await scene.fill(1)
    consumer = await worker(scene)
    [record] = await read(consumer, 1)
    await consumer.accept(record)
    with pytest.raises(LockLost):
        await consumer.release(record)


async def test_members_divide_records_and_groups_each_get_all(scene):
    await scene.fill(4)
    members, seen = [await worker(scene), await worker(scene)], []
    while len(seen) < 4:
        seen += filter(None, [await member.next_record(20) for member in members])
    assert sorted(record.offset for record in seen) == [0, 1, 2, 3]
    assert await offsets(await worker(scene, group=scene.name + "-other"), 4) == [0, 1, 2, 3]


async def test_deleted_records_are_not_delivered(scene):
    await scene.fill(5)
    consumer = await worker(scene)
    await consumer.accept(*await read(consumer, 1))
    await scene.admin.delete_records({scene.first: 4})
    assert await offsets(consumer, 1) == [4]


async def test_topics_appear_vanish_and_are_replaced(scene):
    consumer = await worker(scene, scene.name, scene.name + "-late")
    assert await consumer.next_record(20) is None
    late = await scene.topic("-late")
    await scene.fill(1, late)
    await consumer.accept(*await read(consumer, 1))
    await scene.admin.delete_topic(late.topic)
    await scene.fill(1)
    await consumer.accept(*await read(consumer, 1))
    other = await scene.topic("-other")
    await consumer.subscribe(other.topic)
    await scene.fill(1, other)
    assert (await read(consumer, 1))[0].topic == other.topic
