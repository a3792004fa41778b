"""The rules of `ottla.required.groups` on a single broker."""

import asyncio
from unittest.mock import patch

import pytest

from ottla.client import OffsetAndMetadata, TopicPartition, sync
from ottla.errors import CoordinatorLoadInProgress, InvalidConfig, KafkaStorageError
from ottla.server.broker.unread.starts import RequiredStarts
from ottla.server.dialects.kafka.handlers.offset_fetch import NOT_COMMITTED
from tests.server.broker.unread.harness import REQUIRED, on_scene
from tests.simulation.loop import DAY, HOUR, MINUTE
from tests.support.share import Queue, on_manual_clock

each_type = pytest.mark.parametrize("group", ["g", "share"])
APPEND, SUBTRACT = 2, 3


# -- Age


@each_type
@pytest.mark.parametrize(
    "settings", [{}, {"ottla.format": "jafka"}, {"cleanup.policy": "compact,delete", "min.compaction.lag.ms": 10**12}]
)
@on_scene({"ottla.jafka.file.size": 40})
async def test_age_deletes_only_the_segments_that_a_required_group_has_finished(scene, group, settings):
    await scene.create(group, settings)
    assert await scene.start_after() == 0
    (problem,) = scene.backlogs()
    assert f"{group!r} keeps records of t " in problem
    await scene.move(group, 29)
    assert await scene.start_after() == 20
    await scene.move(group, 40)
    assert await scene.start_after() == 40
    assert scene.backlogs() == scene.warnings == []


@on_scene()
async def test_finished_records_stay_until_their_retention_ends(scene):
    await scene.create("g")
    await scene.move("g", 40)
    assert await scene.start_after(6 * DAY) == 0


@on_scene()
async def test_the_slowest_group_decides_until_it_leaves_the_list(scene):
    async def change(operation, value):
        configs = [{"name": REQUIRED, "config_operation": operation, "value": value}]
        resource = {"resource_type": 2, "resource_name": "t", "configs": configs}
        await scene.client.call("INCREMENTAL_ALTER_CONFIGS", resources=[resource])

    await scene.create(" g , slow group")
    await change(APPEND, "share")
    for group_id, offset in {"g": 40, "slow group": 10, "share": 30}.items():
        await scene.move(group_id, offset)
    assert (await scene.start_after(), len(scene.backlogs())) == (10, 2)
    await change(SUBTRACT, "slow group")
    assert len(scene.backlogs()) == 1
    assert await scene.start_after() == 30
    await scene.configure("retention.ms", -1)
    assert not scene.backlogs()
    with pytest.raises(InvalidConfig):
        await scene.configure(REQUIRED, "a,,b")


@on_scene()
async def test_a_transactional_offset_counts_only_once_it_is_committed(scene):
    await scene.create("g", {"retention.ms": 1})
    await scene.move("g", 10)
    producer = await scene.producer("g")
    for is_commit in (False, True):
        await producer.send_offset(40)
        assert await scene.start_after(6 * MINUTE) == 10
        await producer.end(is_commit)
        await asyncio.sleep(1)
        assert await scene.start_after(6 * MINUTE) == (40 if is_commit else 10)


@on_scene()
async def test_a_pending_rewind_keeps_its_records(scene):
    await scene.create("g", {"retention.ms": 5 * MINUTE * 1000})
    await scene.move("g", 40)
    await (await scene.producer("g")).send_offset(10)
    assert await scene.start_after(6 * MINUTE) == 10


@on_scene()
async def test_a_commit_finishes_nothing_until_it_is_durable(scene):
    await scene.create("g", {"retention.ms": 1})
    await scene.move("g", 10)
    held = []
    with patch.object(scene.world.threads, "sync", held.extend):
        commit = asyncio.ensure_future(scene.client.call("OFFSET_COMMIT", 9, group_id="g", topics=_offset_of_t(40)))
        await asyncio.sleep(1)
        await scene.world.loop.leap(6 * MINUTE)
        await asyncio.sleep(30)
        assert not commit.done()
        assert scene.broker.partition("t", 0).offsets().log_start_offset <= 10
    scene.world.threads.sync(held)
    await commit
    assert await scene.start_after() == 40


def _offset_of_t(offset):
    return [{"name": "t", "partitions": [{"committed_offset": offset}]}]


@each_type
@pytest.mark.parametrize("change", ["rewind", "deletion", "another group"])
@on_scene()
async def test_a_change_during_a_retention_check_keeps_the_records(scene, group, change):
    await scene.create(group)
    await scene.move(group, 40)
    guard, held = scene.broker.coordinators.unread.guard, []
    review = guard.review
    with patch.object(guard, "review", lambda deletions, done: review(deletions, lambda it: held.append((done, it)))):
        assert await scene.start_after() == 0
    if change == "rewind":
        await scene.move(group, 5)
    elif change == "deletion":
        await scene.delete(group)
    else:
        await scene.configure(REQUIRED, f"{group},new")
    scene.world.machine.process.call_soon(*held.pop())
    assert await scene.start_after(1) == 0


@each_type
@on_scene()
async def test_a_position_in_front_of_markers_stays_in_range_and_is_no_backlog(scene, group):
    await scene.create(group, {"segment.ms": HOUR * 1000}, segments=0)
    await scene.transact(True, True, False)
    await scene.move(group, 1)
    assert await scene.start_after() == 0
    assert scene.backlogs()
    await scene.move(group, 3)
    assert await scene.start_after() == 0
    assert scene.backlogs() == scene.warnings == []
    await scene.move(group, 6)
    assert await scene.start_after() == 6


@each_type
@on_scene()
async def test_a_recreated_topic_inherits_no_position(scene, group):
    await scene.create(group)
    await scene.move(group, 30)
    assert await scene.start_after() == 30
    await scene.client.delete(scene.topic)
    assert not scene.backlogs()
    await scene.create(group)
    assert await scene.start_after() == 0


# -- Doubt


@each_type
@on_scene({"log.initial.task.delay.ms": 0})
async def test_a_broker_that_starts_after_weeks_keeps_the_backlog_of_an_unopened_log(scene, group):
    await scene.create(group)
    await scene.move(group, 15)
    await scene.world.machine.stop()
    await scene.world.loop.leap(30 * DAY)
    await scene.world.machine.start()
    assert await scene.start_after(1) == 10


@on_scene()
async def test_age_deletes_nothing_while_the_coordinator_is_unavailable(scene):
    await scene.create("g")
    await scene.move("g", 40)
    scene.broker.groups.shards.unload(0)
    assert await scene.start_after() == 0
    assert not scene.backlogs()


# -- Offsets and Start


@on_scene()
async def test_offsets_do_not_expire_for_as_long_as_the_topic_requires_the_group(scene):
    await scene.create("g", {"retention.ms": -1})
    await scene.client.create("other", 1, {})
    await scene.move("g", 15)
    await scene.client.call("OFFSET_COMMIT", 9, group_id="g", topics=[_offset_of_t(0)[0] | {"name": "other"}])
    await scene.start_after()
    assert (await scene.offset("g"), list(scene.broker.groups.committed_offsets("g"))) == (15, ["t"])
    await scene.configure(REQUIRED, "")
    await scene.start_after(HOUR)
    assert await scene.offset("g") == -1


@on_scene()
async def test_a_required_group_starts_at_the_first_record(scene):
    await scene.create("new,overtaken")
    await scene.move("overtaken", 5)
    await scene.move("unlisted", 5)
    await scene.client.trim(scene.partition, 12)
    await scene.client.grow(scene.topic)
    groups = ("new", "overtaken", "unlisted")
    assert [await scene.offset(one) for one in groups] == [12, 12, 5]
    assert [await scene.offset(one, 1) for one in groups] == [0, 0, -1]


async def fetch_named(scene, group_id, numbers):
    topics = [{"name": "t", "partition_indexes": numbers}]
    response = await scene.client.call("OFFSET_FETCH", 7, group_id=group_id, topics=topics)
    assert not response.error_code
    return [(row.partition_index, row.committed_offset) for row in response.topics[0].partitions]


async def fetch_all(scene, group_id, software="apache-kafka-java"):
    await scene.client.call("API_VERSIONS", 3, client_software_name=software, client_software_version="1.0")
    response = await scene.client.call("OFFSET_FETCH", 7, group_id=group_id, topics=None)
    return [(row.committed_offset, row.metadata) for topic in response.topics for row in topic.partitions]


@on_scene()
async def test_each_partition_gets_its_own_start_in_any_order_of_the_request(scene):
    await scene.create("g", partitions=3, segments=1)
    for partition, offset in zip(scene.topic.partitions, (2, 5, 8), strict=True):
        await scene.client.trim(partition, offset)
    await scene.offset("g")
    assert await fetch_named(scene, "g", [2, 7, 0, 1]) == [(2, 8), (7, -1), (0, 2), (1, 5)]
    assert await fetch_named(scene, "g", [1]) == [(1, 5)]


@pytest.mark.parametrize(("trimmed", "start"), [(0, 30), (33, 33)])
@on_scene()
async def test_a_log_that_cannot_be_opened_gives_its_stored_start(scene, trimmed, start):
    await scene.create("new,old", {"retention.bytes": 1})
    await scene.move("old", 5)
    assert await scene.start_after(HOUR) == 30
    await scene.client.trim(scene.partition, trimmed)
    with patch.object(type(scene.world.machine.logs.loader), "log", side_effect=KafkaStorageError):
        assert [await fetch_named(scene, one, [0]) for one in ("new", "old")] == [[(0, start)]] * 2


@on_scene()
async def test_a_required_group_must_retry_while_its_start_is_unknown(scene):
    """With the offset -1, a consumer would go to the end of the log and skip the backlog."""
    await scene.create("new,old")
    await scene.move("old", 5)

    def without_database(starts, group_id, topic, numbers):
        yield
        return dict.fromkeys(numbers)

    with patch.object(RequiredStarts, "find", without_database):
        topics = [{"name": "t", "partition_indexes": [0]}]
        response = await scene.client.call("OFFSET_FETCH", 7, group_id="new", topics=topics)
        assert response.error_code == CoordinatorLoadInProgress.code
        assert await fetch_named(scene, "old", [0]) == [(0, 5)]


@on_scene()
async def test_kafkas_tools_get_the_start_where_a_required_group_has_no_offset(scene):
    await scene.create("new,old,share", partitions=2, segments=1)
    await scene.move("old", 1, 1)
    await scene.move("share", 1)
    for partition in scene.topic.partitions:
        await scene.client.trim(partition, 4)
    assert await fetch_all(scene, "new") == [(4, NOT_COMMITTED)] * 2
    assert await fetch_all(scene, "old") == [(1, ""), (4, NOT_COMMITTED)]
    assert await fetch_all(scene, "share") == await fetch_all(scene, "later") == []
    await scene.configure(REQUIRED, "later")
    assert (await fetch_all(scene, "new"), len(await fetch_all(scene, "later"))) == ([], 2)


@pytest.mark.parametrize("software", ["ottla-python", "librdkafka", "kafka-python"])
@on_scene()
async def test_other_clients_get_only_the_offsets_that_a_required_group_has_committed(scene, software):
    """A program may give a group without offsets its first ones, or copy a group's offsets to another broker."""
    await scene.create("new,old", partitions=2, segments=1)
    await scene.move("old", 1, 1)
    assert (await fetch_all(scene, "new", software), await fetch_all(scene, "old", software)) == ([], [(1, "")])


def test_a_commit_counts_even_if_a_tool_has_copied_the_metadata_of_a_start(ottla_broker):
    ottla_broker.produce("t", "unread")
    copied = {TopicPartition("t", 0): OffsetAndMetadata(0, metadata=NOT_COMMITTED)}
    with sync.Admin(ottla_broker.address) as admin:
        admin.groups.commit("g", copied)
        assert admin.groups.committed("g") == copied


@on_manual_clock()
async def test_a_required_share_group_gets_the_jobs_from_before_its_first_worker(broker):
    queue = await Queue.create(broker, start=None, configs={REQUIRED: "q", "message.timestamp.type": "LogAppendTime"})
    await queue.add(2, 3)
    await broker.delete_records("q", 2)
    await queue.join("a")
    assert await (await queue.worker()).fetch(max_wait_ms=1000) == [(2, 4, 1)]


def test_the_fixture_keeps_a_backlog_through_advance(ottla_broker):
    ottla_broker.create_topic("kept", configs={REQUIRED: "g"})
    for topic in ("kept", "plain"):
        ottla_broker.produce(topic, b"job")
    ottla_broker.advance(8 * DAY)
    assert [len(ottla_broker.records(topic)) for topic in ("kept", "plain")] == [1, 0]


# -- Size


@on_scene()
async def test_retention_bytes_bounds_a_backlog(scene):
    await scene.create("g", {"retention.bytes": 1})
    assert await scene.start_after() == 30
    assert scene.missed() == {("g", "retention.bytes"): 30}


@on_scene({"log.retention.bytes": 1})
async def test_the_brokers_limit_spares_a_backlog(scene):
    await scene.create("g", {"retention.ms": -1})
    await scene.move("g", 15)
    assert (await scene.start_after(), scene.missed()) == (10, {})
    assert [one.group for one in scene.broker.health.problems()] == ["g"]
