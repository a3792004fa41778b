"""Kept records at a single broker's size cap, with real groups. `tests/server/storage/cleanup/` has the cap's rules."""

import asyncio
import errno

import pytest

from ottla.errors import KafkaStorageError
from ottla.testing.clock import ManualClock
from tests.server.broker.unread.harness import REQUIRED, on_scene
from tests.simulation.loop import DAY, MINUTE
from tests.simulation.size_cap import segment_sizes, set_cap, total_bytes
from tests.support.batches import batch
from tests.support.wire import on_broker

CAP, POLICY = "ottla.log.max.total.bytes", "ottla.size.cap.policy"
MIB = 1 << 20
each_type = pytest.mark.parametrize("group", ["g", "share"])


async def other_topic(scene, segments, settings=None):
    (other,) = (await scene.client.create("other", 1, {"segment.ms": 1} | (settings or {}))).partitions
    for _ in range(segments):
        await scene.client.append(other, 10)
        await asyncio.sleep(5)
    return other


async def is_refused(scene, partition=None):
    try:
        await scene.client.append(partition or scene.partition, 1)
    except KafkaStorageError:
        return True
    return False


def cap_problems(scene):
    return [one for one in scene.broker.health.problems() if one.kind == "size-cap"]


async def fill_the_cap(scene, group, policy="delete"):
    """The topic has twice the cap, and the group has finished its first five records."""
    await scene.create(group, segments=30)
    await scene.move(group, 5)
    await set_cap(scene.client, sum(segment_sizes(scene.world)["t-0"]) // 2, policy)
    assert await scene.start_after(MINUTE) == 0
    assert await is_refused(scene)


# -- The policy `delete`


@each_type
@on_scene()
async def test_a_busy_topic_costs_a_required_group_only_what_it_has_finished(scene, group):
    await scene.create(group)
    await scene.move(group, 15)
    other = await other_topic(scene, 20)
    await set_cap(scene.client, limit_bytes := total_bytes(scene.world) * 2 // 3)
    assert await scene.start_after(MINUTE) == 10
    assert await scene.client.list_offset(other, -2) > 0
    assert total_bytes(scene.world) <= limit_bytes
    assert scene.missed() == {}


@on_scene()
async def test_a_topic_that_outgrows_the_room_beside_a_backlog_loses_only_its_oldest_records(scene):
    """The topics have the default `segment.bytes`, which is far above the cap."""
    await set_cap(scene.client, 2 * MIB)
    for name, settings, count in [("orders", {REQUIRED: "g"}, 19), ("clicks", {}, 26)]:
        await scene.client.create(name, 1, settings)
        for _ in range(count):
            records = batch(bytes(50_000), timestamp_ms=scene.broker.clock.wall_ms())
            scene.broker.append(scene.broker.partition(name, 0), memoryview(bytearray(records)))
    await asyncio.sleep(MINUTE)
    orders, clicks = (scene.broker.partition(name, 0).offsets() for name in ("orders", "clicks"))
    assert (orders.log_start_offset, clicks.log_start_offset) == (0, 5)


@on_scene()
async def test_an_unavailable_coordinator_protects_all_records_of_its_groups(scene):
    await scene.create("g", segments=10)
    await scene.move("g", 100)
    scene.broker.groups.shards.unload(0)
    await set_cap(scene.client, total_bytes(scene.world) * 2 // 3)
    assert await scene.start_after(5 * MINUTE) == 0


@each_type
@on_scene()
async def test_producers_of_the_full_topic_wait_until_its_group_has_caught_up(scene, group):
    letters = await other_topic(scene, 1, {"retention.ms": -1})
    await fill_the_cap(scene, group)
    (problem,) = cap_problems(scene)
    assert (problem.topic, problem.group, problem.is_outage) == ("t", group, False)
    assert f"producers to t wait, because the required group {group!r} has not finished" in problem.message
    assert "or raise the cap; if the records may be lost, trim the topic" in problem.message
    assert not await is_refused(scene, letters)
    await scene.move(group, 300)
    assert await scene.start_after(MINUTE) > 0
    assert not await is_refused(scene)
    assert (cap_problems(scene), scene.missed()) == ([], {})
    assert await scene.client.list_offset(letters, -2) == 0


@on_scene()
async def test_the_problem_names_all_groups_that_are_furthest_behind(scene):
    await scene.create("g,audit", segments=30)
    await set_cap(scene.client, sum(segment_sizes(scene.world)["t-0"]) // 2)
    await asyncio.sleep(MINUTE)
    (problem,) = cap_problems(scene)
    assert "because the required groups 'g' and 'audit' have not finished" in problem.message


@pytest.mark.parametrize("remedy", ["higher cap", "no cap", "unlisting", "trim", "deletion"])
@on_scene()
async def test_each_remedy_ends_a_block(scene, remedy):
    await fill_the_cap(scene, "g")
    match remedy:
        case "higher cap":
            await set_cap(scene.client, MIB)
        case "no cap":
            await set_cap(scene.client, None)
        case "unlisting":
            await scene.configure(REQUIRED, "")
        case "trim":
            await scene.client.trim(scene.partition, 290)
            await asyncio.sleep(10)
        case "deletion":
            await scene.client.delete(scene.topic)
            await scene.create("g", segments=0)
    await asyncio.sleep(1)
    assert not await is_refused(scene)
    await asyncio.sleep(20)
    assert not cap_problems(scene)


@on_scene()
async def test_a_restart_lifts_no_block_although_the_backlog_is_in_an_unopened_active_segment(scene):
    scene.world.settings[POLICY] = "delete"
    await scene.create("g", {"segment.ms": DAY * 1000}, segments=30)
    await scene.move("g", 5)
    await scene.world.machine.stop()
    scene.world.settings[CAP] = total_bytes(scene.world) // 2
    await scene.world.machine.start()
    await asyncio.sleep(5)
    assert [one.topic for one in cap_problems(scene)] == ["t"]
    await scene.world.machine.stop()
    scene.world.threads.slowest_seconds = 0.5
    await scene.world.machine.start()
    assert await scene.client.must(is_refused, scene)


async def fill_the_first_partition(scene):
    """Return the second partition, which is empty and refused."""
    await scene.create("g", partitions=2, segments=0)
    for _ in range(10):
        await scene.client.append(scene.partition, 10)
        await asyncio.sleep(5)
    await set_cap(scene.client, sum(segment_sizes(scene.world)["t-0"]) // 2)
    await asyncio.sleep(20)
    assert await is_refused(scene, scene.topic.partitions[1])
    return scene.topic.partitions[1]


async def restart_with_an_unreadable_log(scene, suffix):
    """Make the files of `t-0` with this suffix unreadable, and let the cap's checks run for a minute."""

    def fail(operation, path):
        if "/t-0/" in path and path.endswith(suffix):
            raise OSError(errno.EIO, "Input/output error", path)

    await scene.world.machine.stop()
    scene.world.device.on_operation = fail
    await scene.world.machine.start()
    await asyncio.sleep(MINUTE)


@pytest.mark.parametrize("suffix", [".timeindex", ".log"])
@on_scene()
async def test_a_log_that_cannot_be_read_after_a_restart_lifts_no_block(scene, suffix):
    second = await fill_the_first_partition(scene)
    clicks = await other_topic(scene, 0)
    await restart_with_an_unreadable_log(scene, suffix)
    assert await scene.client.must(is_refused, scene, second)
    assert not await is_refused(scene, clicks)
    assert any("t-0" in one.message and "have to wait" in one.message for one in cap_problems(scene))

    scene.world.device.on_operation = lambda operation, path: None
    await scene.move("g", 100)
    await asyncio.sleep(MINUTE)
    assert not await is_refused(scene, second)
    assert not cap_problems(scene)


@on_scene()
async def test_an_unreadable_log_refuses_nobody_while_all_files_fit_under_the_cap(scene):
    second = await fill_the_first_partition(scene)
    await set_cap(scene.client, MIB)
    await restart_with_an_unreadable_log(scene, ".timeindex")
    assert not await scene.client.must(is_refused, scene, second)


@pytest.mark.parametrize("suffix", [".timeindex", ".log"])
@on_scene()
async def test_an_unreadable_backlog_does_not_keep_dead_letters_out(scene, suffix):
    second = await fill_the_first_partition(scene)
    letters = await other_topic(scene, 1, {"retention.ms": -1})
    await restart_with_an_unreadable_log(scene, suffix)
    assert await scene.client.must(is_refused, scene, second)
    assert not await is_refused(scene, letters)


@on_scene()
async def test_an_unreadable_log_lifts_no_block_of_another_topic(scene):
    """Without the unreadable log, the other topic would fit under the cap."""
    await fill_the_first_partition(scene)
    letters = await other_topic(scene, 3, {"retention.ms": -1})
    await asyncio.sleep(20)
    assert await is_refused(scene, letters)
    await restart_with_an_unreadable_log(scene, ".timeindex")
    assert await scene.client.must(is_refused, scene, letters)


@pytest.mark.parametrize("fault", ["read-only", "corrupt"])
@on_scene()
async def test_a_backlog_whose_partition_goes_offline_still_blocks_its_topic(scene, fault):
    second = await fill_the_first_partition(scene)
    partition = scene.broker.partition("t", 0)
    logs, name = partition._log, partition.topic_partition
    if fault == "read-only":
        logs.log(name).fail(KafkaStorageError("an fsync failed"))
    else:
        logs._registry.by_partition[name].corruption = "a wrong checksum"
    await asyncio.sleep(MINUTE)
    assert await is_refused(scene, second)
    await set_cap(scene.client, MIB)
    await asyncio.sleep(20)
    assert not await is_refused(scene, second)


@on_broker({CAP: str(4 * MIB), POLICY: "delete"}, clock=lambda: ManualClock(1_700_000_000_000))
async def test_a_fast_producer_is_refused_without_waiting_for_the_next_regular_check(broker):
    await broker.create("t", configs={REQUIRED: "g"})

    async def produce():
        return await broker.produce("t", batch(bytes(50_000), timestamp_ms=broker.wall_ms()))

    accepted = 0
    while not (row := await produce()).error_code:
        accepted += 1
        assert accepted < 1000
    assert (row.error_code, CAP in row.error_message) == (KafkaStorageError.code, True)
    assert await broker.bounds("t") == (0, accepted)
    assert accepted * 50_000 > 3.9 * MIB


@on_broker({CAP: str(4 * MIB)}, clock=lambda: ManualClock(1_700_000_000_000))
async def test_a_burst_is_stored_in_small_segments_so_that_its_finished_part_can_be_deleted(broker):
    await broker.create("t", configs={REQUIRED: "g"})
    for size_bytes in (100_000, 100_000, 100_000, 900_000, 100):
        await broker.append("t", bytes(size_bytes), timestamp_ms=broker.wall_ms())
    partition = broker.running.server.broker.partition("t", 0)
    segments = partition._log.log(partition.topic_partition).segments
    assert [segment.base_offset for segment in segments if segment.size_bytes] == [0, 2, 3, 4]


# -- The default policy, `block`


@pytest.mark.parametrize("remedy", ["higher cap", "policy", "retention", "trim"])
@on_scene()
async def test_a_busy_topic_is_refused_and_costs_no_topic_a_record(scene, remedy):
    orders = await other_topic(scene, 2)
    await scene.create("", segments=30)
    await set_cap(scene.client, limit_bytes := total_bytes(scene.world) * 2 // 3, None)
    assert (await scene.start_after(MINUTE), await scene.client.list_offset(orders, -2)) == (0, 0)
    assert (await is_refused(scene), await is_refused(scene, orders)) == (True, False)
    (problem,) = cap_problems(scene)
    assert "producers to t wait, because the cap may not delete its records" in problem.message
    match remedy:
        case "higher cap":
            await set_cap(scene.client, MIB, None)
        case "policy":
            await set_cap(scene.client, limit_bytes, "delete")
        case "retention":
            await scene.configure("retention.bytes", limit_bytes // 2)
        case "trim":
            await scene.client.trim(scene.partition, 290)
    await asyncio.sleep(20)
    assert not await is_refused(scene)
    assert not cap_problems(scene)


@on_scene()
async def test_compaction_ends_the_refusal_of_a_compacted_topic(scene):
    await scene.create("", {"cleanup.policy": "compact", "segment.ms": DAY * 1000}, segments=30)
    await set_cap(scene.client, total_bytes(scene.world) * 2 // 3, None)
    await asyncio.sleep(2)
    assert await is_refused(scene)
    await asyncio.sleep(2 * MINUTE)
    assert not await is_refused(scene)


@pytest.mark.parametrize(("factor", "must_wait"), [(2, False), (0.5, True)])
@on_scene()
async def test_a_restart_refuses_producers_before_the_first_check_only_above_the_cap(scene, factor, must_wait):
    await scene.create("", segments=30)
    await scene.world.machine.stop()
    scene.world.settings[CAP] = int(total_bytes(scene.world) * factor)
    scene.world.threads.slowest_seconds = 0.5
    await scene.world.machine.start()
    assert bool(scene.broker.partition("t", 0)._log._maintenance._size_cap.blocked.refused) == must_wait
    assert await scene.client.must(is_refused, scene) == must_wait
