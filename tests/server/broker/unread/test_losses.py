"""The warnings and the counter for records that a group has missed."""

import asyncio
from functools import partial
from itertools import pairwise
from unittest.mock import patch

import pytest

from ottla.server.storage.logdir.checkpointer import Checkpointer
from tests.server.broker.unread.harness import LASTING_OFFSETS, on_scene
from tests.simulation.audit import Auditor
from tests.simulation.loop import DAY, HOUR, MINUTE


@pytest.mark.parametrize("group", ["g", "share"])
@pytest.mark.parametrize("settings", [{}, {"ottla.format": "jafka"}])
@on_scene(LASTING_OFFSETS)
async def test_retention_reports_the_group_the_topic_and_the_count(scene, group, settings):
    await scene.create(settings=settings, partitions=2)
    await scene.move(group, 8)
    await scene.move(group, 35, 1)
    await scene.move("finished", 40)
    await scene.move("beyond the end", 99)
    await scene.move("without a position", -1)
    assert await scene.start_after() == 40
    (warning,) = scene.warnings
    assert f"group {group!r} has not read 37 record(s) of t, and they were deleted due to retention.ms" in warning


@on_scene(LASTING_OFFSETS)
async def test_the_counter_of_retention_omits_trimmed_records_and_lasts_a_day(scene):
    await scene.world.machine.stop()
    scene.world.has_metrics = True
    await scene.world.machine.start()
    await scene.create()
    await scene.move("g", 3)
    await scene.client.trim(scene.partition, 15)
    await scene.start_after()
    series = 'ottla_consumergroup_missed_records_total{cause="retention.ms",consumergroup="g",topic="t"}'
    assert (await scene.world.machine.metrics())[series] == 25
    await scene.start_after(DAY)
    assert series not in await scene.world.machine.metrics()


@pytest.mark.parametrize("group", ["g", "share"])
@pytest.mark.parametrize("is_required", [False, True])
@on_scene()
async def test_a_trim_reports_the_records_that_it_takes_from_a_group(scene, group, is_required):
    await scene.create(group if is_required else "")
    await scene.move(group, 8)
    await scene.move("finished", 40)
    await scene.client.trim(scene.partition, 8)
    assert scene.warnings == []
    for offset in (15, 15, 12):
        await scene.client.trim(scene.partition, offset)
    assert scene.missed() == {(group, "DeleteRecords"): 7}
    (warning,) = scene.warnings
    assert f"group {group!r} has not read 7 record(s) of t, and they were deleted due to DeleteRecords" in warning


@on_scene()
async def test_a_trimmed_marker_is_no_loss(scene):
    await scene.create(segments=0)
    await scene.transact(True)
    await scene.move("g", 1)
    await scene.client.trim(scene.partition, 2)
    assert scene.warnings == []


@on_scene()
async def test_a_trim_that_outruns_its_review_spares_newer_records_and_is_reported_later(scene):
    await scene.create("g")
    await scene.move("g", 8)
    positions, held = scene.broker.peers.positions, []
    with patch.object(scene.broker.peers, "positions", lambda *call: held.append(call)):
        topics = [{"name": "t", "partitions": [{"offset": -1}]}]
        trim = asyncio.ensure_future(Auditor(scene.world, "other").call("DELETE_RECORDS", topics=topics))
        await asyncio.sleep(0.5)
        await scene.client.append(scene.partition, 10)
        assert (await trim).topics[0].partitions[0].low_watermark == 40
    assert scene.warnings == []
    scene.world.machine.process.call_soon(lambda: positions(*held.pop()))
    await asyncio.sleep(1)
    assert "has not read up to 32 record(s)" in scene.warnings[0]


@on_scene()
async def test_a_trim_is_reported_although_the_group_commits_beyond_it_before_the_trim_is_durable(scene):
    await scene.create("g")
    await scene.move("g", 8)
    begin_write, held = Checkpointer._begin, []
    with patch.object(Checkpointer, "_begin", lambda *call: held.append(call)):
        topics = [{"name": "t", "partitions": [{"offset": 15}]}]
        call = Auditor(scene.world, "other").call("DELETE_RECORDS", topics=topics, timeout_ms=30_000)
        trim = asyncio.ensure_future(call)
        await asyncio.sleep(0.5)
        assert await scene.offset("g") == 15
        await scene.move("g", 20)
        assert not trim.done()
    scene.world.machine.process.call_soon(lambda: begin_write(*held[0]))
    assert (await trim).topics[0].partitions[0].low_watermark == 15
    assert scene.missed() == {("g", "DeleteRecords"): 7}
    assert "has not read 7 record(s)" in scene.warnings[0]


@pytest.mark.parametrize(("retention_ms", "cause"), [(HOUR * 1000, "retention.ms"), (-1, "offsets.retention.minutes")])
@on_scene()
async def test_markers_and_aborted_records_are_no_loss(scene, retention_ms, cause):
    await scene.create(settings={"retention.ms": retention_ms}, segments=0)
    await scene.transact(True, True, False, True, False)
    await scene.move("behind", 1)
    await scene.move("finished", 7)
    await scene.start_after(DAY if retention_ms > 0 else 8 * DAY)
    assert scene.missed() == {("behind", cause): 2}
    assert len(scene.warnings) == 1


@on_scene(LASTING_OFFSETS)
async def test_compacted_records_are_no_loss(scene):
    await scene.create(settings={"cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": 0})
    await scene.move("g", 0)
    await scene.start_after(HOUR)
    remaining = len(await scene.client.read_all(scene.partition))
    await scene.start_after()
    assert scene.missed()["g", "retention.ms"] == remaining < 40


@on_scene()
async def test_a_loss_is_reported_if_retention_overtakes_the_count_for_expired_offsets(scene):
    await scene.create(settings={"retention.ms": -1})
    await scene.move("g", 3)
    with patch.object(scene.broker.peers, "list_offset"):
        await scene.world.loop.leap(8 * DAY)
        assert await scene.offset("g") == -1
        await scene.configure("retention.ms", 1)
        scene.world.machine.process.call_soon(scene.world.machine.logs.run_maintenance)
        assert await scene.start_after(0) == 40
    assert scene.missed() == {("g", "retention.ms"): 37}


@on_scene()
async def test_a_marker_is_no_loss_if_it_is_deleted_during_the_count_for_expired_offsets(scene):
    await scene.create(settings={"retention.ms": -1}, segments=0)
    await scene.transact(True)
    await scene.move("g", 1)
    with patch.object(scene.broker.peers, "read_empty_offsets") as read:
        await scene.world.loop.leap(8 * DAY)
        await asyncio.sleep(1)
        assert read.called
        await scene.client.trim(scene.partition, 2)
        await scene.start_after(0)
    assert ("g", "offsets.retention.minutes") not in scene.missed()


@on_scene()
async def test_the_count_for_expired_offsets_pauses_between_its_reads(scene):
    await scene.create(settings={"retention.ms": -1})
    for group in "abcd":
        await scene.move(group, 3)
    broker, read_empty_offsets, times = scene.broker, scene.broker.peers.read_empty_offsets, []

    def read_in_10_ms(*arguments):
        times.append(broker.clock.monotonic())
        broker.timers.call_at(times[-1] + 0.01, partial(read_empty_offsets, *arguments))

    with patch.object(broker.peers, "read_empty_offsets", read_in_10_ms):
        await scene.start_after(8 * DAY)
    assert list(scene.missed().values()) == [37] * 4
    assert min(later - earlier for earlier, later in pairwise(times)) >= 0.05


@on_scene()
async def test_an_abandoned_group_is_logged_ever_more_rarely_and_no_record_is_left_out(scene):
    await scene.create(settings={"retention.ms": 1}, segments=0)
    await scene.move("g", 0)
    for _ in range(30):
        await scene.client.append(scene.partition)
        await scene.start_after(10 * MINUTE)
    assert len(scene.warnings) == 3
    await scene.world.machine.stop()
    assert sum(int(warning.split()[5]) for warning in scene.warnings) == 30


@on_scene(LASTING_OFFSETS)
async def test_a_count_beyond_the_inspected_records_is_an_upper_bound(scene):
    await scene.create()
    await scene.move("g", 3)
    with patch("ottla.server.broker.runtime.peer_calls.INSPECTION_READS_BYTES", [1]):
        await scene.start_after()
    assert "up to 37 record(s)" in scene.warnings[0]


@on_scene()
async def test_an_unavailable_coordinator_does_not_stop_the_retention_of_other_topics(scene):
    await scene.create(partitions=2)
    await scene.move("g", 3)
    scene.broker.groups.shards.unload(0)
    assert await scene.start_after() == 40
    (warning,) = scene.warnings
    assert "cannot tell whether a group has missed records of t" in warning


@pytest.mark.parametrize("call", ["positions", "read_empty_offsets"])
@on_scene()
async def test_a_call_that_is_never_answered_stops_neither_a_size_limit_nor_a_shutdown(scene, call):
    await scene.create("g")
    await scene.move("g", 3)
    with patch.object(scene.broker.peers, call) as unanswered:
        await scene.configure("retention.bytes", 1)
        assert await scene.start_after(HOUR) == 30
        await scene.client.append(scene.partition, 10)
        unanswered.reset_mock()
        scene.world.machine.process.call_soon(scene.world.machine.logs.run_maintenance)
        await asyncio.sleep(2)
        assert unanswered.called
        await asyncio.wait_for(scene.world.machine.stop(), 20)
