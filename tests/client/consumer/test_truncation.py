"""An unclean election skips no record in silence, whatever is prefetched, committed or in hand at that moment."""

import asyncio
from functools import partial

import pytest

from ottla.cli.commands.consume.selecting import RecordSelector
from ottla.cli.commands.consume.standalone import ReadRange, StandaloneReader
from ottla.client import Consumer, FetchSettings, OffsetAndMetadata
from ottla.client.consumer.epochs import EpochEnd, EpochHistory
from ottla.client.errors import LogTruncated
from ottla.common.protocol.apis import ApiKey
from ottla.common.records.batch import stamp
from ottla.toolkit.manage.positions import END, START
from tests.client.scripted import BOOTSTRAP, T0, settings, silence
from tests.client.scripted_consumer import a_consumer, values
from tests.client.scripted_group import GroupCluster


@pytest.fixture
def cluster():
    """Broker 1 leads, and has four records that broker 2 may lack."""
    cluster = GroupCluster(brokers=2)
    cluster.fill(0, b"a", b"b", b"c", b"d")
    return cluster


def elect_unclean(cluster, kept, new):
    """Make broker 2 the leader. Each byte of `kept` and `new` is a record, of the old epoch and of the new one."""
    cluster.logs[0].batches.clear()
    cluster.fill(0, *(bytes([one]) for one in kept))
    cluster.logs[0].move(leader=2)
    for one in new:
        cluster.fill(0, bytes([one]))


def group_consumer(reset="earliest"):
    return Consumer(BOOTSTRAP, group="g", enable_auto_commit=True, auto_offset_reset=reset, cluster=settings())


async def read_to_end(consumer):
    async with asyncio.timeout(60):
        return b"".join([record.value async for record in consumer.records(until_end=True)])


@pytest.mark.parametrize("is_working", [False, True])
def test_process_skips_no_record_that_has_replaced_a_finished_one(cluster, is_working):
    """The election comes after the first owner has stopped, or while it still works on the first record."""
    handled = []

    async def stick_at_the_first(record):
        await asyncio.sleep(1000 if record.offset == 0 else 0)

    async def work():
        async with group_consumer() as first:
            await first.assign([T0])
            task = asyncio.create_task(first.process(stick_at_the_first, concurrency=4, drain_timeout_ms=0))
            await asyncio.sleep(10)
            assert cluster.committed_metadata[0]
            if is_working:
                elect_unclean(cluster, b"ab", b"CDE")
                await asyncio.sleep(10)
        await task
        if not is_working:
            elect_unclean(cluster, b"ab", b"CDE")
        async with group_consumer() as second:
            await second.assign([T0])
            await second.process(lambda record: handled.append(record.value), until_end=True)

    cluster.run(work)
    assert b"".join(handled) == (b"abCDE" if is_working else b"aCDE")


def test_process_commits_no_offset_beyond_a_truncation_while_a_lost_record_is_in_its_handler(cluster):
    """The next owner would skip the records that the new leader writes below that offset."""

    async def stick_at_the_last(record):
        await asyncio.sleep(1000 if record.offset == 3 else 0)

    async def work():
        async with group_consumer() as consumer:
            await consumer.assign([T0])
            task = asyncio.create_task(consumer.process(stick_at_the_last, drain_timeout_ms=0))
            await asyncio.sleep(10)
            assert cluster.committed[0][0] == 3
            elect_unclean(cluster, b"a", b"")
            await asyncio.sleep(20)
            assert cluster.committed[0][0] == 1
        await task

    cluster.run(work)


def test_a_truncation_is_noticed_while_the_prefetched_records_are_unread(cluster, caplog):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await asyncio.sleep(5)
            elect_unclean(cluster, b"a", b"BCDE")
            await asyncio.sleep(5)
            assert b"".join(await values(consumer, 8)) == b"abcdBCDE"

    cluster.run(work)
    assert "lacks offsets 1 to 3" in caplog.text


@pytest.mark.parametrize("is_sought", [False, True])
def test_a_truncation_is_noticed_by_a_consumer_that_has_only_waited_at_the_end(cluster, is_sought):
    async def work():
        async with a_consumer("latest") as consumer:
            await consumer.assign([T0])
            if is_sought:
                consumer.seek(T0, 4)
            await asyncio.sleep(5)
            elect_unclean(cluster, b"a", b"BCDE")
            assert await values(consumer, 1) == [b"B"]

    cluster.run(work)


@pytest.mark.parametrize("work_seconds", [0, 5])
def test_a_seek_to_retry_a_record_does_not_hide_a_truncation(cluster, work_seconds):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 4)
            elect_unclean(cluster, b"a", b"BCDE")
            await asyncio.sleep(work_seconds)
            consumer.seek(T0, 3)
            assert await values(consumer, 1) == [b"B"]

    cluster.run(work)


def test_the_offset_of_a_record_in_hand_is_committed_with_its_own_epoch_after_a_truncation(cluster):
    async def work():
        async with group_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 4)
            elect_unclean(cluster, b"a", b"BCDE")
            await asyncio.sleep(5)
            await consumer.commit({T0: 4})
            assert cluster.committed == {0: (4, 0)}

    cluster.run(work)


def test_a_seek_after_log_truncated_is_accepted_as_it_is(cluster):
    async def work():
        async with a_consumer("none") as consumer:
            await consumer.assign([T0])
            consumer.seek(T0, 0)
            await values(consumer, 4)
            elect_unclean(cluster, b"a", b"BCDE")
            with pytest.raises(LogTruncated):
                await consumer.next_record(10_000)
            consumer.seek(T0, 4)
            assert await values(consumer, 1) == [b"E"]

    cluster.run(work)


def test_a_late_response_of_the_old_leader_is_ignored(cluster):
    def hold_response(broker, request):
        """Respond after the new leader has validated the position."""
        cluster.fill(0, b"lost")
        response, wire = broker.usual(request), broker.wires[-1]
        deliver = wire.deliver
        wire.deliver = lambda *parts: asyncio.get_running_loop().call_later(10, deliver, *parts)
        elect_unclean(cluster, b"abcd", b"")
        return response

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 4)
            cluster.reply(ApiKey.FETCH, hold_response)
            await asyncio.sleep(2)
            await consumer.end_offsets([T0])  # learns of the new leader
            consumer.resume()
            assert await consumer.next_record(15_000) is None
            cluster.fill(0, b"E", b"F")
            assert await values(consumer, 2) == [b"E", b"F"]

    cluster.run(work)


def test_a_truncation_does_not_finish_the_batch_in_hand(cluster):
    async def work():
        with pytest.raises(ZeroDivisionError):
            async with group_consumer() as consumer:
                await consumer.assign([T0])
                await consumer.next_batch()
                elect_unclean(cluster, b"ab", b"CDE")
                await asyncio.sleep(5)
                raise ZeroDivisionError

    cluster.run(work)
    assert cluster.committed[0] == (0, 0)


@pytest.mark.parametrize("ending", ["exception", "plain offset"])
def test_the_next_owner_notices_a_truncation_before_the_committed_offset(cluster, ending):
    async def work():
        consumer = group_consumer()
        await consumer.assign([T0])
        await values(consumer, 4)
        if ending == "plain offset":
            await consumer.commit({T0: 3})
            assert cluster.committed == {0: (3, 0)}
        await consumer.__aexit__(ZeroDivisionError, ZeroDivisionError(), None)
        elect_unclean(cluster, b"a", b"BCDE")
        async with group_consumer() as successor:
            await successor.assign([T0])
            assert await values(successor, 1) == [b"B"]

    cluster.run(work)


@pytest.mark.parametrize("reset", ["earliest", "latest"])
def test_a_log_without_epochs_is_not_taken_for_truncated(cluster, reset, caplog):
    """As in the record formats before Kafka 0.11. The consumer has read all records, or none."""
    log = cluster.logs[0]
    batch = bytearray(log.batches[0])
    stamp(batch, 0, -1)
    log.batches[0] = bytes(batch)

    def know_no_epoch(broker, request):
        response = broker.usual(request)
        response.topics[0].partitions[0].leader_epoch = response.topics[0].partitions[0].end_offset = -1
        return response

    async def work():
        async with a_consumer(reset) as consumer:
            await consumer.assign([T0])
            await values(consumer, 4 if reset == "earliest" else 0)
            await asyncio.sleep(5)
            cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, know_no_epoch)
            log.move(leader=2)
            cluster.fill(0, b"e")
            assert await values(consumer, 1) == [b"e"]

    cluster.run(work)
    assert not caplog.text


def test_a_position_from_a_later_epoch_waits_for_newer_metadata(cluster):
    """The replaced leader does not know that epoch, which must not count as a truncation."""

    async def work():
        async with a_consumer("latest") as consumer:
            await consumer.assign([T0])
            consumer.seek(T0, OffsetAndMetadata(5, leader_epoch=1))
            await asyncio.sleep(5)
            elect_unclean(cluster, b"abcd", b"EF")
            assert await values(consumer, 1) == [b"F"]

    cluster.run(work)


def test_until_end_stops_at_the_end_of_a_truncated_log(cluster):
    cluster.fill(0, b"lost")

    def truncate(broker, request):
        elect_unclean(cluster, b"a", b"B")
        return broker.usual(request)

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            cluster.reply(ApiKey.FETCH, truncate)
            assert await read_to_end(consumer) == b"aB"

    cluster.run(work)


def test_consume_without_a_group_stops_at_the_end_of_a_truncated_log(cluster, capsys):
    def truncate(broker, request):
        elect_unclean(cluster, b"a", b"B")
        return broker.usual(request)

    def write(partition, records):
        return [record.value for record in records]

    async def work():
        wanted = ReadRange(START, END, count=None)
        selector = RecordSelector(None, None, suggests_decoding=False, is_following=False)
        cluster.reply(ApiKey.FETCH, truncate)
        async with asyncio.timeout(60):
            await StandaloneReader(BOOTSTRAP, FetchSettings(), wanted, write, selector, is_quiet=True).run(["t"], [0])

    cluster.run(work)
    assert capsys.readouterr().out == "aB"


def test_until_end_validates_a_committed_offset_that_equals_the_end(cluster):
    cluster.committed[0] = (4, 0)
    elect_unclean(cluster, b"a", b"BCD")
    cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, silence)

    async def work():
        async with group_consumer() as consumer:
            await consumer.assign([T0])
            assert await read_to_end(consumer) == b"BCD"

    cluster.run(work)


def test_until_end_does_not_take_prefetched_records_for_those_of_the_new_leader(cluster):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await asyncio.sleep(5)
            elect_unclean(cluster, b"a", b"BC")
            assert await read_to_end(consumer) == b"abcBC"

    cluster.run(work)


@pytest.mark.parametrize(
    ("end", "divergence", "may_differ_earlier"),
    [
        (EpochEnd(5, 30), 30, False),
        (EpochEnd(3, 15), 15, False),
        (EpochEnd(3, 25), 20, False),  # the leader's epoch 3 is longer than the one that was read
        (EpochEnd(2, 10), 10, False),
        (EpochEnd(2, 25), 10, True),
    ],
)
def test_logs_diverge_at_the_first_record_of_an_epoch_that_the_leader_lacks(end, divergence, may_differ_earlier):
    history = EpochHistory()
    history.add(10, 3)
    history.add(20, 5)
    assert [history.before(offset) for offset in (10, 20, 21)] == [3, 3, 5]
    assert (history.divergence(end), history.may_differ_earlier(end)) == (divergence, may_differ_earlier)


def test_a_validation_by_a_leader_that_was_replaced_meanwhile_is_ignored(cluster):
    def respond_late(broker, request):
        for wire in broker.wires:
            wire.deliver = partial(asyncio.get_running_loop().call_later, 10, wire.deliver)
        return broker.usual(request)

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 4)
            cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, respond_late)
            log = cluster.logs[0]
            log.move(leader=2)
            assert await consumer.next_record(5_000) is None
            # Broker 2 has confirmed all four records, but before that response arrives, its successor has only one.
            log.leader_epoch = 0
            elect_unclean(cluster, b"a", b"")
            log.move(leader=1)
            cluster.fill(0, b"B", b"C", b"D", b"E")
            cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, silence)
            await consumer._cluster.refresh()
            assert await values(consumer, 1) == [b"B"]

    cluster.run(work)
