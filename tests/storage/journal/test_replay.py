"""Replay of interrupted, corrupt and stale journals."""

import errno
from contextlib import suppress
from copy import deepcopy
from random import Random

import pytest

from ottla.storage.log.corruption import CorruptLog
from ottla.storage.logdir.directory import DirectoryError
from ottla.storage.logdir.quorum_state import QuorumState, write_quorum_state
from ottla.testing.faults import PowerCut
from tests.storage.journal.harness import JOURNAL, A, B, Storage, flip, journaling, segment, set_aside


def elect(disk, epoch):
    disk.make_directory("/data/__cluster_metadata-0")
    write_quorum_state(disk, "/data/__cluster_metadata-0/quorum-state", QuorumState(1, epoch))


@pytest.fixture
def crashed():
    """A disk on which only the journal has the last record of A and then of B, and the acknowledged contents."""
    disk = Storage().killed()
    elect(disk, 1)
    storage = journaling(disk)
    synced = {partition: disk.read(segment(partition)) for partition in (A, B)}
    storage.append(A)
    storage.append(B)
    disk = storage.disk.cut_power(Random(0))
    for partition, data in synced.items():
        disk.replace(segment(partition), data)
    return disk, storage.contents()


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
