"""Stored share state: merging, fencing, lost calls, pruning, and what Kafka wrote."""

import asyncio
import os
import tarfile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ottla.client.sync import Admin
from ottla.common.protocol.internal.framing import decode_share_record
from ottla.errors import CoordinatorLoadInProgress, NotCoordinator
from ottla.server.broker.metadata.topic_names import SHARE_GROUP_STATE_TOPIC
from ottla.server.broker.runtime.share_state import ACKNOWLEDGED, ARCHIVING, StateRun, merge_runs
from ottla.server.broker.share import shard
from ottla.testing import EmbeddedBroker
from ottla.testing.clock import ManualClock
from tests.server.broker.kafka_directories import DIRECTORIES, expectation
from tests.support.polling import until
from tests.support.share import ACCEPT, RELEASE, SETTINGS, HeldWrites, Queue, error_name, on_manual_clock
from tests.support.wire import open_broker

RUNS = st.builds(StateRun, st.integers(0, 20), st.integers(0, 20), st.sampled_from((0, 2, 4)), st.integers(1, 3))


def by_offset(runs):
    return [(offset, (count, state)) for first, last, state, count in runs for offset in range(first, last + 1)]


@pytest.mark.slow
@given(st.lists(RUNS), st.lists(RUNS), st.integers(0, 10))
def test_merging_keeps_the_latest_state_of_each_offset_in_any_order(old, new, start):
    merged = merge_runs(merge_runs((), old, 0), new, start)
    assert by_offset(merged) == [item for item in dict(sorted(by_offset(old + new))).items() if item[0] >= start]
    assert merged == merge_runs((), new + old + new, start)


async def working(broker):
    queue = await Queue.create(broker)
    await queue.add(6)
    worker = await queue.worker()
    await worker.fetch()
    return queue, worker


@pytest.mark.parametrize("is_delivered", [True, False])
@on_manual_clock()
async def test_an_unconfirmed_write_fails_the_acknowledgement_and_is_repeated(broker, monkeypatch, is_delivered):
    queue, worker = await working(broker)
    peers, lost = broker.running.broker.peers, asyncio.Queue()
    with monkeypatch.context() as patch:
        patch.setattr(peers, "share_state", lambda call, reply: lost.put_nowait(call))
        acknowledging = asyncio.create_task(worker.ack((0, 2, ACCEPT, RELEASE, ACCEPT)))
        call = await lost.get()
    if is_delivered:
        peers.share_state(call, lambda _: None)
    broker.running.advance(5)
    assert await acknowledging == "COORDINATOR_NOT_AVAILABLE"
    assert await worker.fetch() == [(1, 1, 2)]
    assert await worker.ack((1, 1, ACCEPT)) is None

    peers.share_state(call, lambda _: None)
    assert await queue.progress() == {0: (3, 3)}


@on_manual_clock()
async def test_the_changes_of_a_lost_write_are_in_the_next(broker, monkeypatch):
    queue, worker = await working(broker)
    with monkeypatch.context() as patch:
        writes = HeldWrites(broker, patch)
        acknowledging = asyncio.create_task(worker.ack((2, 2, ACCEPT)))
        await until(lambda: writes.calls)
    broker.running.advance(5)
    assert (await acknowledging, await worker.ack((4, 4, ACCEPT))) == ("COORDINATOR_NOT_AVAILABLE", None)
    runs = (await queue.state("READ_SHARE_GROUP_STATE")).state_batches
    assert [(one.first_offset, one.delivery_state) for one in runs] == [(2, ACKNOWLEDGED), (4, ACKNOWLEDGED)]


@on_manual_clock()
async def test_an_acknowledgement_waits_for_the_write_that_carries_it(broker, monkeypatch):
    queue, first = await working(broker)
    await queue.add(1)
    second = await queue.worker("b")
    await second.fetch()
    writes = HeldWrites(broker, monkeypatch)
    earlier = asyncio.create_task(first.ack((0, 0, ACCEPT)))
    await until(lambda: writes.calls)
    later = asyncio.create_task(second.ack((6, 6, ACCEPT)))
    await queue.progress()
    assert len(writes.calls) == 1
    await writes.deliver()
    assert await earlier is None
    await queue.progress()
    assert not later.done()
    await writes.deliver()
    assert await later is None


@on_manual_clock()
async def test_the_last_member_is_confirmed_what_it_acknowledged_as_it_left(broker):
    queue, worker = await working(broker)
    assert await worker.close((0, 2, ACCEPT)) is None
    assert await (await queue.worker("b")).fetch() == [(3, 5, 2)]


@on_manual_clock()
async def test_nothing_is_delivered_before_the_start_offset_is_stored(broker, monkeypatch):
    """After a crash, the latest offset would be looked up again, and skip the records that were delivered."""
    queue = await Queue.create(broker, {"share.auto.offset.reset": "earliest"}, start=None)
    await queue.add(1)
    await queue.join("a")
    writes = HeldWrites(broker, monkeypatch)
    fetch = asyncio.create_task((await queue.worker()).fetch(max_wait_ms=600_000))
    await until(lambda: writes.calls)
    await queue.progress()
    assert not fetch.done()
    await writes.deliver()
    assert await fetch == [(0, 0, 1)]


@on_manual_clock()
async def test_a_replaced_leader_finishes_no_record(broker):
    queue, worker = await working(broker)
    assert not (await queue.state("READ_SHARE_GROUP_STATE", leader_epoch=1)).error_code
    assert await worker.ack((0, 5, ACCEPT)) == "NOT_LEADER_OR_FOLLOWER"
    assert await queue.progress() == {0: (0, 6)}


@on_manual_clock()
async def test_locks_end_with_the_leader_epoch(broker):
    """Another leader may have delivered the records in between."""
    _, worker = await working(broker)
    broker.running.broker.partition("q", 0).leader_epoch += 2
    assert await worker.ack((0, 5, ACCEPT)) == "NOT_LEADER_OR_FOLLOWER"


@on_manual_clock()
async def test_a_reset_to_the_start_offset_delivers_the_records_after_it_again(broker):
    queue, stale = await working(broker)
    await stale.ack((1, 5, ACCEPT))
    for epoch in (0, -1):
        await queue.heartbeat("a", epoch)
    await queue.reset({0: 0})
    worker = await queue.worker("b")
    assert [await worker.fetch(), await worker.fetch()] == ["NOT_LEADER_OR_FOLLOWER", [(0, 5, 1)]]


@on_manual_clock()
async def test_a_late_duplicate_of_the_initialization_changes_nothing(broker):
    queue, worker = await working(broker)
    await worker.ack((0, 3, ACCEPT))
    assert not (await queue.state("INITIALIZE_SHARE_GROUP_STATE", state_epoch=1, start_offset=0)).error_code
    assert await queue.progress() == {0: (4, 2)}


@pytest.mark.parametrize("is_stale_first", [True, False])
@on_manual_clock()
async def test_a_reset_applies_although_a_former_member_keeps_its_session(broker, is_stale_first):
    queue, stale = await working(broker)
    await stale.ack((0, 3, ACCEPT))
    await queue.heartbeat("a")
    assert error_name((await queue.reset({0: 1})).error_code) == await queue.delete() == "NON_EMPTY_GROUP"
    await queue.heartbeat("a", -1)
    await queue.reset({0: 1})

    worker = await queue.worker("b")
    assert await (stale.ack((4, 5, ACCEPT)) if is_stale_first else worker.fetch()) == "NOT_LEADER_OR_FOLLOWER"
    assert await worker.fetch() == [(1, 5, 1)]


@on_manual_clock()
async def test_records_that_were_only_locked_are_available_after_loading(broker):
    queue = await Queue.create(broker)
    await queue.add(4)
    await queue.state("WRITE_SHARE_GROUP_STATE", [(2, 2, ACKNOWLEDGED, 1)], state_epoch=1)
    assert await (await queue.worker()).fetch() == [(0, 1, 1), (3, 3, 1)]


@on_manual_clock()
async def test_interrupted_dead_letters_are_written_after_loading(broker):
    await broker.create("dlq.q", configs={"errors.deadletterqueue.group.enable": "true"})
    queue = await Queue.create(broker, {"errors.deadletterqueue.topic.name": "dlq.q"})
    await queue.add(700)
    await queue.state("WRITE_SHARE_GROUP_STATE", [(0, 699, ARCHIVING, 1)], state_epoch=1)
    assert await (await queue.worker()).fetch() == []
    await queue.finished()
    assert await broker.bounds("dlq.q") == (0, 700)


def test_state_survives_pruning_and_a_restart_with_a_cold_log(tmp_path):
    settings = SETTINGS | {"log.dirs": str(tmp_path), "share.coordinator.snapshot.update.records.per.snapshot": "2"}

    async def run():
        async with open_broker(settings, clock=ManualClock()) as broker:
            queue = await Queue.create(broker)
            await broker.append("q", *[bytes(50_000)] * 6)
            worker = await queue.worker()
            await worker.fetch(5, strict=True)
            for offset, kind in enumerate((ACCEPT, RELEASE, ACCEPT, ACCEPT, RELEASE)):
                await worker.ack((offset, offset, kind))
            broker.running.advance(300)
            assert await broker.bounds(SHARE_GROUP_STATE_TOPIC) == (6, 7)
        async with open_broker(settings) as queue.broker:
            await queue.broker.bounds("q")
            if hasattr(os, "posix_fadvise"):
                with next(tmp_path.glob("q-0/*.log")).open() as segment:
                    os.posix_fadvise(segment.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            assert await (await queue.worker()).fetch(max_wait_ms=5000) == [(1, 1, 2), (4, 4, 2), (5, 5, 1)]

    asyncio.run(run())


def test_every_partition_survives_pruning_with_the_updates_that_follow(tmp_path):
    settings = SETTINGS | {"log.dirs": str(tmp_path)}

    async def run():
        async with open_broker(settings, clock=ManualClock()) as broker:
            queue = await Queue.create(broker, partitions=2)
            worker = await queue.worker()
            for number in range(2):
                await queue.add(6, partition=number)
                await worker.fetch(partitions=[number])
                for offset in (0, 2):
                    await worker.ack((offset, offset, ACCEPT), partitions=[number])
            broker.running.advance(300)
            assert (await broker.bounds(SHARE_GROUP_STATE_TOPIC))[0] == 6
            await worker.fetch()  # the locks have expired
            assert await worker.ack((4, 4, ACCEPT)) is None
        async with open_broker(settings) as queue.broker:
            await queue.state("INITIALIZE_SHARE_GROUP_STATE", state_epoch=1, start_offset=0)  # a late duplicate
            for number, expected in enumerate([[1, 3, 5], [1, 3, 4, 5]]):
                runs = await (await queue.worker(str(number))).fetch(partitions=[number], max_wait_ms=5000)
                assert [offset for first, last, _ in runs for offset in range(first, last + 1)] == expected

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("case", ["groups", "older"])
def test_groups_that_kafka_stored_are_described_as_kafka_did(case, tmp_path):
    with tarfile.open(DIRECTORIES / f"{case}.tar.gz") as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    groups = {name: group for name, group in expectation(case)["groups"].items() if group["type"] == "Share"}
    assert groups
    with (
        EmbeddedBroker({"log.dirs": str(next(tmp_path.glob("kafka-logs*")))}) as broker,
        Admin(broker.address) as admin,
    ):
        for name, found in admin.call(lambda it: it.groups.describe(groups)).items():
            expected = groups[name]["describe"]
            assert (found.state, found.group_epoch) == (expected["state"], expected["group_epoch"])
            assert [list(map(str, m.assignment)) for m in found.members] == [
                m["assignment"] for m in expected["members"]
            ]
            offsets = admin.call(lambda it, name=name: it.share_groups.offsets(name))
            assert {str(key): value for key, value in offsets.items()} == {
                key: (value["start_offset"], value.get("lag")) if value else (None, None)
                for key, value in groups[name]["share_offsets"].items()
            }


@pytest.mark.parametrize("unknown", ["type", "version"])
def test_state_that_a_newer_release_wrote_is_not_skipped(tmp_path, monkeypatch, unknown):
    def decode_as_newer(key, value):
        if unknown == "type":
            return decode_share_record(b"\0\x63" + key[2:], value)
        return decode_share_record(key, b"\0\x63" + value[2:])

    async def run():
        async with open_broker(settings) as broker:
            queue = await Queue.create(broker)
            await queue.state("WRITE_SHARE_GROUP_STATE", [(2, 2, ACKNOWLEDGED, 1)], state_epoch=1)
        monkeypatch.setattr(shard, "decode_share_record", decode_as_newer)
        async with open_broker(settings) as queue.broker:

            async def error_once_loaded():
                code = (await queue.state("READ_SHARE_GROUP_STATE_SUMMARY")).error_code
                return code != CoordinatorLoadInProgress.code and [code]

            await until(error_once_loaded)
            assert await error_once_loaded() == [NotCoordinator.code]
            (problem,) = queue.broker.running.broker.health.problems()
            assert "unknown record type or version" in problem.message

    settings = SETTINGS | {"log.dirs": str(tmp_path)}
    asyncio.run(run())


@on_manual_clock()
async def test_no_state_is_stored_for_a_partition_that_does_not_exist_or_with_a_negative_epoch(broker):
    queue = await Queue.create(broker)
    for values, error in (
        ({"partition": 1}, "UNKNOWN_TOPIC_OR_PARTITION"),
        ({"partition": -1}, "INVALID_REQUEST"),
        ({"state_epoch": -1}, "INVALID_REQUEST"),
    ):
        result = await queue.state("INITIALIZE_SHARE_GROUP_STATE", start_offset=5, **values)
        assert error_name(result.error_code) == error
    assert await queue.progress() == {0: (0, 0)}
