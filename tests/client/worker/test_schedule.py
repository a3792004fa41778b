"""What the schedule of `process` reports as finished. The next owner of the partition skips exactly that."""

import pytest

from ottla.client.consumer.finished_list import FinishedRun, Inheritance
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.worker.batch_schedule import BatchSchedule
from ottla.client.worker.jobs import OVERHEAD_BYTES, Intake
from ottla.client.worker.ledger import OffsetLedger, TransactionLedger
from ottla.client.worker.schedule import RecordSchedule
from ottla.model import TopicPartition

EPOCH = 0


def new_schedule(*, concurrency=100, max_records=100, max_bytes=1 << 20, notify=lambda: None):
    return RecordSchedule(OffsetLedger(max_records, max_bytes), "none", concurrency, notify, lambda: True)


class Partition:
    """One window, whose records all start at once."""

    def __init__(self, schedule=None, number=0, **limits):
        self.schedule = schedule or new_schedule(**limits)
        self.window = self.schedule.open(TopicPartition("t", number))
        self.jobs = {}
        self.position = 0

    def read(self, *offsets, epoch=EPOCH, timestamps_ms=(), key=None, value=None, headers=()):
        times = dict(timestamps_ms)
        records = [ConsumerRecord("t", 0, offset, times.get(offset, 100), key, value, headers) for offset in offsets]
        self.schedule.add(self.window, records, Intake(None, epoch, 0.0))
        self.position = offsets[-1] + 1
        self.jobs |= {job.record.offset: job for job in iter(self.schedule.take, None)}

    def finish(self, *offsets):
        for offset in offsets:
            self.schedule.end(self.jobs.pop(offset), is_finished=True)

    def progress(self):
        offset, runs = self.schedule.ledger.progress(self.window, self.position)
        assert offset == self.schedule.ledger.lowest_unfinished(self.window)
        return offset, runs


def test_a_run_ends_at_an_unfinished_record_or_another_epoch_and_has_its_latest_timestamp():
    partition = Partition()
    partition.read(*range(6), timestamps_ms={1: 999, 2: 300})
    partition.read(6, 8, 9, epoch=1)
    partition.finish(0, 2, 3, 5, 6, 8)
    assert partition.progress() == (1, [(2, 4, EPOCH, 300), (5, 6, EPOCH, 100), (6, 9, 1, 100)])
    partition.finish(1, 4, 9)
    assert partition.progress() == (None, [])


def test_nothing_is_listed_from_the_first_record_without_an_epoch_on():
    partition = Partition()
    partition.window.inheritance = Inheritance([FinishedRun(10, 12, EPOCH, 100)])
    partition.read(0, 1)
    partition.read(2, epoch=-1)
    partition.read(3)
    partition.finish(1, 2, 3)
    assert partition.progress() == (0, [(1, 2, EPOCH, 100)])


def test_an_inherited_run_is_skipped_and_its_unread_part_is_passed_on():
    partition = Partition()
    partition.window.inheritance = Inheritance([FinishedRun(1, 2, EPOCH, 100), FinishedRun(3, 6, EPOCH, 200)])
    partition.read(0, 1, 2, 3)
    assert list(partition.jobs) == [0, 2]
    assert partition.window.unfinished == 2
    assert partition.progress() == (0, [(1, 2, EPOCH, 100), (3, 4, EPOCH, 100), (4, 6, EPOCH, 200)])
    partition.finish(0, 2)
    partition.read(4, 5)
    assert partition.progress() == (None, [])


def test_nothing_is_listed_while_a_record_from_before_a_truncation_is_pending():
    partition = Partition()
    partition.read(10, 11)
    partition.schedule.note_jump(partition.window)
    partition.read(4, 5, 6)
    partition.finish(10, 4, 6)
    assert partition.progress() == (5, [])
    partition.finish(11)
    assert partition.progress() == (5, [(6, 7, EPOCH, 100)])


def test_after_a_jump_back_a_transaction_does_not_pass_a_finished_record_that_it_leaves_for_the_next():
    ledger = TransactionLedger(100, 1 << 20)
    partition = Partition(RecordSchedule(ledger, "none", 100, lambda: None, lambda: True))
    partition.read(10, 11)
    partition.schedule.note_jump(partition.window)
    partition.read(4, 5)
    partition.finish(10, 4)
    run, next_offset = ledger.finished_run(partition.window, 100)
    assert ([job.record.offset for job in run], next_offset) == ([10], 4)
    assert ledger.lowest_unfinished(partition.window) == 4


@pytest.mark.parametrize(("is_abandoned", "offset"), [(False, 1), (True, 0)])
def test_a_handler_that_ends_late_counts_unless_it_was_abandoned(is_abandoned, offset):
    partition = Partition()
    partition.read(0, 1)
    stop = partition.schedule.abandon if is_abandoned else partition.schedule.close
    stop({partition.window})
    partition.finish(0)
    assert partition.progress() == (offset, [])


def test_only_the_oldest_record_is_the_first_running_one_and_only_while_it_runs():
    partition = Partition()
    other = Partition(partition.schedule, 1)
    partition.read(5, 6)
    other.read(5)

    assert partition.schedule.first_running(partition.window) is partition.jobs[5]
    partition.schedule.end(partition.jobs[5], is_finished=False)
    assert partition.schedule.first_running(partition.window) is None


@pytest.mark.parametrize("limit", ["max_records", "max_bytes"])
def test_a_window_is_full_from_its_limit_until_less_than_half_is_left(limit):
    record_bytes = 2 * OVERHEAD_BYTES + len("key" + "value" + "name" + "text")
    partition = Partition(**{limit: 4 if limit == "max_records" else 4 * record_bytes})
    states = []
    for offset in range(4):
        partition.read(offset, key=b"key", value=b"value", headers=(("name", b"text"),))
        states.append(partition.window.is_full)
    for offset in range(4):
        partition.finish(offset)
        partition.schedule.ledger.recheck_room(partition.window)
        states.append(partition.window.is_full)
    assert states == [False, False, False, True, True, True, False, False]


def test_the_reader_hears_of_room_as_soon_as_a_record_makes_it():
    states = []
    schedule = new_schedule(max_records=4, notify=lambda: states.append(partition.window.is_full))
    partition = Partition(schedule)
    partition.read(0, 1, 2, 3)
    partition.finish(0, 1)
    assert states == []
    partition.finish(2)
    assert states == [False]


def test_records_are_wanted_until_each_worker_has_a_second_one():
    notices = []
    partition = Partition(new_schedule(concurrency=2, notify=lambda: notices.append("read on")))
    partition.read(0, 1, 2)
    assert partition.schedule.wants_records()
    partition.read(3)
    assert (partition.schedule.wants_records(), notices) == (False, [])
    partition.finish(3)
    assert notices == ["read on"]


def test_the_memory_of_a_revoked_partition_goes_to_the_others():
    kept = Partition(max_bytes=8 * OVERHEAD_BYTES)
    revoked, schedule = Partition(kept.schedule, 1), kept.schedule
    schedule.ledger.partition_count = 4
    revoked.read(*range(7))
    kept.read(0)
    assert not kept.window.is_full  # it has less than its share
    kept.read(1)
    schedule.ledger.recheck_room(kept.window)
    assert kept.window.is_full

    schedule.abandon({revoked.window})
    schedule.discard(revoked.window)
    schedule.ledger.recheck_room(kept.window)
    assert not kept.window.is_full


def test_an_abandoned_batch_that_still_runs_does_not_keep_the_batches_of_other_partitions_from_starting():
    def add(number, count):
        window = schedule.open(TopicPartition("t", number))
        records = [ConsumerRecord("t", number, offset, 0, None, None, ()) for offset in range(count)]
        schedule.add(window, records, Intake(None, EPOCH, 0.0))
        return window

    ledger = OffsetLedger(max_records=100, max_bytes=1 << 20)
    schedule = BatchSchedule(ledger, "key", 4, lambda: None, lambda: True, batch_size=10, wait_seconds=0.0)
    lost = add(0, 10)
    schedule.take()
    schedule.abandon({lost})
    schedule.discard(lost)
    add(1, 5)
    assert schedule.active == 2
