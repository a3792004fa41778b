"""Replay of interrupted, corrupt and stale journals."""

import errno
from contextlib import suppress
from copy import deepcopy
from random import Random

import pytest

from ottla.server.storage.journal.replay import replay_journal
from ottla.server.storage.log.corruption import CorruptLog
from ottla.server.storage.logdir.directory import DirectoryError, LocalLogDirectory
from ottla.testing.faults import PowerCut
from tests.server.storage.journal.harness import (
    JOURNAL,
    A,
    B,
    Storage,
    elect,
    flip,
    journaling,
    lose_last_records,
    segment,
    set_aside,
)


@pytest.fixture
def crashed():
    return lose_last_records()


@pytest.mark.slow
def test_a_power_cut_at_any_step_of_the_replay_loses_nothing(crashed):
    disk, expected = crashed
    for cut_at in range(Storage(deepcopy(disk)).faults.calls + 1):
        interrupted = deepcopy(disk)
        with suppress(PowerCut):
            Storage(interrupted, cut_at=cut_at)
        for seed in range(3):
            assert Storage(interrupted.cut_power(Random(seed))).contents() == expected


@pytest.mark.parametrize("call", ["pwrite", "sync_file"])
def test_a_failed_replay_keeps_the_journal(crashed, call):
    disk, expected = crashed
    with pytest.raises(DirectoryError, match="ottla-journal cannot be replayed"):
        Storage(disk, failing={(call, segment(A))})
    Storage(disk.kill()).check_durable(expected)


def test_a_full_disk_does_not_prevent_a_replay_that_restores_nothing():
    storage = journaling()
    storage.append(A)
    restarted = Storage(storage.killed(), failing={("pwrite", segment(A))}, error=errno.ENOSPC)
    assert restarted.contents() == storage.contents()


def test_replay_repairs_a_corrupt_batch():
    storage = journaling()
    storage.append(A)
    disk = storage.killed()
    flip(disk, segment(A), -3)
    assert Storage(disk).contents() == storage.contents()


@pytest.mark.parametrize("trace", ["election", "clean shutdown"])
def test_a_journal_is_set_aside_after_another_broker_has_run(crashed, trace, caplog):
    disk, expected = crashed
    if trace == "election":
        elect(disk, 2)
    else:
        disk.write("/data/.kafka_cleanshutdown", b"")
    assert Storage(disk).contents()[A] == expected[A][:-1]
    assert set_aside(disk)[0] in caplog.text and not disk.exists(JOURNAL)


def test_a_stale_journal_whose_records_are_in_the_segments_is_removed():
    storage = journaling()
    storage.append(A)
    disk = storage.killed()
    elect(disk, 2)
    assert Storage(disk).contents() == storage.contents()
    assert not set_aside(disk) and not disk.exists(JOURNAL)


@pytest.mark.parametrize("is_rolled", [False, True])
def test_valid_batches_are_not_overwritten_even_without_a_sign_of_another_broker(crashed, is_rolled):
    disk, _ = crashed
    disk.rename(JOURNAL, "/data/hidden")
    other = Storage(disk, settings={"ottla.journal.bytes": "0"})
    if is_rolled:
        other.manager.log(A).roll()
    other.append(A, value=b"other")
    disk.rename("/data/hidden", JOURNAL)
    disk = other.killed()
    assert Storage(disk).contents()[A] == other.contents()[A]
    assert set_aside(disk)


def test_a_corrupt_frame_is_reported_and_later_ones_are_replayed(crashed, caplog):
    disk, expected = crashed
    flip(disk, JOURNAL, 8192 + 100)
    assert Storage(disk).contents() == {**expected, A: expected[A][:-1]}
    assert "its bytes 8192 to 12288 are corrupt" in caplog.text and set_aside(disk)


@pytest.mark.parametrize("position", [13, 20, 4096 + 20])
def test_one_copy_of_the_header_is_enough(crashed, position):
    disk, expected = crashed
    flip(disk, JOURNAL, position)
    assert Storage(disk).contents() == expected


@pytest.mark.parametrize(("position", "message"), [(20, "its header is corrupt"), (13, "it has version 254")])
def test_an_unreadable_journal_stops_the_startup(crashed, position, message):
    disk, _ = crashed
    flip(disk, JOURNAL, position)
    flip(disk, JOURNAL, 4096 + position)
    with pytest.raises(DirectoryError, match=message):
        Storage(disk)
    assert disk.exists(JOURNAL)


def test_corruption_before_a_journaled_record_is_not_taken_for_a_torn_tail(crashed):
    disk, _ = crashed
    flip(disk, segment(A), -3)
    with pytest.raises(CorruptLog):
        Storage(disk).manager.log(A)


def test_the_epoch_of_a_restored_metadata_log_does_not_make_the_journal_stale(crashed):
    disk, expected = crashed
    elect(disk, 0)
    assert Storage(disk).contents() == expected
    assert not set_aside(disk)


def test_entries_follow_a_partition_that_an_operator_has_moved(crashed):
    disk, expected = crashed
    disk.rename(f"/data/{A}", f"/more/{A}")
    assert Storage(disk).contents() == expected


def test_a_volume_sync_does_not_count_for_a_linked_partition(crashed, monkeypatch):
    disk, expected = crashed

    def sync_volume(_, path):
        for partition in (A, B):
            if disk.volume_id(segment(partition)) == disk.volume_id(path):
                disk.sync_file(segment(partition))
        return True

    monkeypatch.setattr("ottla.server.storage.journal.replay._MANY_SEGMENTS", 1)
    monkeypatch.setattr(type(disk), "volume_id", lambda _, path: int(f"/{A}" in path))
    monkeypatch.setattr(type(disk), "sync_volume", sync_volume)
    directory = LocalLogDirectory(disk, "/data")
    replay_journal(disk, directory, [directory])
    for seed in range(6):
        assert Storage(disk.cut_power(Random(seed))).contents() == expected
