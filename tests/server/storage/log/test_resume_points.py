"""Recovery from a resume point reads little, and gives the same log as reading everything."""

from copy import deepcopy

import pytest

from ottla.model import ProducerIdentity, TxnMarker
from ottla.server.storage.log.producer_state import encode_retained, encode_snapshot
from ottla.server.storage.log.resume_points import INTERVAL_BYTES
from tests.server.storage.journal.harness import A, Storage, flip, segment

POINTS = f"/data/{A}/resume-points"
BATCHES_PER_POINT = 20
VALUE = bytes(INTERVAL_BYTES // BATCHES_PER_POINT)


def fill(storage, sequences):
    """Append large idempotent batches with unordered timestamps, and transactions that span resume points."""
    for sequence in sequences:
        storage.begin(A, VALUE, producer=(1, 0, sequence), timestamp_ms=sequence * 37 % 50 + 1)
        if sequence % 9 == 1:
            storage.begin(A, producer=(100 + sequence, 0, 0), is_transactional=True, timestamp_ms=1)
        elif sequence % 9 == 8:
            storage.manager.append_marker(A, TxnMarker(ProducerIdentity(93 + sequence, 0), False, 0, 0), 0)
        storage.offload.run_all()


@pytest.fixture
def storage():
    storage = Storage(settings={"ottla.journal.bytes": "0"})
    storage.create(A, segment_ms=2**60)
    fill(storage, range(3 * BATCHES_PER_POINT + 1))
    return storage


def state(storage):
    log = storage.manager.log(A)
    active, producers = log.active, log.producers
    indexes = [index.encode_from(0) for index in (active.offset_index, active.time_index, active.txn_index)]
    retained = encode_snapshot(producers), encode_retained(producers)
    return log.offsets(), log.epochs.entries, active.prefix(), active.rolling_timestamp_ms, indexes, retained


def reads_of_recovery(disk):
    """Check the result of a recovery, and return how often it read from a segment."""
    without = deepcopy(disk)
    without.remove(POINTS)
    resumed = Storage(disk)
    reads = sum(path.endswith(".log") for path in resumed.files.paths("pread"))
    assert state(resumed) == state(Storage(without))
    return reads


def test_only_batches_after_the_last_point_are_read(storage):
    assert reads_of_recovery(storage.killed()) < 10


def test_retries_of_batches_before_the_point_are_duplicates(storage):
    restarted = Storage(storage.killed())
    assert restarted.begin(A, VALUE, producer=(1, 0, 3 * BATCHES_PER_POINT - 4)).is_duplicate


@pytest.mark.slow
def test_a_point_covers_nothing_that_a_power_cut_can_lose(storage):
    storage.begin(A, bytes(INTERVAL_BYTES))
    storage.offload.run_loop()
    storage.disk.sync_file(POINTS)
    storage.disk.sync_directory(f"/data/{A}")
    for disk in storage.power_cuts():
        reads_of_recovery(disk)


def test_points_continue_after_a_clean_restart(storage):
    storage.stop()
    restarted = Storage(storage.killed())
    assert reads_of_recovery(restarted.killed()) < 10
    restarted.create(A, segment_ms=2**60)
    fill(restarted, range(3 * BATCHES_PER_POINT + 1, 4 * BATCHES_PER_POINT + 2))
    resumed = Storage(restarted.killed())
    assert resumed.files.paths("pread").count(segment(A)) < 10
    assert resumed.contents() == restarted.contents()


def test_a_rolled_segment_is_skipped_before_the_checkpoint_says_so(storage):
    storage.manager.log(A).roll()
    storage.append(A)
    assert reads_of_recovery(storage.killed()) < 10


@pytest.mark.parametrize(("position", "unread_points"), [(-1, 1), (50, 3), (9, 3)], ids=["last", "first", "version"])
def test_invalid_points_are_ignored_and_replaced(storage, position, unread_points):
    disk = storage.killed()
    flip(disk, POINTS, position)
    assert reads_of_recovery(disk) // (2 * BATCHES_PER_POINT) == unread_points
    assert reads_of_recovery(disk.kill()) < 10


def test_points_of_a_segment_that_was_rewritten_are_ignored(storage):
    other = Storage()
    other.create(A)
    other.append(*[A] * 4 * BATCHES_PER_POINT, value=VALUE)
    other.disk.write(POINTS, storage.disk.read(POINTS))
    assert reads_of_recovery(other.killed()) > 4 * BATCHES_PER_POINT


def test_a_failed_write_costs_only_that_point(storage):
    storage.failing.add(("append", POINTS))
    fill(storage, range(3 * BATCHES_PER_POINT + 1, 4 * BATCHES_PER_POINT))
    storage.failing.clear()
    fill(storage, range(4 * BATCHES_PER_POINT, 5 * BATCHES_PER_POINT))
    assert reads_of_recovery(storage.killed()) < 10
