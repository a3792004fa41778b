"""Group commit: one sync at a time serves all appends before it, and a failed one is final."""

import errno
from collections.abc import Callable
from pathlib import Path

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError, UnknownTopicOrPartition
from ottla.model import TopicId, TopicPartition
from ottla.server.storage.flush.flusher import MAX_CONCURRENT_FLUSHES, flush_concurrency
from ottla.server.storage.fs.file_cache import SegmentFile
from ottla.server.storage_interface import ReadLimit, Ticket
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.faults.disk import ScratchDisk
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import (
    TOPIC_ID,
    TP,
    LogHarness,
    ManualOffload,
    make_batch,
    make_host,
    open_log,
    start_manager,
)


class Harness(LogHarness):
    """A manager under `fsync` with one partition whose first flush, which also makes its names durable, has run."""

    def __init__(self, directory: Path) -> None:
        self.files = FaultyDisk()
        super().__init__(directory, fsync=True, filesystem=self.files)
        self.manager.create(TP, TOPIC_ID, LogConfig())
        self.append()
        self.offload.run_all()
        self.files.history.clear()

    def append(self) -> Ticket:
        return self.manager.begin_append(TP, make_batch(), leader_epoch=0)

    @property
    def high_watermark(self) -> int:
        return self.manager.offsets(TP).high_watermark


@pytest.fixture
def harness(tmp_path: Path) -> Harness:
    return Harness(tmp_path)


def test_append_is_durable_after_the_flush_only(harness: Harness) -> None:
    ticket = harness.append()
    before = (ticket.is_durable, harness.high_watermark)

    harness.offload.run_all()

    assert before == (False, 1)
    assert (ticket.is_durable, harness.high_watermark) == (True, 2)


def test_appends_of_one_round_share_a_flush(harness: Harness) -> None:
    tickets = [harness.append() for _ in range(10)]
    harness.offload.run_all()
    assert len(harness.files.paths("sync")) == 1
    assert all(ticket.is_durable for ticket in tickets)


def test_appends_during_a_flush_share_the_next_one(harness: Harness) -> None:
    first = harness.append()
    harness.offload.run_loop()
    later = [harness.append() for _ in range(5)]
    harness.offload.run_loop()
    assert len(harness.offload.work) == 1

    harness.offload.run_work()
    harness.offload.run_loop()
    assert first.is_durable
    assert not later[0].is_durable
    assert len(harness.offload.work) == 1

    harness.offload.run_work()
    assert all(ticket.is_durable for ticket in later)
    assert len(harness.files.paths("sync")) == 2
    assert not harness.offload.work


def test_high_watermark_moves_before_the_tickets_report(harness: Harness) -> None:
    seen: list[int] = []
    harness.append().on_done(lambda: seen.append(harness.high_watermark))
    harness.offload.run_all()
    assert seen == [2]


def test_the_callback_of_a_settled_ticket_runs_in_the_next_iteration(harness: Harness) -> None:
    ticket = harness.append()
    harness.offload.run_all()
    called: list[bool] = []
    ticket.on_done(lambda: called.append(True))
    assert not called
    harness.offload.run_all()
    assert called == [True]


def test_every_callback_of_a_ticket_runs_once(harness: Harness) -> None:
    ticket = harness.append()
    called: list[str] = []
    ticket.on_done(lambda: called.append("first"))
    ticket.on_done(lambda: called.append("second"))
    harness.offload.run_all()
    assert called == ["first", "second"]


def test_a_log_is_read_only_after_a_failed_flush(harness: Harness) -> None:
    """The kernel may have dropped what it could not write, so a later sync that works proves nothing."""
    ticket = harness.append()
    done: list[bool] = []
    ticket.on_done(lambda: done.append(True))
    harness.files.fail("sync")
    harness.offload.run_all()

    assert isinstance(ticket.error, KafkaStorageError)
    assert done == [True]
    assert not ticket.is_durable
    assert harness.high_watermark == 1
    harness.files.heal()
    with pytest.raises(KafkaStorageError):
        harness.append()
    assert harness.manager.read(TP, 0, ReadLimit(1000, 1, at_least_one_batch=True)).size_bytes > 0


def test_appends_behind_a_failed_flush_fail_with_it(harness: Harness) -> None:
    harness.append()
    harness.offload.run_loop()
    later = harness.append()
    harness.files.fail("sync")
    harness.offload.run_all()
    assert isinstance(later.error, KafkaStorageError)


def test_repeat_of_an_append_that_is_not_durable_waits_too(harness: Harness) -> None:
    harness.manager.begin_append(TP, make_batch(producer_id=1, producer_epoch=0, base_sequence=0), leader_epoch=0)
    repeat = harness.manager.begin_append(
        TP, make_batch(producer_id=1, producer_epoch=0, base_sequence=0), leader_epoch=0
    )
    assert repeat.is_duplicate
    assert repeat.base_offset == 1
    assert not repeat.is_durable
    harness.offload.run_all()
    assert repeat.is_durable


def test_rolled_segment_is_synced_with_the_one_that_follows(harness: Harness) -> None:
    harness.manager.configure(TP, LogConfig(internal_segment_bytes=150))
    for _ in range(3):
        harness.append()
    harness.offload.run_all()
    assert len(harness.files.paths("sync")) == 2
    assert harness.high_watermark == 4


def test_when_idle_waits_for_the_running_flush(harness: Harness) -> None:
    called: list[bool] = []
    harness.append()
    harness.manager.when_idle(lambda: called.append(True))
    assert not called
    harness.offload.run_all()
    assert called == [True]
    harness.manager.when_idle(lambda: called.append(True))
    assert called == [True, True]


def test_stop_while_a_flush_runs_is_not_clean(harness: Harness, tmp_path: Path) -> None:
    harness.append()
    harness.offload.run_loop()
    harness.manager.close()
    assert not (tmp_path / ".kafka_cleanshutdown").exists()


def test_flush_messages_adds_flushes_without_fsync_policy(tmp_path: Path) -> None:
    offload = ManualOffload()
    manager = start_manager(tmp_path, offload=offload)
    manager.create(TP, TOPIC_ID, LogConfig(flush_messages=3))
    for expected in (0, 0, 1):
        manager.begin_append(TP, make_batch(), leader_epoch=0)
        offload.run_loop()
        assert len(offload.work) == expected
    offload.run_all()
    assert manager.log(TP).flushed_offset == 3


def test_the_os_policy_schedules_no_flush(tmp_path: Path) -> None:
    offload = ManualOffload()
    manager = start_manager(tmp_path, offload=offload)
    manager.create(TP, TOPIC_ID, LogConfig())
    manager.begin_append(TP, make_batch(), leader_epoch=0)
    assert not offload.callbacks
    assert not offload.work


def test_a_log_deleted_before_its_flush_leaves_its_successor_alone(harness: Harness, tmp_path: Path) -> None:
    harness.manager.begin_append(TP, make_batch(), leader_epoch=7)
    harness.manager.delete(TP)
    harness.manager.create(TP, TopicId(bytes(15) + b"\x08"), LogConfig())

    harness.offload.run_all()

    assert harness.manager._context.open_files.count == 0
    assert not (tmp_path / "t-0" / "leader-epoch-checkpoint").exists()
    assert harness.append().base_offset == 0


def test_an_append_from_a_tickets_callback_gets_its_own_flush(harness: Harness) -> None:
    """A connection whose request was acknowledged goes on with the next, within the call that told it so."""
    followed: list[Ticket] = []
    harness.append().on_done(lambda: followed.append(harness.append()))
    harness.offload.run_all()
    assert [ticket.is_durable for ticket in followed] == [True]
    assert harness.high_watermark == 3


def test_an_exception_in_a_listener_does_not_end_flushing(harness: Harness) -> None:
    def fail(_: TopicPartition) -> None:
        raise RuntimeError("a fault")

    harness.manager.on_advance(fail)
    first = harness.append()
    with pytest.raises(RuntimeError):
        harness.offload.run_all()
    harness.manager.on_advance(lambda _: None)

    second = harness.append()
    harness.offload.run_all()

    assert first.is_durable
    assert second.is_durable


def test_thousands_of_logs_do_not_have_their_files_open_at_once(tmp_path: Path) -> None:
    offload = ManualOffload()
    manager = start_manager(tmp_path, fsync=True, filesystem=ScratchDisk(), offload=offload)
    tickets = []
    for number in range(3 * MAX_CONCURRENT_FLUSHES):
        partition = TopicPartition("t", number)
        manager.create(partition, TOPIC_ID, LogConfig())
        tickets.append(manager.begin_append(partition, make_batch(), leader_epoch=0))
    manager.delete(TopicPartition("t", 2 * MAX_CONCURRENT_FLUSHES))

    begun = []
    while offload.callbacks or offload.work:
        offload.run_loop()
        begun.append(len(offload.work))
        if offload.work:
            offload.run_work()

    assert max(begun) == MAX_CONCURRENT_FLUSHES
    assert sum(ticket.is_durable for ticket in tickets) == len(tickets) - 1
    idle: list[bool] = []
    manager.when_idle(lambda: idle.append(True))
    assert idle


class ShortOfDescriptors:
    """A log under `fsync` on a file system that is out of descriptors from its append on, for three pauses."""

    def __init__(self, call: str) -> None:
        self.call = call
        self.pauses = 0
        clock = ManualClock(START_WALL_MS)
        self.at_pause: Callable[[], None] = lambda: None
        self.files = FaultyDisk(MemoryFileSystem(clock))
        host, self.offload = make_host(fsync=True, filesystem=self.files, clock=clock, pause=self.pause)
        self.open_files = host.open_files
        self.log = open_log(Path("/data/t-0"), host=host)

    def pause(self) -> None:
        self.pauses += 1
        if self.pauses == 3:
            self.files.heal()
        self.at_pause()

    def append(self) -> Ticket:
        ticket = self.log.append(make_batch(), leader_epoch=0)
        self.log.active.file.close_if_idle()  # which takes note that it was touched
        self.log.active.file.close_if_idle()
        self.files.fail(self.call, error=errno.EMFILE)
        self.offload.run_all()
        return ticket


@pytest.mark.parametrize("call", ["open", "sync_directory"])
def test_a_flush_without_descriptors_waits_and_loses_nothing(call: str, caplog: pytest.LogCaptureFixture) -> None:
    harness = ShortOfDescriptors(call)
    ticket = harness.append()
    assert harness.pauses == 3
    assert ticket.is_durable
    assert harness.log.failure is None
    assert caplog.text.count("flushes wait for file descriptors") == 1


def test_a_flush_without_descriptors_closes_the_idle_segment_files() -> None:
    harness = ShortOfDescriptors("sync_directory")
    idle = SegmentFile(harness.open_files, f"{harness.log.directory}/idle")
    idle.create()
    assert harness.append().is_durable
    assert not idle.is_open


@pytest.mark.parametrize("call", ["open", "sync_directory"])
def test_a_log_deleted_while_its_flush_waits_for_descriptors_ends_it(call: str) -> None:
    harness = ShortOfDescriptors(call)
    harness.at_pause = lambda: harness.log.discard(UnknownTopicOrPartition("t-0 was deleted"))
    ticket = harness.append()
    assert harness.pauses == 1
    assert isinstance(ticket.error, UnknownTopicOrPartition)
    assert not harness.log.active.file.is_open


@pytest.mark.parametrize(
    ("descriptor_limit", "flushes"), [(1, 1), (64, 8), (256, 32), (1024, MAX_CONCURRENT_FLUSHES), (1 << 20, 64)]
)
def test_flushes_leave_most_descriptors_to_each_other(descriptor_limit: int, flushes: int) -> None:
    """Each may need one more than it holds, and all would wait for each other."""
    assert flush_concurrency(descriptor_limit) == flushes
