"""What the size cap deletes, keeps and reports under the policy `delete`. `test_cap_rules.py` has its rules."""

import asyncio

import pytest

from ottla.server.storage.cleanup import size_cap as module
from tests.simulation.audit import EARLIEST
from tests.simulation.scripted import simulated
from tests.simulation.size_cap import segment_sizes, set_cap, size_cap, total_bytes

LASTING = {"retention.ms": 10**12}
SEGMENT_PER_WRITE = LASTING | {"segment.ms": 1}
COMPACTED_TOPICS = {"kept": {"cleanup.policy": "compact"}, "rolling": {"cleanup.policy": "compact", "segment.ms": 1}}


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
    world.settings["ottla.size.cap.policy"] = "delete"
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
    await asyncio.sleep(1)
    assert segment_sizes(world)["t-0"] == [size_bytes, 0]
    await asyncio.sleep(15)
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
    world.device.capacity_bytes = 0
    await client.must(set_cap, client, size_bytes)
    await asyncio.sleep(55)
    assert segment_sizes(world)["t-0"] == [size_bytes]


@simulated()
async def test_many_even_partitions_lose_old_records_and_not_their_newest(world, client):
    partitions = (await client.must(client.create, "even", 16, LASTING)).partitions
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
