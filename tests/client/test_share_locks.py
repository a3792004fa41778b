"""A share consumer keeps the records that it is working through, and no others."""

import asyncio

import pytest

from ottla.client import ShareConsumer, ShareRecord
from ottla.client.share import locks as locks_module
from ottla.client.share.locks import Locks, RecordLock
from ottla.testing import ManualClock
from tests.client.share_conformance import WAIT_MS, Jobs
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
