"""The cap on the total size: what it deletes, what it keeps, and what it reports."""

import asyncio

import pytest

from ottla.config.log_config import LogConfig
from ottla.model import SHARE_GROUP_STATE_TOPIC, TopicPartition
from ottla.storage.cleanup import size_cap as module
from ottla.storage.cleanup.retention import SegmentInfo
from ottla.storage.cleanup.size_cap import Candidate, choose_oldest, choose_rolls, may_delete_early
from tests.simulation.audit import EARLIEST
from tests.simulation.scripted import simulated
from tests.simulation.size_cap import segment_sizes, set_cap, size_cap, total_bytes

A, B = TopicPartition("a", 0), TopicPartition("b", 0)
SEGMENT_PER_WRITE = {"segment.ms": 1, "retention.ms": -1}
COMPACTED_TOPICS = {"kept": {"cleanup.policy": "compact"}, "rolling": {"cleanup.policy": "compact", "segment.ms": 1}}


def written_at(partition, *times_ms):
    return Candidate(partition, [SegmentInfo(end, 100, time_ms, 1) for end, time_ms in enumerate(times_ms, 1)])


def test_the_oldest_segments_of_all_logs_go_first():
    logs = [written_at(A, 10, 40, 50), written_at(B, 20, 30, 60)]
    assert [choose_oldest(logs, excess, 99) for excess in (0, 1, 101, 301)] == [{}, {A: 1}, {A: 1, B: 1}, {A: 2, B: 2}]


def test_a_segment_goes_only_after_those_before_it():
    assert choose_oldest([written_at(A, 50, 10), written_at(B, 20, 60)], 100, 99) == {B: 1}


def test_active_segments_go_only_if_that_meets_the_cap():
    logs = [written_at(A, 10), written_at(B, 20, 30)]
    assert choose_oldest(logs, 300, 99) == {A: 1, B: 2}
    assert choose_oldest(logs, 301, 99) == {B: 1}
    assert choose_oldest(logs, 301, 99, to_roll={A}) == {A: 1, B: 1}


def test_the_largest_active_segments_are_rolled_until_the_rest_take_half_of_the_cap():
    assert choose_rolls({A: 101, B: 100}, 1000) == {A}
    small = {TopicPartition("small", number): 50 for number in range(10)}
    assert choose_rolls(small, 1000) == set()
    assert choose_rolls({A: 60} | small, 1000) == {A}


def test_compacted_internal_and_mirrored_data_is_never_deleted():
    assert may_delete_early(A, LogConfig())
    assert not may_delete_early(TopicPartition(SHARE_GROUP_STATE_TOPIC, 0), LogConfig())
    assert not may_delete_early(A, LogConfig(ottla_mirror="a mark"))
    for policy in ({"compact"}, {"compact", "delete"}, set()):
        assert not may_delete_early(A, LogConfig(cleanup_policy=frozenset(policy)))


async def filled(client, name, count, settings):
    (partition,) = (await client.must(client.create, name, 1, settings)).partitions
    for _ in range(count):
        await client.check_writes([partition])
        await asyncio.sleep(1)
    return partition


@simulated()
async def test_unopened_logs_lose_just_enough_and_the_loss_is_reported(world, client, capsys):
    kept = await filled(client, "kept", 2, SEGMENT_PER_WRITE | {"cleanup.policy": "compact,delete"})
    old, new = [await filled(client, name, 3, SEGMENT_PER_WRITE) for name in ("old", "new")]
    lost_bytes = sum(segment_sizes(world)["old-0"][:2])
    limit_bytes = total_bytes(world) - lost_bytes
    await world.machine.stop()
    world.settings["ottla.log.max.total.bytes"], world.has_metrics = limit_bytes, True
    await world.machine.start()
    await asyncio.sleep(45)
    assert total_bytes(world) == limit_bytes
    starts = [await client.must(client.list_offset, one, EARLIEST) for one in (kept, old, new)]
    assert starts == [0, sorted(old.by_offset)[2], 0]
    assert f"old-0: deleted offsets 0 to {starts[1] - 1} (2 segments, {lost_bytes} bytes)" in capsys.readouterr().out
    metrics = await world.machine.metrics()
    assert metrics['ottla_log_cap_deleted_bytes_total{topic="old"}'] == lost_bytes
    assert metrics["ottla_log_cap_bytes"] == metrics["ottla_log_cap_used_bytes"] == limit_bytes


@simulated()
async def test_an_active_segment_is_rolled_before_a_later_check_deletes_it(world, client):
    await filled(client, "t", 3, {})
    size_bytes = total_bytes(world)
    await client.must(set_cap, client, size_bytes - 1)
    await asyncio.sleep(15)
    assert segment_sizes(world)["t-0"] == [size_bytes, 0]
    await asyncio.sleep(10)
    assert segment_sizes(world)["t-0"] == [0]


@pytest.mark.parametrize("is_opened", [True, False], ids=["opened", "unopened"])
@pytest.mark.parametrize("can_be_met", [True, False], ids=["reachable", "unreachable"])
@simulated()
async def test_an_active_segment_that_cannot_roll_on_a_full_disk_is_deleted_at_once(
    world, client, is_opened, can_be_met
):
    await filled(client, "kept", 1, {"cleanup.policy": "compact"})
    partition = await filled(client, "t", 3, {})
    if not is_opened:
        await world.machine.stop()
        await world.machine.start()
    await client.must(set_cap, client, total_bytes(world) - 1 if can_be_met else 1)
    world.device.capacity_bytes = 0
    await asyncio.sleep(55)
    assert segment_sizes(world)["t-0"] == [0]
    world.device.heal()
    await client.check_writes([partition])
    assert sorted(partition.by_offset) == [0, 1, 2, 3]


@simulated()
async def test_a_failed_roll_deletes_nothing_below_the_cap(world, client):
    await filled(client, "t", 3, {})
    size_bytes = total_bytes(world)
    await client.must(set_cap, client, size_bytes)
    world.device.capacity_bytes = 0
    await asyncio.sleep(55)
    assert segment_sizes(world)["t-0"] == [size_bytes]


@simulated()
async def test_many_even_partitions_lose_old_records_and_not_their_newest(world, client):
    partitions = (await client.must(client.create, "even", 16, {"retention.ms": -1})).partitions
    for _ in range(3):
        await client.check_writes(partitions)
    await client.must(set_cap, client, 3 * total_bytes(world))
    newest = []
    while not any(starts := [await client.must(client.list_offset, one, EARLIEST) for one in partitions]):
        newest.append([one.end_offset for one in partitions])
        await client.check_writes(partitions)
        await asyncio.sleep(10)
    assert all(start <= first for start, first in zip(starts, newest[-3], strict=True))


@simulated()
async def test_a_check_scans_only_the_logs_whose_segments_have_changed(world, client, monkeypatch):
    kept, rolling = [await filled(client, name, 1, settings) for name, settings in COMPACTED_TOPICS.items()]
    await client.must(set_cap, client, 1)
    await asyncio.sleep(15)
    scan_all, scanned = module.scan_all, set()

    def recording(filesystem, targets, scans):
        scanned.update(one.partition.topic for one in targets)
        scan_all(filesystem, targets, scans)

    monkeypatch.setattr(module, "scan_all", recording)
    await client.check_writes([kept, rolling])
    await asyncio.sleep(25)
    assert scanned & COMPACTED_TOPICS.keys() == {"rolling"}


@simulated()
async def test_expired_segments_go_before_any_is_deleted_early(world, client):
    await asyncio.sleep(40)  # retention's next pass is minutes away
    await filled(client, "old", 2, SEGMENT_PER_WRITE)
    await filled(client, "brief", 2, {"retention.ms": 1000})
    before = segment_sizes(world)["old-0"]
    await client.must(set_cap, client, total_bytes(world) - 1)
    await asyncio.sleep(25)
    after = segment_sizes(world)
    assert (sum(after["old-0"]), sum(after["brief-0"])) == (sum(before), 0)


@simulated()
async def test_a_cap_that_cannot_be_met_is_a_problem_until_it_is_removed(world, client):
    await filled(client, "kept", 2, {"cleanup.policy": "compact"})
    health = world.machine.process.server.broker.health
    await client.must(set_cap, client, 1)
    await asyncio.sleep(15)
    assert [(one.kind, one.is_outage) for one in health.problems()] == [("size-cap", False)]
    await client.check_records()
    await client.must(set_cap, client, None)
    assert not health.problems()


@simulated()
async def test_the_drill(world, client):
    await size_cap(world, client)
