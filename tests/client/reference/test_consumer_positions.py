"""Assignment, positions and fetching, as Kafka's Java consumer has them. See docs/client/java-differences.md."""

import time

import pytest

from ottla.client import IsolationLevel, TopicPartition
from ottla.client.errors import ClientClosed, NotAssigned
from ottla.errors import InvalidTopicException, OffsetOutOfRange, UnknownTopicOrPartition
from tests.client.reference.scene import offsets, poll_until, read

pytestmark = pytest.mark.slow

TIME_MS = int(time.time() - 3600) * 1000


async def test_a_record_has_what_was_sent(scene):
    await scene.fill(1, key=b"k", value=None, headers=[("h", b"1"), ("h", None)], timestamp_ms=TIME_MS)
    [record] = await read(await scene.reader(group=False), 1)
    assert record == (scene.name, 0, 0, TIME_MS, b"k", None, (("h", b"1"), ("h", None)))


async def test_log_append_time_replaces_the_timestamps_of_a_compressed_batch(scene):
    stamped = await scene.topic("-stamped", **{"message.timestamp.type": "LogAppendTime"})
    await scene.fill(3, stamped, producer=await scene.new_producer(compression_type="gzip"), timestamp_ms=TIME_MS)
    consumer = await scene.consumer()
    await consumer.assign([stamped])
    assert all(record.timestamp_ms > TIME_MS for record in await read(consumer, 3))


async def test_assign_resumes_at_the_committed_offset(scene):
    await scene.fill(5)
    await scene.admin.groups.commit(scene.name, {scene.first: 3})
    consumer = await scene.reader("latest")
    assert await consumer.position(scene.first) == 3
    assert await offsets(consumer, 2) == [3, 4]


async def test_assign_replaces_the_assignment_and_keeps_retained_positions(scene):
    await scene.fill(3)
    consumer = await scene.reader(group=False)
    await read(consumer, 1)
    await consumer.assign(scene.both)
    assert await offsets(consumer, 1) == [1]
    await consumer.assign([scene.second])
    assert await consumer.assignment() == [scene.second]
    assert await consumer.next_record(0) is None


async def test_assign_accepts_a_partition_that_was_just_added(scene):
    consumer, added = await scene.reader(), TopicPartition(scene.name, 2)
    await scene.admin.grow_topic(scene.name, 3)
    await scene.fill(1, added, producer=await scene.new_producer())
    await consumer.assign([added])
    assert await offsets(consumer, 1) == [0]


async def test_polling_needs_an_assignment_and_an_open_consumer(scene):
    consumer = await scene.consumer()
    for clear in (consumer.unsubscribe, lambda: consumer.assign([])):
        await consumer.assign(scene.both)
        await clear()
        with pytest.raises(NotAssigned):
            await consumer.next_record(0)
    await consumer.close()
    with pytest.raises(ClientClosed):
        await consumer.next_record(0)


async def test_calls_about_an_unassigned_partition_fail(scene):
    consumer = await scene.reader()
    for name in ("position", "seek_to_beginning", "seek_to_end", "pause", "resume", "lag"):
        with pytest.raises(NotAssigned):
            await getattr(consumer, name)(scene.second)
    with pytest.raises(NotAssigned):
        await consumer.seek(scene.second, 0)


async def test_seeks_land_inside_a_compressed_batch_and_the_last_one_wins(scene):
    await scene.fill(10, producer=await scene.new_producer(compression_type="gzip", linger_ms=60_000))
    consumer = await scene.reader()
    await consumer.seek_to_end()
    assert await consumer.position(scene.first) == 10
    await consumer.seek_to_beginning()
    assert await offsets(consumer, 2) == [0, 1]
    await consumer.seek(scene.first, 8)
    await consumer.seek(scene.first, 5)
    assert await offsets(consumer, 2) == [5, 6]
    assert await consumer.position(scene.first) == 7


@pytest.mark.parametrize(("reset", "position"), [("earliest", 2), ("latest", 5), ("by_duration:PT10M", 4)])
async def test_a_missing_or_invalid_position_is_reset_and_the_latter_is_logged(scene, caplog, reset, position):
    await scene.fill(4, timestamp_ms=TIME_MS)
    await scene.fill(1)
    await scene.admin.delete_records({scene.first: 2})
    consumer = await scene.reader(reset)
    assert await consumer.position(scene.first) == position
    assert "out of range" not in caplog.text
    for invalid in (1, 9):
        await consumer.seek(scene.first, invalid)
        await poll_until(lambda text=f"{scene.first}: offset {invalid} is out of range": text in caplog.text)
        assert await consumer.position(scene.first) == position


async def test_without_a_reset_policy_polls_fail_until_a_seek(scene):
    await scene.fill(2)
    consumer = await scene.reader("none")
    for call in (consumer.next_record(0), consumer.next_batch(), consumer.position(scene.first)):
        with pytest.raises(OffsetOutOfRange, match="no offset"):
            await call
    await consumer.seek(scene.first, 9)
    with pytest.raises(OffsetOutOfRange):
        await consumer.next_record()
    await consumer.seek(scene.first, 1)
    assert await offsets(consumer, 1) == [1]


@pytest.mark.parametrize("limit", ["fetch_max_bytes", "max_partition_fetch_bytes"])
async def test_batches_above_a_fetch_limit_arrive_from_every_partition(scene, limit):
    for partition in scene.both * 2:
        await scene.fill(1, partition, value=bytes(2000))
    consumer = await scene.consumer(fetch={limit: 100})
    await consumer.assign(scene.both)
    assert sorted(record[1:3] for record in await read(consumer, 4)) == [(0, 0), (0, 1), (1, 0), (1, 1)]


async def test_a_partition_with_a_backlog_does_not_starve_another(scene):
    for _ in range(20):
        await scene.fill(1)
    await scene.fill(1, scene.second)
    consumer = await scene.consumer(fetch={"fetch_max_bytes": 1})
    await consumer.assign(scene.both)
    assert 1 in [record.partition for record in await read(consumer, 10)]


async def test_max_records_limits_a_batch_and_the_position(scene):
    await scene.fill(5, producer=await scene.new_producer(linger_ms=60_000))
    consumer = await scene.reader()
    for expected in ([0, 1], [2, 3], [4]):
        batch = await consumer.next_batch(max_records=2)
        assert [record.offset for record in batch.records] == expected
        assert batch.next_offset == await consumer.position(scene.first) == expected[-1] + 1
        assert await consumer.lag(scene.first) == 4 - expected[-1]
    with pytest.raises(ValueError, match="at least 1"):
        await consumer.next_batch(max_records=0)


async def test_a_paused_partition_returns_nothing_and_resumes_where_it_was(scene):
    await scene.fill(5)
    consumer = await scene.reader()
    await read(consumer, 2)
    await consumer.pause(scene.first)
    assert await consumer.paused() == [scene.first]
    assert await consumer.next_record(20) is None
    await consumer.resume(scene.first)
    assert await offsets(consumer, 3) == [2, 3, 4]


async def test_offset_lookups_need_no_assignment(scene):
    for step in range(3):
        await scene.fill(1, timestamp_ms=TIME_MS + 10 * step)
    consumer = await scene.consumer(group=False)
    assert await consumer.beginning_offsets(scene.both) == {scene.first: 0, scene.second: 0}
    assert await consumer.end_offsets(scene.both) == {scene.first: 3, scene.second: 0}
    found = await consumer.offsets_for_times(dict.fromkeys(scene.both, TIME_MS + 5))
    assert (found[scene.first][:2], found[scene.second]) == ((1, TIME_MS + 10), None)
    assert await consumer.end_offsets([]) == {}


async def test_partitions_of_neither_creates_nor_invents_a_topic(scene):
    consumer = await scene.consumer(group=False)
    assert await consumer.partitions_of(scene.name) == scene.both
    with pytest.raises(UnknownTopicOrPartition):
        await consumer.partitions_of(scene.name + "-missing")
    with pytest.raises(InvalidTopicException):
        await consumer.partitions_of("not a name")


async def test_read_committed_ends_at_the_last_stable_offset(scene):
    await scene.fill(2)
    producer = await scene.transactional_producer()
    await producer.begin_transaction()
    await scene.fill(3, producer=producer)
    consumer = await scene.reader(fetch={"isolation_level": IsolationLevel.READ_COMMITTED})
    await read(consumer, 1)
    assert await consumer.lag(scene.first) == 1
    assert await consumer.end_offsets([scene.first]) == {scene.first: 2}
    await consumer.seek_to_end()
    assert await consumer.position(scene.first) == 2
    await producer.abort_transaction()

    async def is_past_the_marker():
        return await consumer.position(scene.first) == 6

    assert await poll_until(is_past_the_marker, consumer) == []


async def test_a_recreated_topic_is_read_from_its_beginning(scene, caplog):
    await scene.fill(2)
    consumer = await scene.reader(cluster={"metadata_max_age_ms": 50})
    await read(consumer, 2)
    await consumer.pause()
    await scene.admin.delete_topic(scene.name)
    await scene.admin.create_topic(scene.name, partitions=2)
    await scene.fill(3, producer=await scene.new_producer())
    await consumer.resume()
    assert await offsets(consumer, 3) == [0, 1, 2]
    assert f"{scene.first}: the topic was deleted at offset 2" in caplog.text
