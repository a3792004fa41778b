"""Commits, as Kafka's Java consumer has them. See docs/client/java-differences.md."""

import pytest

from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.errors import OffsetMetadataTooLarge, UnknownMemberId, UnknownTopicOrPartition
from tests.client.reference.scene import Listener, balance, offsets, poll_until, read

pytestmark = pytest.mark.slow


async def test_commit_stores_the_position_and_a_successor_resumes_there(scene, protocol):
    await scene.fill(5)
    consumer = await scene.member(enable_auto_commit=False)
    assert await consumer.committed(scene.first) == {}
    await read(consumer, 2)
    await consumer.commit()
    assert (await consumer.committed(scene.first))[scene.first].offset == 2
    await read(consumer, 1)
    await consumer.close()
    assert await offsets(await scene.member(), 3) == [2, 3, 4]


async def test_explicit_offsets_leave_positions_and_other_partitions_alone(scene):
    await scene.fill(5)
    consumer = await scene.consumer(enable_auto_commit=False)
    await consumer.assign(scene.both)
    await read(consumer, 1)
    for stored in (OffsetAndMetadata(4, 0, "note"), OffsetAndMetadata(3)):
        await consumer.commit({scene.first: stored})
        assert await consumer.committed(scene.both) == {scene.first: stored}
    assert await offsets(consumer, 1) == [1]


async def test_a_rejected_commit_raises(scene):
    consumer = await scene.consumer()
    with pytest.raises(OffsetMetadataTooLarge):
        await consumer.commit({scene.first: OffsetAndMetadata(1, metadata="x" * 5000)})
    with pytest.raises(UnknownTopicOrPartition):
        await consumer.commit({TopicPartition(scene.name + "-missing", 0): 1})
    with pytest.raises(ValueError, match="at least 0"):
        await consumer.commit({scene.first: -2})


async def test_group_calls_need_a_group(scene):
    consumer = await scene.reader(group=False)
    for call in (consumer.commit(), consumer.committed(), consumer.group_metadata(), consumer.subscribe(scene.name)):
        with pytest.raises(ValueError, match="no group"):
            await call


async def test_an_outsider_cannot_commit_for_an_active_group(scene, protocol):
    await balance(scene.both, await scene.member())
    with pytest.raises(UnknownMemberId):
        await (await scene.reader()).commit({scene.first: 1})


async def test_close_commits_what_was_read_or_sought(scene, protocol):
    await scene.fill(5)
    consumer = await scene.member()
    await read(consumer, 2)
    await consumer.pause(scene.second)  # a fetch would find the offset out of range, and reset it
    await consumer.seek(scene.second, 300)
    await consumer.close()
    assert (await scene.committed(), await scene.committed(scene.second)) == (2, 300)


@pytest.mark.parametrize("kind", ["member", "reader"])
async def test_auto_commit_runs_during_polls(scene, protocol, kind):
    await scene.fill(5)
    consumer = await getattr(scene, kind)(auto_commit_interval_ms=1)
    await read(consumer, 2)
    await consumer.pause()
    assert (await scene.committed() or 0) <= 1

    async def is_committed():
        return await scene.committed() == 2

    await poll_until(is_committed, consumer)


@pytest.mark.parametrize("ending", ["close", "unsubscribe", "assign", "subscribe"])
async def test_assigned_partitions_are_committed_when_they_are_given_up(scene, ending):
    await scene.fill(5)
    consumer = await scene.reader()
    await read(consumer, 2)
    await getattr(consumer, ending)(*{"assign": [[scene.second]], "subscribe": [scene.name]}.get(ending, []))
    assert await scene.committed() == 2


async def test_an_assigned_consumer_that_never_polled_commits_nothing(scene):
    await scene.fill(5)
    consumer = await scene.reader("latest")
    assert await consumer.position(scene.first) == 5
    await consumer.close()
    assert await scene.committed() is None


@pytest.mark.parametrize("seek", ["seek", "seek_to_beginning", "seek_to_committed"])
async def test_an_assigned_consumer_that_inspects_or_replays_leaves_the_offsets_alone(scene, seek):
    await scene.fill(5)
    await (await scene.consumer()).commit({scene.first: 3})
    consumer = await scene.reader()
    await getattr(consumer, seek)(*([scene.first, 1] if seek == "seek" else []))
    await read(consumer, 1)
    await consumer.close()
    assert await scene.committed() == 3


async def test_an_assigned_consumer_may_choose_its_first_offset_and_retry(scene):
    await scene.fill(5)
    for start, expected in ((1, 2), (None, 3)):
        consumer = await scene.reader()
        if start is not None:
            await consumer.seek(scene.first, start)
        await consumer.seek(scene.first, *await offsets(consumer, 1))
        await read(consumer, 1)
        await consumer.close()
        assert await scene.committed() == expected


async def test_a_rebalance_commits_first_so_that_nothing_is_read_twice(scene, protocol):
    for partition in scene.both:
        await scene.fill(2, partition)
    first = await scene.member(auto_commit_interval_ms=600_000)
    await read(first, 4)
    second = await scene.member()
    assert await balance(scene.both, first, second) == []
    [moved] = await second.assignment()
    assert await second.position(moved) == 2


async def test_a_listener_can_commit_what_is_revoked(scene, protocol):
    await scene.fill(3)
    consumer = await scene.consumer(enable_auto_commit=False)
    await consumer.subscribe(scene.name, listener=Listener(consumer, revoked=lambda _: consumer.commit()))
    await read(consumer, 2)
    await consumer.close()
    assert await scene.committed() == 2


@pytest.mark.parametrize("kind", ["member", "reader"])
async def test_offsets_of_an_aborted_transaction_are_not_committed(scene, protocol, kind):
    await scene.fill(3)
    consumer = await getattr(scene, kind)(enable_auto_commit=kind == "reader")
    producer = await scene.transactional_producer()
    for end in (producer.commit_transaction, producer.abort_transaction):
        [offset] = await offsets(consumer, 1)
        await producer.begin_transaction()
        await producer.send_offsets_to_transaction({scene.first: offset + 1}, await consumer.group_metadata())
        await end()
    await consumer.close()
    assert await offsets(await scene.reader(), 1) == [1]
