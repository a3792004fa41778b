"""Entries that cannot be replayed at once: they are kept, and applied later."""

import errno
from contextlib import suppress
from copy import deepcopy
from random import Random

import pytest

from ottla.server.storage.journal.file import partition_paths
from ottla.server.storage.journal.replay import replay_journal
from ottla.server.storage.logdir.checkpoint_files import read_topic_id
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.testing.faults import PowerCut
from tests.server.storage.harness import trim
from tests.server.storage.journal.harness import JOURNAL, A, Storage, elect, flip, lose_last_records, segment, set_aside
from tests.support.batches import writable_batch


def exists(_):
    return True


def is_deleted(_):
    return False


@pytest.fixture
def unmounted():
    disk, expected = lose_last_records()
    disk.rename(f"/data/{A}", "/volume")
    disk.make_directory(f"/data/{A}")
    return disk, expected


def mount(disk):
    disk.rename(f"/data/{A}", "/covered")
    disk.rename("/volume", f"/data/{A}")


def problems(storage):
    return [problem.kind for problem in storage.manager.health.problems()]


def apply(disk):
    directory = LocalLogDirectory(disk, "/data")
    return replay_journal(disk, directory, [directory], exists, *set_aside(disk))


@pytest.mark.parametrize("has_topic", [exists, None])
def test_the_entries_of_a_missing_partition_wait_for_it(unmounted, has_topic):
    disk, expected = unmounted
    for epoch in (2, 3):
        storage = Storage(disk, has_topic=has_topic)
        assert problems(storage) == ["data-loss"] and storage.contents() == expected | {A: []}
        elect(disk, epoch)
        storage.stop()
    mount(disk)
    storage = Storage(disk, has_topic=has_topic)
    assert not problems(storage)
    storage.check_durable(expected)


def test_a_returning_partition_is_recovered_although_the_last_shutdown_was_clean(unmounted):
    disk, expected = unmounted
    Storage(disk).stop()
    mount(disk)
    disk.open(segment(A)).append(bytes(500))
    storage = Storage(disk)
    storage.append(A)
    assert storage.contents()[A] == [*expected[A], (3, b"value")]


@pytest.mark.slow
@pytest.mark.parametrize("is_back", [False, True])
def test_a_power_cut_at_any_step_keeps_the_waiting_entries(unmounted, is_back):
    disk, expected = unmounted
    if is_back:
        Storage(disk).stop()
        mount(disk)
    for cut_at in range(Storage(deepcopy(disk)).faults.calls + 1):
        interrupted = deepcopy(disk)
        with suppress(PowerCut):
            Storage(interrupted, cut_at=cut_at)
        interrupted = interrupted.cut_power(Random(cut_at))
        if not is_back:
            mount(interrupted)
        assert Storage(interrupted).contents() == expected


def test_entries_do_not_extend_the_log_that_has_restarted_empty(unmounted):
    disk, expected = unmounted
    storage = Storage(disk)
    storage.create(A)
    for value in (b"FIRST", b"SECOND"):  # as long as the missing log
        storage.manager.begin_append(A, writable_batch(value, key=b"key"), 1)
    storage.stop()
    assert disk.size(segment(A)) == disk.size(f"/volume/{0:020}.log")
    storage = Storage(disk)
    assert len(storage.contents()[A]) == 2
    storage.stop()
    mount(disk)
    assert Storage(disk).contents() == expected


def test_the_entries_of_a_missing_segment_wait_for_it():
    disk, expected = lose_last_records()
    disk.rename(segment(A), "/segment")
    Storage(disk, has_topic=exists).stop()
    disk.rename("/segment", segment(A))
    assert Storage(disk, has_topic=exists).contents() == expected


def test_the_entries_of_a_deleted_topic_are_dropped(unmounted):
    disk, _ = unmounted
    assert not problems(Storage(disk, has_topic=is_deleted))
    assert not set_aside(disk) and not disk.exists(JOURNAL)


@pytest.mark.parametrize(("has_topic", "expected"), [(is_deleted, []), (exists, ["data-loss"])])
def test_entries_that_do_not_continue_a_discarded_log_are_lost_only_if_its_topic_exists(has_topic, expected):
    """A power cut can bring back the half-removed copy that a move has left, under the name of the deleted log."""
    disk, _ = lose_last_records()
    disk.replace(segment(A), b"")
    topic_id = read_topic_id(disk, f"/data/{A}")
    _, discarded = partition_paths(LocalLogDirectory(disk, "/data"), A, topic_id)
    disk.rename(f"/data/{A}", discarded)
    assert problems(Storage(disk, has_topic=has_topic)) == expected


def test_waiting_entries_outlast_a_restore_of_metadata_without_their_topic(unmounted):
    disk, expected = unmounted
    Storage(disk, has_topic=exists).stop()
    elect(disk, 0)
    Storage(disk, has_topic=is_deleted).stop()
    mount(disk)
    Storage(disk, has_topic=exists).check_durable(expected)


@pytest.mark.parametrize("obstacle", ["older metadata", "cut metadata", "full disk"])
def test_the_whole_journal_is_kept_if_its_entries_cannot_wait(unmounted, obstacle):
    disk, expected = unmounted
    journal, options = disk.read(JOURNAL), {"has_topic": is_deleted}
    if obstacle == "older metadata":
        elect(disk, 0)
    elif obstacle == "cut metadata":
        disk.write("/data/__cluster_metadata-0/cut", b"")
    else:
        kept = f"{JOURNAL}.{journal[14:30].hex()}.unapplied"
        options = {"failing": {(call, kept + end) for call in ("write", "replace") for end in ("", ".tmp")}}
    Storage(disk, error=errno.ENOSPC, **options).stop()
    assert [disk.read(f"/data/{name}") for name in set_aside(disk)] == [journal]
    mount(disk)
    assert apply(disk).problem is None
    Storage(disk).check_durable(expected)


def test_a_stale_journal_is_applied_only_on_request():
    disk, expected = lose_last_records()
    elect(disk, 2)
    Storage(disk).stop()
    storage = Storage(disk)
    assert storage.contents()[A] == expected[A][:-1]
    storage.stop()
    assert apply(disk).restored_bytes
    Storage(disk).check_durable(expected)


def test_offsets_that_were_reused_are_not_overwritten_on_request():
    disk, expected = lose_last_records()
    elect(disk, 2)
    storage = Storage(disk)
    storage.append(A, value=b"other")
    storage.stop()
    assert f"{segment(A)} does not continue" in apply(disk).problem and set_aside(disk)
    assert Storage(disk).contents() == expected | {A: [*expected[A][:-1], (2, b"other")]}


def test_corrupt_waiting_entries_are_kept(unmounted):
    disk, _ = unmounted
    Storage(disk).stop()
    flip(disk, f"/data/{set_aside(disk)[0]}", 8192 + 100)
    assert problems(Storage(disk)) == ["data-loss"] and set_aside(disk)


def test_entries_outlast_a_log_that_has_restarted_empty_and_deleted_their_segment(unmounted):
    """The new log has passed the entries' offsets, but it has deleted only its own records."""
    disk, _ = unmounted
    storage = Storage(disk)
    storage.create(A)
    for _ in range(4):
        storage.append(A, value=b"other")
    storage.manager.log(A).roll()
    trim(storage.manager, 4, A)
    for _ in range(3):
        storage.advance(300)
    storage.stop()
    assert not disk.exists(segment(A))
    assert problems(Storage(disk)) == ["data-loss"] and set_aside(disk)


def test_entries_do_not_extend_a_log_of_the_same_size_that_has_their_offsets(unmounted):
    disk, expected = unmounted
    size_bytes = disk.size(f"/volume/{0:020}.log")
    batches = (writable_batch(b"a", b"b", b"c" * length) for length in range(size_bytes))
    storage = Storage(disk)
    storage.create(A)
    storage.manager.begin_append(A, next(one for one in batches if len(one) == size_bytes), 0)
    storage.stop()
    Storage(disk).stop()
    assert disk.size(segment(A)) == size_bytes
    mount(disk)
    assert Storage(disk).contents() == expected


def test_a_file_that_was_set_aside_and_is_unreadable_is_kept_and_does_not_stop_the_startup(unmounted, caplog):
    disk, _ = unmounted
    Storage(disk).stop()
    (name,) = set_aside(disk)
    for header in (0, 4096):
        flip(disk, f"/data/{name}", header + 20)
    Storage(disk)
    assert set_aside(disk) == [name] and f"{name} may hold acknowledged records" in caplog.text
