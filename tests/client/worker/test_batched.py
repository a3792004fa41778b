"""`Batched`: what is in a batch, when it starts, and what a failure or a rebalance costs."""

import asyncio
from collections import Counter

import pytest

from ottla.client import Admin, Batched, DeadLetters, Retry, Skip
from tests.client.worker.processing import (
    FOREVER,
    T0,
    committed,
    dead_letters,
    distinct,
    fill,
    member,
    process,
    processing,
)
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


class BadRow(Exception):
    pass


POLICY = DeadLetters("dead", bad=BadRow)


class Sink:
    """Takes `seconds` for a batch, and stores it unless it has an offset of `errors`."""

    def __init__(self, errors=None, seconds=1):
        self.errors, self.seconds = errors or {}, seconds
        self.calls, self.stored, self.running = [], [], []
        self.most = 0

    async def __call__(self, records):
        lanes = {(record.partition, record.key) for record in records}
        assert all(lanes.isdisjoint(other) for other in self.running)
        self.calls.append([record.offset for record in records])
        self.running.append(lanes)
        self.most = max(self.most, len(self.running))
        try:
            await asyncio.sleep(self.seconds)
        finally:
            self.running.remove(lanes)
        for record in records:
            if record.offset in self.errors:
                raise self.errors[record.offset]
        self.stored += records

    @property
    def offsets(self):
        return [record.offset for record in self.stored]


def keys(count, distinct_keys):
    return [str(number % distinct_keys) for number in range(count)]


async def dead_values():
    return [letter.value for letter in await dead_letters()]


@pytest.mark.parametrize("distinct_keys", [1, 7, 250])
@pytest.mark.parametrize("order", ["key", "partition", "none"])
@staged
async def test_one_handler_gets_full_batches_in_the_order_of_the_log(script, order, distinct_keys):
    await fill(script, keys(250, distinct_keys))
    sink = Sink()
    await process(member(), Batched(sink, max_records=100), order=order)
    assert sink.calls == [[*range(100)], [*range(100, 200)], [*range(200, 250)]]
    assert (await committed(), script.warnings) == ([250], [])


@pytest.mark.parametrize(("order", "most"), [("key", 4), ("partition", 2)])
@staged
async def test_batches_run_at_once_without_sharing_a_lane(script, order, most):
    await fill(script, keys(400, 20), partitions=2)
    sink = Sink()
    await process(member(), Batched(sink, max_records=50), concurrency=4, order=order)
    assert (sink.most, await committed()) == (most, [400, 400])
    assert len(sink.calls) <= 20
    for lane in {(record.partition, record.key) for record in sink.stored}:
        offsets = [record.offset for record in sink.stored if (record.partition, record.key) == lane]
        assert offsets == [*range(int(lane[1]), 400, 20)]


@staged
async def test_a_batch_starts_when_it_is_full_or_its_first_record_has_waited(script):
    await script.fill("t", 0)
    sink = Sink(seconds=0)
    async with processing(member(), Batched(sink, max_records=5, max_wait_ms=10_000), order="partition"):
        for _ in range(2):
            await script.append("t", 1)
            await asyncio.sleep(4)
        assert sink.calls == []
        await asyncio.sleep(3)
        assert sink.calls == [[0, 1]]
        await script.append("t", 6)
        await asyncio.sleep(1)
        assert sink.calls == [[0, 1], [2, 3, 4, 5, 6]]
    assert await committed() == [7]  # the stop has started no further batch


@staged
async def test_a_batch_does_not_wait_for_records_that_its_window_has_no_room_for(script):
    await fill(script, distinct(30))
    sink, began = Sink(seconds=0), script.loop.now
    await process(member(), Batched(sink, max_wait_ms=FOREVER), max_pending_records=10)
    assert ([len(call) for call in sink.calls], script.loop.now - began < 60) == ([10, 10, 10], True)


@staged
async def test_a_bad_record_is_found_by_halving_and_alone_becomes_a_dead_letter(script):
    await fill(script, keys(8, 1))
    sink = Sink({2: BadRow()})
    await process(member(), Batched(sink), on_error=POLICY)
    assert sink.calls == [[*range(8)], [0, 1, 2, 3], [0, 1], [2, 3], [2], [3], [4, 5, 6, 7]]
    assert (await dead_values(), await committed()) == ([b"2"], [8])


@staged
async def test_an_outage_retries_the_same_batch(script):
    await fill(script, keys(20, 3))
    sink = Sink({5: ConnectionError()})
    async with processing(member(), Batched(sink, max_records=10), on_error=POLICY):
        await asyncio.sleep(20)
        sink.errors.clear()
        await asyncio.sleep(40)
    assert sink.calls[:-1] == [[*range(10)]] * (len(sink.calls) - 1)
    assert (sink.offsets, await committed()) == ([*range(20)], [20])
    assert "the batch of 10 records that begins with t-0@0 has failed" in script.warnings[0]


@staged
async def test_on_error_decides_about_single_records_and_a_retry_holds_back_only_its_key(script):
    def on_error(failed):
        failures.append((failed.record.offset, failed.attempts))
        return Retry(30_000) if failed.attempts == 1 else Skip()

    await fill(script, keys(8, 2))
    sink, failures = Sink({2: ConnectionError()}), []
    await process(member(), Batched(sink), on_error=on_error)
    assert (failures, sink.offsets) == ([(2, 1), (2, 2)], [0, 1, 3, 5, 7, 4, 6])


@staged
async def test_without_on_error_the_call_raises_and_commits_the_earlier_batches(script):
    await fill(script, distinct(30))
    sink = Sink({15: BadRow()})
    with pytest.raises(BadRow, match="the batch of 10 records that begins with offset 10 of t-0"):
        await process(member(), Batched(sink, max_records=10))
    assert (len(sink.calls), await committed()) == (2, [10])


def reject_three(data):
    return 1 / (int(data) - 3)


@staged
async def test_an_undecodable_record_never_reaches_the_handler(script):
    await fill(script, keys(6, 1))
    sink = Sink()
    with pytest.raises(ZeroDivisionError):
        await process(member(value_deserializer=reject_three), Batched(sink))
    assert (sink.calls, await committed()) == ([[0, 1, 2]], [3])
    await process(member(value_deserializer=reject_three), Batched(sink), on_error=POLICY)
    assert (sink.calls[1:], await dead_values(), await committed()) == ([[4, 5]], [b"3"], [6])


@staged
async def test_the_records_of_a_paused_partition_leave_a_batch_that_is_retried(script):
    await fill(script, keys(3, 1), partitions=2)
    sink, consumer = Sink({0: ConnectionError()}), member()
    async with processing(consumer, Batched(sink), on_error=POLICY):
        consumer.pause(T0)
        await asyncio.sleep(5)
        sink.errors.clear()
        await asyncio.sleep(20)
        assert [record.partition for record in sink.stored] == [1, 1, 1]
        consumer.resume(T0)
        await asyncio.sleep(5)
    assert (sink.offsets, await committed()) == ([0, 1, 2, 0, 1, 2], [3, 3])


@pytest.mark.parametrize("swallows", [False, True])
@pytest.mark.parametrize("protocol", ["eager", "cooperative"])
@staged
async def test_the_other_records_of_a_cancelled_batch_run_again(script, protocol, swallows):
    async def hang_once(records):
        if not hung:
            hung.extend(records)
            try:
                await asyncio.sleep(FOREVER)
            except asyncio.CancelledError:
                if swallows:
                    return
                raise
        await sink(records)

    await fill(script, keys(5, 2), partitions=2)
    sink, hung = Sink(), []
    async with (
        processing(script.consumer(protocol), Batched(hang_once), drain_timeout_ms=1000),
        processing(script.consumer(protocol), Batched(sink)),
    ):
        await asyncio.sleep(20)
    assert (len(hung), Counter(sink.offsets), await committed()) == (10, dict.fromkeys(range(5), 2), [5, 5])
    assert "abandoned 1 handlers" in script.warnings[0]


@staged
async def test_a_handler_cannot_commit_its_batch_before_it_has_returned(script):
    async def commit_early(records):
        await consumer.commit({T0: records[-1].offset + 1})
        raise BadRow

    await fill(script, distinct(5))
    consumer = member()
    with pytest.raises(BadRow):
        await process(consumer, Batched(commit_early))
    assert await committed() == [0]


@staged
async def test_a_replay_handles_the_letters_in_batches(script):
    await fill(script, distinct(8))
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("dead", partitions=1)
    await process(member(), Batched(Sink(dict.fromkeys((1, 3, 5, 7), BadRow()))), on_error=POLICY)
    first, second = Sink({3: BadRow()}), Sink()
    async with member() as consumer:
        assert await consumer.replay(Batched(first), POLICY) == (3, 1)
        assert await consumer.replay(Batched(second), POLICY) == (1, 0)
    assert (first.calls[0], first.offsets, second.calls) == ([1, 3, 5, 7], [1, 5, 7], [[3]])


@pytest.mark.parametrize(
    ("arguments", "error"), [(("store",), TypeError), ((print, 0), ValueError), ((print, 1, -1), ValueError)]
)
def test_wrong_arguments_are_refused_at_once(arguments, error):
    with pytest.raises(error, match=r"handler|max_records|max_wait_ms"):
        Batched(*arguments)
