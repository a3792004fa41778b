"""What seeks, pauses, lookups and loans do to a position and to the state around it."""

import asyncio
import math

import pytest

from ottla.client.consumer import loan
from ottla.client.consumer.consumer import core_of
from ottla.client.consumer.epochs import EpochEnd, EpochHistory
from ottla.client.consumer.subscription import PartitionState
from ottla.client.errors import LogTruncated
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataResponse
from ottla.common.protocol.messages.offset_for_leader_epoch import OffsetForLeaderEpochRequest
from ottla.errors import NotLeaderOrFollower, OffsetOutOfRange
from tests.client.scripted import T0, ScriptedCluster
from tests.client.scripted_consumer import a_consumer, values
from tests.client.scripted_group import GroupCluster


@pytest.fixture
def cluster():
    cluster = GroupCluster(brokers=2)
    cluster.fill(0, *(b"%d" % number for number in range(10)))
    return cluster


async def borrow(consumer, count):
    """Read as the blocking consumer does: one record in a poll, and the others from its loan."""
    *_, lent = await core_of(consumer).poller.borrow(None, None, prepares=True)
    for _ in range(count - 1):
        lent.rows.popleft()
    return lent


def test_only_the_last_record_of_a_loan_is_unfinished(cluster):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await borrow(consumer, 4)
            core_of(consumer).poller.settle_last(is_finished=False)
            assert await consumer.position(T0) == 3

    cluster.run(work)


def test_pausing_ends_a_loan(cluster):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            lent = await borrow(consumer, 2)
            consumer.pause(T0)
            assert not lent.rows
            consumer.resume(T0)
            assert await values(consumer, 1) == [b"2"]

    cluster.run(work)


def test_a_loan_that_is_used_up_too_late_halves_the_next(monkeypatch):
    cluster = ScriptedCluster()
    cluster.fill(0, *[b"v"] * 200)

    async def work():
        sizes = []
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            for seconds in (1, 1, -1, 1):
                monkeypatch.setattr(loan, "LOAN_SECONDS", seconds)
                lent = await borrow(consumer, 1)
                sizes.append(lent.size)
                lent.rows.clear()
        assert sizes == [8, 16, 32, 16]

    cluster.run(work)


def test_a_seek_in_a_paused_partition_drops_the_rest_of_its_batch(cluster):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 1)
            consumer.pause(T0)
            consumer.seek(T0, 7)
            consumer.resume(T0)
            assert await values(consumer, 1) == [b"7"]

    cluster.run(work)


def test_a_seek_ends_the_backoff_after_a_failed_fetch():
    state = PartitionState(T0)
    state.failures, state.retry_at = 3, 100.0
    state.seek(0)
    assert (state.failures, state.retry_at) == (0, 0)


def test_the_lag_includes_offset_zero(cluster):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await asyncio.sleep(1)
            assert consumer.lag(T0) == 10

    cluster.run(work)


def test_a_position_from_a_lookup_is_validated_only_with_a_later_leader(cluster):
    async def work():
        async with a_consumer("latest") as consumer:
            await consumer.assign([T0])
            assert await consumer.next_record(1000) is None
            assert not cluster.sent(OffsetForLeaderEpochRequest)
            cluster.logs[0].move(2)
            assert await consumer.next_record(5000) is None
            assert len(cluster.sent(OffsetForLeaderEpochRequest)) == 1

    cluster.run(work)


def test_a_poll_raises_if_metadata_for_a_missing_leader_keeps_failing(cluster):
    def unavailable(broker, request):
        cluster.reply(ApiKey.METADATA, unavailable)
        return MetadataResponse(brokers=[], topics=[], error_code=NotLeaderOrFollower.code)

    async def work():
        cluster.logs[0].leader = -1
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            cluster.reply(ApiKey.METADATA, unavailable)
            with pytest.raises(NotLeaderOrFollower):
                await consumer.next_record(600_000)

    cluster.run(work)


def test_a_truncation_at_an_unknown_offset_names_none(cluster):
    def unknown_epoch(broker, request):
        response = broker.usual(request)
        row = response.topics[0].partitions[0]
        row.leader_epoch = row.end_offset = -1
        return response

    async def work():
        async with a_consumer("none") as consumer:
            await consumer.assign([T0])
            consumer.seek(T0, 0)
            await values(consumer, 10)
            cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, unknown_epoch)
            cluster.logs[0].move(2)
            with pytest.raises(LogTruncated, match="at an unknown offset"):
                await consumer.next_record(60_000)

    cluster.run(work)


def test_a_validated_position_has_no_failures_left(cluster):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 10)
            state = consumer._subscription.states[T0]
            assert await consumer.next_record(0) is None
            consumer.pause(T0)  # a fetch would reset the count too
            await asyncio.sleep(1)
            cluster.logs[0].move(2)
            await consumer._cluster.refresh()
            state.failures = 2
            await core_of(consumer).fetcher.offsets.find_positions(cluster.logs[0].leader)
            assert (state.leader_epoch, state.failures) == (1, 0)

    cluster.run(work)


def history(*starts):
    epochs = EpochHistory()
    for offset, leader_epoch in starts:
        epochs.add(offset, leader_epoch)
    return epochs


def test_cutting_the_epoch_history_forgets_the_later_epochs():
    epochs = history((0, 1), (5, 2), (8, 3))
    epochs.forget_from(8)
    assert (epochs.latest, epochs.before(5)) == (2, 1)


@pytest.mark.parametrize(
    ("end", "expected"), [(EpochEnd(1, 9), True), (EpochEnd(2, 9), False), (EpochEnd(1, 5), False)]
)
def test_a_log_may_differ_before_the_first_position_only_if_an_earlier_epoch_passes_it(end, expected):
    assert history((5, 2)).may_differ_earlier(end) is expected


def test_a_poll_raises_for_a_partition_without_a_position_unless_it_is_paused(cluster):
    async def work():
        async with a_consumer("none") as consumer:
            await consumer.assign([T0])
            with pytest.raises(OffsetOutOfRange, match="no offset to start at"):
                await consumer.next_record(1000)
            consumer.pause(T0)
            assert await consumer.next_record(1000) is None

    cluster.run(work)


def test_the_fast_path_takes_a_record_only_until_it_is_time_to_yield(cluster):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 1)
            collector = consumer._collector
            collector.yield_at = 0.0
            assert collector.take_without_yielding() is None
            collector.yield_at = math.inf
            assert collector.take_without_yielding().value == b"1"

    cluster.run(work)


def test_a_position_from_a_lookup_has_its_leader_epoch_before_the_first_fetch(cluster):
    cluster.logs[0].move(1)

    async def work():
        async with a_consumer("latest") as consumer:
            await consumer.assign([T0])
            consumer.pause(T0)
            assert await consumer.position(T0) == 10
            assert consumer._subscription.states[T0].epochs.latest == 1

    cluster.run(work)
