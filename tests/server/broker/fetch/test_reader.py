"""The fetch rule: limits, the first batch, and who waits for how long."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from ottla.errors import (
    InconsistentTopicId,
    NotLeaderOrFollower,
    OffsetOutOfRange,
    UnknownLeaderEpoch,
    UnknownTopicOrPartition,
)
from ottla.model import IsolationLevel, TopicId
from ottla.server.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.server.broker.fetch.reader import FetchReader
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.broker.partition import Partition, PartitionRead
from ottla.server.broker.runtime.purgatory import Purgatory, Waiting
from ottla.testing.cluster import RunningBroker
from tests.server.broker.harness import TOPIC, append, batch, broker_with_topic, entry
from tests.support.turns import finish

Reads = list[PartitionRead]


def run(test: Callable[[RunningBroker], Awaitable[None]], *, partitions: int = 1) -> None:
    async def main() -> None:
        async with broker_with_topic(partitions=partitions) as running:
            await test(running)

    asyncio.run(main())


def plan(*entries: FetchEntry, max_wait_ms: int = 500, min_bytes: int = 1, max_bytes: int = 1 << 20) -> FetchPlan:
    return FetchPlan(list(entries), max_wait_ms, min_bytes, max_bytes)


def now(running: RunningBroker, wanted: FetchPlan) -> Reads:
    """Fetch where the response must come at once."""
    result = running.broker.fetches.fetch(wanted, _never)
    assert isinstance(result, list)
    return result


def later(running: RunningBroker, wanted: FetchPlan) -> tuple[list[Reads], Waiting[FetchPlan]]:
    """Fetch what must wait; the list gets the response."""
    responses: list[Reads] = []
    result = running.broker.fetches.fetch(wanted, responses.append)
    assert isinstance(result, Waiting)
    return responses, result


def _never(reads: Reads) -> None:
    raise AssertionError("responded twice")


def sizes(reads: Reads) -> list[int]:
    for read in reads:
        read.release()
    return [read.size_bytes for read in reads]


SIZE = len(batch(b"one"))


def test_available_records_are_returned_without_waiting() -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one")

        (read,) = now(running, plan(entry(0)))

        assert read.size_bytes == SIZE
        assert read.offsets.high_watermark == 1
        read.release()

    run(test)


def test_the_first_batch_is_returned_whole_even_beyond_every_limit() -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one")

        assert sizes(now(running, plan(entry(0, max_bytes=10), max_bytes=0, min_bytes=0))) == [SIZE]

    run(test)


def test_only_the_first_partition_that_has_a_batch_may_exceed_the_limit() -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one", partition=1)
        append(running, b"two", partition=2)
        entries = [entry(0, partition=number) for number in range(3)]

        assert sizes(now(running, plan(*entries, max_bytes=1))) == [0, SIZE, 0]

    run(test, partitions=3)


def test_max_bytes_limits_the_response_across_partitions() -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one", partition=0)
        append(running, b"two", partition=1)
        entries = [entry(0, partition=number) for number in range(2)]

        assert sizes(now(running, plan(*entries, max_bytes=SIZE))) == [SIZE, 0]
        assert sizes(now(running, plan(*entries, max_bytes=2 * SIZE))) == [SIZE, SIZE]

    run(test, partitions=2)


def test_bytes_beyond_max_bytes_still_count_toward_min_bytes() -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one", partition=0)
        append(running, b"two", partition=1)
        entries = [entry(0, partition=number) for number in range(2)]

        wanted = plan(*entries, min_bytes=2 * SIZE - 1, max_bytes=2 * SIZE - 1)
        assert sizes(now(running, wanted)) == [SIZE, 0]

    run(test, partitions=2)


def test_a_batch_that_does_not_fit_has_no_aborted_transactions_list() -> None:
    async def test(running: RunningBroker) -> None:
        for number in range(2):
            append(running, b"one", partition=number)
        entries = [entry(0, partition=0), entry(0, partition=1, max_bytes=SIZE - 1), entry(1, partition=0)]
        wanted = FetchPlan(entries, 500, 1, 1 << 20, IsolationLevel.READ_COMMITTED)

        reads = now(running, wanted)

        assert [read.aborted_transactions for read in reads] == [(), None, ()]
        assert sizes(reads) == [SIZE, 0, 0]

    run(test, partitions=2)


def test_an_unknown_partition_does_not_end_the_wait_for_the_others() -> None:
    async def test(running: RunningBroker) -> None:
        (read,) = now(running, plan(entry(0, partition=7)))
        assert isinstance(read.error, UnknownTopicOrPartition)

        responses, _ = later(running, plan(entry(0, partition=7), entry(0)))
        append(running, b"one")
        ((unknown, read),) = responses
        assert isinstance(unknown.error, UnknownTopicOrPartition)
        assert sizes([read]) == [SIZE]

        responses, _ = later(running, plan(entry(0, partition=7), entry(1)))
        running.advance(1.0)
        assert len(responses) == 1

    run(test)


def test_inconsistent_topic_id_ends_the_wait_for_all_partitions() -> None:
    async def test(running: RunningBroker) -> None:
        another = FetchEntry(TOPIC, TopicId(bytes(15) + b"\1"), 0, 0, 1 << 20)
        reads = now(running, plan(another, entry(0)))
        assert isinstance(reads[0].error, InconsistentTopicId)

    run(test)


def test_a_fetch_from_an_inactive_segment_does_not_wait_for_min_bytes() -> None:
    """What is missing stands in the next one, which the next read brings."""

    async def test(running: RunningBroker) -> None:
        configs = (("internal.segment.bytes", str(2 * SIZE)),)
        running.broker.metadata.create_topics([TopicSpec("rolling", 1, 1, configs=configs)])
        partition = running.broker.partition("rolling", 0)
        for _ in range(3):
            running.broker.append(partition, batch(b"one"))

        assert sizes(now(running, plan(entry(0, topic="rolling"), min_bytes=3 * SIZE))) == [2 * SIZE]
        assert sizes(now(running, plan(entry(1, topic="rolling"), min_bytes=3 * SIZE))) == [SIZE]
        responses, _ = later(running, plan(entry(2, topic="rolling"), min_bytes=3 * SIZE))
        running.broker.append(partition, batch(b"one"))
        assert responses == []
        running.broker.append(partition, batch(b"one"))
        assert [sizes(reads) for reads in responses] == [[2 * SIZE]]

    run(test)


def test_the_read_that_ends_a_wait_is_reused_for_the_response() -> None:
    async def test(running: RunningBroker) -> None:
        requested: list[FetchEntry] = []

        def find(wanted: FetchEntry) -> Partition:
            requested.append(wanted)
            return running.broker.partition(TOPIC, wanted.partition)

        purgatory: Purgatory[FetchPlan] = Purgatory(running.broker.timers)
        broker = running.broker
        fetching = FetchReader(broker.node_id, find, purgatory, broker.clock, broker.time_slices, 1 << 30)
        responses: list[Reads] = []
        assert isinstance(fetching.fetch(plan(entry(0), min_bytes=2 * SIZE), responses.append), Waiting)
        for number in (1, 2):
            append(running, b"one")
            fetching.notify([running.broker.partition(TOPIC, 0)])
            assert len(requested) == 1 + number

        assert [sizes(reads) for reads in responses] == [[2 * SIZE]]

    run(test)


def test_a_fetch_at_the_end_waits_until_something_is_appended() -> None:
    async def test(running: RunningBroker) -> None:
        responses, _ = later(running, plan(entry(0)))
        assert responses == []

        append(running, b"one")

        assert [sizes(reads) for reads in responses] == [[SIZE]]
        running.advance(10.0)
        assert len(responses) == 1

    run(test)


def test_a_fetch_returns_empty_after_max_wait_ms() -> None:
    async def test(running: RunningBroker) -> None:
        responses, _ = later(running, plan(entry(0), max_wait_ms=500))
        running.advance(0.499)
        assert responses == []

        running.advance(0.001)

        assert [sizes(reads) for reads in responses] == [[0]]

    run(test)


def test_a_fetch_waits_until_all_its_partitions_together_have_enough() -> None:
    async def test(running: RunningBroker) -> None:
        wanted = plan(entry(0, partition=0), entry(0, partition=1), min_bytes=3 * SIZE)
        append(running, b"one", partition=0)
        responses, _ = later(running, wanted)
        append(running, b"two", partition=1)
        assert responses == []

        append(running, b"six", partition=0)

        assert [sizes(reads) for reads in responses] == [[2 * SIZE, SIZE]]

    run(test, partitions=2)


def test_min_bytes_is_capped_at_max_bytes() -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one")

        assert sizes(now(running, plan(entry(0), min_bytes=1 << 30, max_bytes=SIZE))) == [SIZE]

    run(test)


def test_a_fetch_without_a_wait_time_returns_empty_at_once() -> None:
    async def test(running: RunningBroker) -> None:
        assert sizes(now(running, plan(entry(0), max_wait_ms=0))) == [0]
        assert sizes(now(running, plan(entry(0), max_wait_ms=-1))) == [0]
        assert now(running, plan()) == []

    run(test)


def test_offset_out_of_range_ends_the_wait_and_other_partitions_keep_their_data() -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one")
        wanted = plan(entry(0), entry(0, partition=7), entry(9), min_bytes=1 << 20)

        reads = now(running, wanted)

        assert [type(read.error) for read in reads] == [type(None), UnknownTopicOrPartition, OffsetOutOfRange]
        assert sizes(reads) == [SIZE, 0, 0]

    run(test)


def test_deleting_a_topic_ends_its_waiting_fetch() -> None:
    async def test(running: RunningBroker) -> None:
        responses, _ = later(running, plan(entry(0)))

        running.broker.metadata.delete_topics([TopicReference(TOPIC)])

        assert [type(read.error) for read in responses[0]] == [UnknownTopicOrPartition]

    run(test)


def test_a_cancelled_fetch_gets_no_response() -> None:
    async def test(running: RunningBroker) -> None:
        responses, waiting = later(running, plan(entry(0)))

        waiting.cancel()
        append(running, b"one")
        running.advance(10.0)

        assert responses == []

    run(test)


def test_a_later_leader_epoch_is_unknown() -> None:
    async def test(running: RunningBroker) -> None:
        wanted = entry(0)
        wanted.current_leader_epoch = 3

        (read,) = now(running, plan(wanted))

        assert isinstance(read.error, UnknownLeaderEpoch)

    run(test)


def test_a_fetch_past_the_end_of_its_last_epoch_gets_the_diverging_epoch() -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one")
        wanted = entry(4)
        wanted.last_fetched_epoch = 0

        (read,) = now(running, plan(wanted))

        assert read.diverging_epoch == (0, 1)

    run(test)


def test_a_follower_fetch_gets_not_leader_or_follower() -> None:
    async def test(running: RunningBroker) -> None:
        wanted = plan(entry(0))
        wanted.is_follower = True

        (read,) = now(running, wanted)

        assert isinstance(read.error, NotLeaderOrFollower)
        assert (read.leader_id, read.leader_epoch) == (running.broker.node_id, 0)

    run(test)


def test_a_follower_fetch_with_a_leader_epoch_gets_unknown_leader_epoch() -> None:
    async def test(running: RunningBroker) -> None:
        wanted = entry(0)
        wanted.current_leader_epoch = 0
        followers = plan(wanted)
        followers.is_follower = True

        (read,) = now(running, followers)

        assert isinstance(read.error, UnknownLeaderEpoch)

    run(test)


def test_an_append_during_a_fetch_in_steps_satisfies_min_bytes() -> None:
    async def test(running: RunningBroker) -> None:
        wanted = plan(*(entry(0, partition=number) for number in range(300)), max_wait_ms=30_000)
        steps = running.broker.fetches.fetch_in_steps(running.broker.fetches.begin(wanted), lambda: None)

        next(steps)
        append(running, b"one")
        reads, _ = finish(steps)

        assert isinstance(reads, list)
        assert sum(sizes(reads)) == SIZE

    run(test, partitions=300)


@pytest.mark.slow
def test_a_fetch_in_steps_waits_if_appends_during_it_stay_below_min_bytes() -> None:
    async def test(running: RunningBroker) -> None:
        wanted = plan(*(entry(0, partition=number) for number in range(300)), min_bytes=2 * SIZE)
        ready: list[bool] = []
        steps = running.broker.fetches.fetch_in_steps(running.broker.fetches.begin(wanted), lambda: ready.append(True))

        next(steps)
        append(running, b"one")
        waiting, _ = finish(steps)
        assert isinstance(waiting, Waiting)
        assert not ready

        append(running, b"one", partition=299)
        assert ready

    run(test, partitions=300)
