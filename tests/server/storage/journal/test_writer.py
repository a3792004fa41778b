"""Commits through the journal, its checkpoints, and the fallback to flushing each log."""

import pytest

from ottla.model import TopicId, TopicPartition
from ottla.server.storage.flush.flusher import MAX_CONCURRENT_FLUSHES
from ottla.server.storage.journal import writer
from ottla.server.storage.journal.writer import MAX_ENTRY_BYTES
from ottla.testing.clock import ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.journal.harness import JOURNAL, JOURNAL_BYTES, PARTITIONS, A, B, Storage, journaling, segment


def disk_with(free_bytes):
    class Disk(MemoryFileSystem):
        def volume_bytes(self, path):
            return free_bytes, free_bytes

    return Disk(ManualClock(0))


def problems(storage):
    return [(problem.kind, problem.is_outage) for problem in storage.manager.health.problems()]


def test_one_sync_makes_all_partitions_durable():
    storage = journaling()
    assert storage.append(*PARTITIONS) == [JOURNAL]
    storage.check_durable()


def test_a_sync_acknowledges_only_what_preceded_it():
    storage = journaling()
    first = storage.begin(A)
    storage.offload.run_loop()
    second = storage.begin(A)
    assert (first.is_durable, storage.manager.offsets(A).high_watermark) == (False, 2)
    storage.offload.run_work()
    assert (first.is_durable, second.is_durable, storage.manager.offsets(A).high_watermark) == (True, False, 3)


def test_a_large_append_is_written_once():
    storage = journaling(disk_with(1 << 30), settings={"ottla.journal.bytes": str(4 * MAX_ENTRY_BYTES)})
    while storage.append(A) != [JOURNAL]:
        pass
    assert storage.append(A, value=bytes(MAX_ENTRY_BYTES)) == [segment(A)]
    assert storage.append(A) == [JOURNAL]
    storage.check_durable()


@pytest.mark.parametrize(("limit", "reads"), [(1 << 20, []), (200, [segment(A)]), (0, [segment(A), segment(B)])])
def test_appends_are_read_back_only_beyond_the_limit_on_copies(monkeypatch, limit, reads):
    monkeypatch.setattr(writer, "MAX_COPIED_BYTES", limit)
    storage = journaling()
    assert storage.append(B, A, A) == [JOURNAL]
    assert sorted(storage.files.paths("pread")) == reads
    storage.check_durable()


def test_an_entry_includes_the_appends_of_a_flush_that_has_not_ended():
    storage = journaling()
    storage.failing.add(("pwrite", JOURNAL))
    storage.begin(A, b"flushed")
    storage.offload.run_loop()
    storage.failing.clear()
    storage.offload.run_all()
    storage.begin(A, b"awaits its flush")
    storage.offload.run_loop()
    storage.offload.work.clear()  # that flush never ends
    storage.manager.loader.journals.maintain()
    assert storage.append(A, value=b"journaled") == [JOURNAL]
    storage.check_durable()


def test_the_next_frame_follows_the_responses_to_the_last():
    storage = journaling()
    pending_syncs = []
    storage.begin(A).on_done(lambda: storage.offload.call_soon(lambda: pending_syncs.append(len(storage.offload.work))))
    storage.offload.run_loop()
    second = storage.begin(B)
    storage.offload.run_work()
    storage.offload.run_loop()
    assert (pending_syncs, len(storage.offload.work), second.is_durable) == ([0], 1, False)


def test_a_callback_that_raises_strands_neither_other_logs_nor_the_next_frame():
    storage = journaling()
    storage.begin(A).on_done(lambda: 1 / 0)
    tickets = [storage.begin(B)]
    storage.offload.run_loop()
    tickets.append(storage.begin(A))
    with pytest.raises(ZeroDivisionError):
        storage.offload.run_work()
    storage.offload.run_all()
    assert [ticket.is_durable for ticket in tickets] == [True, True]


def test_logs_with_much_in_the_journal_are_flushed_early_and_in_turn(monkeypatch):
    monkeypatch.setattr(writer, "MAX_UNFLUSHED_BYTES", 1500)
    storage = journaling()
    assert storage.append(A, B, value=bytes(1000)) == [JOURNAL]
    assert storage.append(A, B, value=bytes(1000)) == [JOURNAL, segment(A)]
    assert storage.append(A, B) == [JOURNAL, segment(B)]
    assert storage.append(A, B) == [JOURNAL]
    storage.check_durable()


def test_a_failed_early_flush_does_not_prevent_those_of_other_logs(monkeypatch):
    monkeypatch.setattr(writer, "MAX_UNFLUSHED_BYTES", 500)
    storage = journaling()
    storage.failing.add(("sync", segment(A)))
    storage.append(A, value=bytes(1000))
    assert storage.manager.log(A).failure is not None
    assert storage.append(B, value=bytes(1000)) == [JOURNAL, segment(B)]


@pytest.mark.parametrize("value_bytes", [1, 5000])
def test_a_frame_is_replayed_whether_or_not_its_parts_are_joined(value_bytes):
    storage = journaling()
    assert storage.append(A, A, B, value=bytes(value_bytes)) == [JOURNAL]
    storage.check_durable()


@pytest.mark.slow
def test_the_file_is_reused_without_growing():
    storage = journaling()
    segment_syncs = 0
    for number in range(40):
        segment_syncs += storage.append(A, B, value=b"%d" % number).count(segment(A))
        if number % 7 == 0:
            storage.check_durable()
    assert segment_syncs == 4
    assert storage.disk.size(JOURNAL) == JOURNAL_BYTES


def test_commits_do_not_wait_for_a_checkpoint_and_never_overwrite_its_half():
    storage = journaling()
    storage.append(A)
    storage.manager.loader.journals.maintain()
    storage.offload.run_loop()
    storage.offload.work.clear()  # the flush of A never ends
    assert storage.append(A) == [JOURNAL]
    assert [storage.append(B) for _ in range(20)] == [[JOURNAL]] * 7 + [[segment(B)]] * 13
    storage.check_durable()


def test_a_flush_that_began_before_an_entry_does_not_release_it():
    storage = journaling()
    storage.append(A)
    log = storage.manager.log(A)
    earlier = log.begin_flush()
    earlier.run()
    assert storage.append(A) == [JOURNAL]
    storage.manager.loader.journals.maintain()
    storage.offload.run_loop()
    storage.offload.work.clear()  # the checkpoint's own flush never ends
    log.end_flush(earlier, None)
    storage.offload.run_all()
    storage.check_durable()


def test_a_large_append_does_not_queue_behind_a_checkpoint():
    storage = journaling()
    others = [TopicPartition("many", number) for number in range(2 * MAX_CONCURRENT_FLUSHES)]
    for partition in others:
        storage.create(partition)
    storage.append(*others)
    assert storage.append(*others) == [JOURNAL]
    storage.manager.loader.journals.maintain()
    storage.offload.run_loop()
    checkpoint = list(storage.offload.work)
    storage.offload.work.clear()  # its flushes are slow
    assert storage.append(others[-1], value=bytes(MAX_ENTRY_BYTES)) == [segment(others[-1])]
    storage.offload.work.extend(checkpoint)
    storage.offload.run_all()
    assert all(storage.manager.log(partition).first_journaled_offset is None for partition in others)


def test_the_first_append_to_a_new_segment_waits_for_the_roll_to_be_durable():
    storage = journaling()
    storage.append(A)
    storage.manager.log(A).roll()
    assert storage.append(A) == [segment(A), segment(A, 3)]
    assert storage.append(A) == [JOURNAL]
    storage.check_durable()


def test_the_recovery_point_covers_only_synced_segments():
    storage = journaling()
    storage.append(A)
    storage.manager.checkpoint()
    assert storage.manager.directories[0].read_recovery_points()[A] == 2
    storage.advance(60)
    storage.advance(60)
    assert storage.manager.directories[0].read_recovery_points()[A] == 3
    storage.files.history.clear()
    storage.advance(60)
    assert storage.files.history == []


def test_compaction_waits_until_the_entries_of_a_segment_are_released():
    storage = journaling(cleanup_policy=frozenset({"compact"}))
    storage.append(A, value=b"last")
    storage.failing.add(("pwrite", JOURNAL))
    storage.manager.log(A).roll()
    storage.advance(60)
    assert len(storage.contents()[A]) == 3
    storage.failing.clear()
    storage.advance(60)
    storage.advance(60)
    assert storage.contents()[A] == [(2, b"last")]
    storage.check_durable()


@pytest.mark.slow
def test_a_moved_log_leaves_no_entries_behind_and_uses_its_new_journal():
    storage = journaling()
    storage.append(A)
    storage.failing.add(("pwrite", JOURNAL))
    storage.manager.directory_admin.move_to_directory(A, "/more")
    storage.offload.run_all()
    assert storage.manager.log(A).directory == f"/data/{A}"
    storage.failing.clear()
    storage.advance(60)
    storage.clock.advance(1)
    storage.timers.run_due(storage.clock.monotonic())
    while storage.offload.work or storage.offload.callbacks:
        storage.check_durable()
        storage.offload.run_loop()
        if storage.offload.work:
            storage.offload.run_work()
    storage.advance(1)
    storage.append(A)
    assert storage.append(A) == ["/more/ottla-journal"]
    storage.check_durable()


def test_a_log_that_moves_while_it_is_queued_leaves_its_old_journal():
    storage = journaling()
    storage.begin(B)
    storage.offload.run_loop()
    slow_sync = storage.offload.work.pop()
    storage.begin(A, b"before")
    storage.manager.directory_admin.move_to_directory(A, "/more")
    storage.offload.run_all()
    storage.advance(1)
    assert storage.manager.log(A).directory == f"/more/{A}"
    ticket = storage.begin(A, b"after!")
    storage.files.history.clear()
    storage.offload.work.appendleft(slow_sync)
    storage.offload.run_work()
    storage.offload.run_all()
    assert ticket.is_durable and JOURNAL not in storage.files.paths("pwrite")
    storage.check_durable()


def test_entries_of_a_deleted_topic_do_not_reach_its_successor():
    storage = journaling()
    partition = TopicPartition("recreated", 0)
    storage.create(partition, TopicId(b"1" * 16))
    storage.append(partition, value=b"old")
    assert storage.append(partition, value=b"old") == [JOURNAL]
    storage.manager.delete(partition)
    storage.create(partition, TopicId(b"2" * 16))
    storage.append(partition, value=b"new")
    assert storage.contents()[partition] == [(0, b"new")]
    storage.check_durable()


@pytest.mark.parametrize("is_released", [False, True])
def test_a_deletion_that_a_power_cut_undoes_loses_nothing(is_released):
    storage = journaling()
    storage.append(A)
    expected = storage.contents()
    storage.manager.delete(A)
    if is_released:
        storage.manager.loader.journals.maintain()
        storage.offload.run_all()
    storage.check_durable(expected)


def test_an_expired_segment_that_a_power_cut_brings_back_is_intact():
    storage = journaling()
    storage.append(A)
    expected = storage.contents()
    storage.manager.log(A).take_oldest(1)  # its files have not been renamed yet
    storage.advance(60)
    storage.check_durable(expected)


@pytest.mark.parametrize("call", ["pwrite", "sync"])
def test_a_failing_journal_is_reported_and_retried_while_appends_succeed(call):
    storage = journaling()
    storage.append(A, B)
    storage.failing.add((call, JOURNAL))
    assert segment(A) in storage.append(A)
    assert storage.append(B) == [segment(B)]
    storage.advance(60)
    assert problems(storage) == [("journal", False)]
    storage.check_durable()
    storage.failing.clear()
    storage.advance(60)
    assert problems(storage) == []
    assert storage.append(A, B) == [JOURNAL]
    storage.check_durable()


def test_entries_outlive_a_failed_flush_of_their_segment():
    storage = journaling()
    storage.append(A, B)
    storage.disk.sync_fails = segment(A).__eq__
    storage.advance(60)
    assert storage.manager.log(A).failure is not None
    for _ in range(20):
        storage.append(B)
    expected = storage.contents()
    storage.stop()
    storage.check_durable(expected)
    disk = storage.disk.kill()
    disk.remove(f"/data/{A}/flush-failed")  # a failing disk may not have taken this marker either
    Storage(disk).check_durable(expected)


def test_a_failed_creation_leaves_no_file_and_is_retried():
    storage = journaling(failing={("append", f"{JOURNAL}.tmp")})
    assert not [name for name in storage.disk.list("/data") if "journal" in name]
    assert problems(storage) == [("journal", False)]
    storage.failing.clear()
    storage.advance(60)
    storage.append(A)
    assert storage.append(A) == [JOURNAL]


def test_a_journal_that_an_operator_deletes_is_replaced():
    storage = journaling()
    storage.append(A)
    storage.disk.remove(JOURNAL)
    storage.disk.sync_directory("/data")
    for _ in range(3):
        storage.advance(60)
        assert segment(A) in storage.append(A)
    assert storage.append(A) == [JOURNAL]
    storage.check_durable()


@pytest.mark.parametrize(("free_bytes", "size_bytes"), [(500_000, 0), (2 << 20, 64 << 10), (1 << 40, JOURNAL_BYTES)])
def test_the_size_follows_the_free_space(free_bytes, size_bytes):
    storage = journaling(disk_with(free_bytes))
    assert (storage.disk.size(JOURNAL) if storage.disk.exists(JOURNAL) else 0) == size_bytes
    assert problems(storage) == []


@pytest.mark.parametrize("settings", [{"ottla.journal.bytes": "0"}, {"ottla.flush.policy": "os"}])
def test_without_a_journal_an_existing_one_is_still_replayed(settings):
    assert not journaling(settings=settings).disk.exists(JOURNAL)
    storage = journaling()
    storage.append(A)
    for disk in storage.power_cuts():
        assert Storage(disk, settings=settings).contents() == storage.contents()


def test_a_clean_shutdown_completes_pending_appends_and_removes_the_journal():
    storage = journaling()
    storage.append(A)
    ticket = storage.begin(B)
    expected = storage.contents()
    storage.manager.prepare_close()
    storage.manager.when_idle(storage.manager.close)
    storage.offload.run_all()
    assert ticket.is_durable
    assert storage.disk.exists("/data/.kafka_cleanshutdown") and not storage.disk.exists(JOURNAL)
    storage.check_durable(expected)


def test_an_append_that_the_journal_cannot_read_back_is_made_durable_by_a_flush():
    storage = journaling()
    storage.failing.add(("pread", segment(A)))
    ticket = storage.begin(A)
    storage.manager.log(A).journal.drop_copies()
    storage.offload.run_all()
    storage.failing.clear()
    assert ticket.is_durable
    storage.check_durable()
