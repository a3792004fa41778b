"""A share consumer keeps the records that it is working through, and no others."""

import asyncio

import pytest

from ottla.client import ShareConsumer, ShareRecord
from ottla.client.errors import LockLost
from ottla.client.share import locks as locks_module
from ottla.client.share.locks import Locks, RecordLock
from ottla.client.share.records import read_acquired
from ottla.common.protocol.messages.share_fetch import AcquiredRecords, PartitionData
from ottla.common.records.batch import stamp
from ottla.common.records.excerpts import Excerpts
from ottla.testing import ManualClock
from tests.client.share_conformance import WAIT_MS, Jobs
from tests.support.batches import batch
from tests.support.share import SETTINGS

pytestmark = pytest.mark.ottla(SETTINGS)


def test_a_record_that_was_put_back_is_not_accepted(ottla_broker, caplog):
    jobs = Jobs(ottla_broker.address, "jobs", ["a"])
    with jobs.consumer() as consumer:
        record = consumer.next_record(WAIT_MS)
        with consumer.processing(record):
            consumer.put_back(record)
            assert consumer.next_record(WAIT_MS) == record
        assert jobs.lag() == [1]
        consumer.release(record)
        with consumer.processing(record):
            assert "may be delivered again" in caplog.text


def test_a_poll_that_timed_out_acquires_no_later_record(ottla_broker):
    jobs = Jobs(ottla_broker.address, "jobs", ["first"])
    with jobs.consumer() as busy:
        busy.accept(busy.next_record(WAIT_MS))
        assert busy.next_batch(20) == []
        ottla_broker.produce("jobs", "urgent")
        with jobs.consumer() as idle:
            assert idle.next_record(WAIT_MS).value == b"urgent"


def test_the_record_of_a_cancelled_poll_is_released(ottla_broker, monkeypatch):
    async def run():
        async with ShareConsumer(jobs.address, group="jobs") as busy:
            await busy.subscribe("jobs")
            await busy.accept(await busy.next_record(WAIT_MS))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(busy.next_record(), 0.05)
            ottla_broker.produce("jobs", "urgent")
            async with ShareConsumer(jobs.address, group="jobs") as idle:
                await idle.subscribe("jobs")
                assert (await idle.next_record(WAIT_MS)).value == b"urgent"

    monkeypatch.setattr(locks_module, "UNCLAIMED_SECONDS", 0)
    jobs = Jobs(ottla_broker.address, "jobs", ["first"])
    asyncio.run(run())


@pytest.fixture
def clock(monkeypatch):
    clock = ManualClock()
    monkeypatch.setattr(locks_module, "real_monotonic", clock.monotonic)
    return clock


def acquire(clock, delivery_counts):
    locks = Locks()
    for offset, count in enumerate(delivery_counts):
        locks.add(RecordLock(ShareRecord("t", 0, offset, 0, None, None, (), count), 1, (b"", 0), clock.monotonic(), 30))
    return locks


def test_the_rest_of_a_batch_is_renewed_while_it_is_being_processed(clock):
    locks = acquire(clock, [1] * 4)
    locks.take(1)
    current = locks.find(locks.take(3)[0])
    clock.advance(11)
    locks.start_processing(current, object())
    locks.remove(current)  # a short job ends between two checks
    assert [lock.record.offset for lock in locks.due_for_renewal()] == [2, 3]
    assert locks.due_for_renewal() == []


def test_releasing_unclaimed_records_cannot_exhaust_the_delivery_limit(clock):
    locks = acquire(clock, [1, 2])
    assert locks.unclaimed() == []
    clock.advance(2)
    assert [lock.record.offset for lock in locks.unclaimed()] == [0]


def test_records_that_were_never_acknowledged_are_reported(clock, caplog):
    locks = acquire(clock, [1] * 3)
    locks.take(2)
    clock.advance(30)
    assert locks.due_for_renewal() == []
    assert "2 were not acknowledged" in caplog.text


def test_an_expired_lock_or_an_earlier_delivery_is_not_held(clock):
    locks = acquire(clock, [2, 1])
    (record,) = locks.take(1)
    assert locks.find(record) and not locks.find(record._replace(delivery_count=1))
    clock.advance(30)
    assert not locks.find(record) and locks.take(1) == []


def test_an_acknowledgement_that_the_broker_refuses_fails_and_takes_no_other_with_it(ottla_broker):
    async def run():
        async with ShareConsumer(jobs.address, group="jobs") as consumer:
            await consumer.subscribe("jobs")
            records = []
            for _ in range(2):  # only the broker's clock moves, past the end of the first lock
                records.append(await consumer.next_record(WAIT_MS))
                ottla_broker.advance(16)
            return await asyncio.gather(*map(consumer.accept, records), return_exceptions=True)

    jobs = Jobs(ottla_broker.address, "jobs", "ab", {"share.record.lock.duration.ms": "30000"})
    expired, held = asyncio.run(run())
    assert isinstance(expired, LockLost) and held is None
    assert jobs.lag() == [1]


def test_acknowledgements_that_are_sent_together_keep_their_kinds_and_offsets(ottla_broker):
    async def run():
        async with ShareConsumer(jobs.address, group="jobs") as consumer:
            await consumer.subscribe("jobs")
            a, _, c, d = await consumer.next_batch(WAIT_MS)
            await asyncio.gather(consumer.accept(a, c), consumer.release(d))

    jobs = Jobs(ottla_broker.address, "jobs", "abcd")
    asyncio.run(run())
    assert jobs.lag() == [2]


def test_only_the_acquired_records_of_a_batch_are_delivered():
    spans = [AcquiredRecords(first_offset=offset, last_offset=offset, delivery_count=1) for offset in (1, 3)]
    row = PartitionData(records=memoryview(batch(*[b"v"] * 5)), acquired_records=spans)
    acquired = read_acquired("t", row, Excerpts())
    assert ([one.offset for one in acquired.records], acquired.gaps) == ([1, 3], [])


def test_acquired_offsets_between_two_records_are_gaps():
    """Compaction has removed them. They would keep the group's start offset back unless they were acknowledged."""
    later = bytearray(batch(b"later"))
    stamp(later, 3, 0)
    span = AcquiredRecords(first_offset=0, last_offset=3, delivery_count=1)
    row = PartitionData(records=memoryview(bytes(batch(b"first")) + later), acquired_records=[span])
    acquired = read_acquired("t", row, Excerpts())
    assert ([one.offset for one in acquired.records], acquired.gaps) == ([0, 3], [range(1, 3)])


def test_scattered_jobs_of_a_large_batch_are_all_delivered():
    """The client decodes only an excerpt. A job that the excerpt lacked would be acknowledged as a gap, and lost."""
    data, excerpts = memoryview(batch(*[b"v"] * 100)), Excerpts()
    for offsets in ([1, 3], [0, 4, 5], [2, 20], [90, 99]):
        spans = [AcquiredRecords(first_offset=one, last_offset=one, delivery_count=1) for one in offsets]
        acquired = read_acquired("t", PartitionData(records=data, acquired_records=spans), excerpts)
        assert ([one.offset for one in acquired.records], acquired.gaps) == (offsets, [])


def test_a_batch_that_arrives_again_for_its_next_job_is_not_decoded_again():
    data, excerpts = batch(*[b"job %d" % number for number in range(5)]), Excerpts()
    undecodable = data.replace(b"job", b"JOB")
    for offset, fetched in enumerate((data, undecodable)):
        span = AcquiredRecords(first_offset=offset, last_offset=offset, delivery_count=1)
        acquired = read_acquired("t", PartitionData(records=memoryview(fetched), acquired_records=[span]), excerpts)
        assert [one.value for one in acquired.records] == [b"job %d" % offset]


def test_the_offsets_of_a_corrupt_batch_are_not_acknowledged_as_gaps():
    span = AcquiredRecords(first_offset=0, last_offset=1, delivery_count=1)
    data = bytes(batch(b"first", b"second")).replace(b"first", b"FIRST")
    acquired = read_acquired("t", PartitionData(records=memoryview(data), acquired_records=[span]), Excerpts())
    assert (acquired.records, acquired.gaps, acquired.corrupt) == ([], [], [range(2)])


def test_a_block_that_raises_does_not_accept_its_record(ottla_broker):
    jobs = Jobs(ottla_broker.address, "jobs", ["a"])
    with jobs.consumer() as consumer:
        with pytest.raises(RuntimeError), consumer.processing(consumer.next_record(WAIT_MS)):
            raise RuntimeError
        assert jobs.lag() == [1]


def test_the_records_behind_one_that_cannot_be_deserialized_are_delivered_next(ottla_broker):
    async def run():
        async with ShareConsumer(jobs.address, group="jobs", value_deserializer=int) as consumer:
            await consumer.subscribe("jobs")
            with pytest.raises(ValueError, match="offset 0"):
                await consumer.next_batch(WAIT_MS)
            return await consumer.next_batch(0)

    jobs = Jobs(ottla_broker.address, "jobs", "x12")
    assert [(one.value, one.delivery_count) for one in asyncio.run(run())] == [(1, 1), (2, 1)]


def test_a_blocking_consumer_also_keeps_the_records_behind_one_that_cannot_be_deserialized(ottla_broker):
    with Jobs(ottla_broker.address, "jobs", "0x2").consumer(value_deserializer=int) as consumer:
        assert [one.value for one in consumer.next_batch(WAIT_MS)] == [0]
        with pytest.raises(ValueError, match="offset 1"):
            consumer.next_batch(0)
        assert [one.value for one in consumer.next_batch(0)] == [2]
