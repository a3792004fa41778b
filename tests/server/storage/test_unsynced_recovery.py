"""Recovery does not trust what only looks durable."""

from copy import deepcopy
from itertools import count
from pathlib import Path
from random import Random

import pytest

from ottla.testing.faults import PowerCut
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TP, make_manager
from tests.support.batches import writable_batch

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_killed_first", [False, True])
def test_a_power_cut_just_after_a_roll_does_not_expose_an_aborted_transaction(is_killed_first):
    log = SimulatedPartition(segment_bytes=1000)
    log.append(b"kept")
    log.append_transactional(1, b"aborted")
    log.end_transaction(1, commit=False)
    log.advance(120)  # the recovery point reaches the end of the segment
    log.logs.begin_append(TP, writable_batch(bytes(900)), 0)
    assert len(log.files(".log")) == 2
    if is_killed_first:
        log.kill()
        log.start()
        log.advance(120)
    for disk in [log.disk.cut_power(Random(seed)) for seed in range(100)]:
        log.disk = disk
        log.start()
        assert {offset: value for offset, value in log.read_committed().items() if offset < 3} == {0: b"kept"}


def test_records_survive_an_fsync_failure_that_the_killed_broker_could_not_record():
    log = SimulatedPartition()
    log.append(b"first")
    log.advance(120)
    log.logs.begin_append(TP, writable_batch(b"second"), 0)
    log.disk.sync_fails = lambda path: True
    with pytest.raises(OSError):
        log.disk.sync_file(log.locate(1)[0])
    log.kill()
    log.start()
    log.append(b"third")
    log.cut_power()
    log.start()
    assert log.read_committed() == {0: b"first", 1: b"second", 2: b"third"}


def with_aborted_transaction():
    """Return a killed log whose first segment is durable and has an aborted transaction, and that segment's path."""
    log = SimulatedPartition(segment_bytes=1000)
    log.append_transactional(1, b"aborted")
    log.end_transaction(1, commit=False)
    log.append(bytes(900))
    log.advance(120)
    log.kill()
    return log, f"{log.directory}/{0:020}"


def check_power_cuts_in_recovery(log, *, is_killed_first=False):
    """Cut the power at each file operation of the next startup, or kill it there and cut the power after a restart.

    The aborted record must stay hidden.
    """
    killed = log.disk
    for cut_at in count():
        log.disk = interrupted = deepcopy(killed)
        try:
            log.start(cut_at)
            log.read_committed()
        except PowerCut:
            pass
        else:
            return
        if is_killed_first:
            log.disk = interrupted = interrupted.kill()
            log.start()
            log.read_committed()
        for seed in range(50):
            log.disk = interrupted.cut_power(Random(seed))
            log.start()
            assert log.read_committed() == {2: bytes(900)}, (cut_at, seed)


def test_a_segment_whose_deletion_is_undone_has_its_transaction_index():
    log, stem = with_aborted_transaction()
    log.remove_inventory()
    log.disk.rename(f"{stem}.log", f"{stem}.log.deleted")
    check_power_cuts_in_recovery(log)


def test_an_interrupted_rollback_of_a_swap_keeps_the_transaction_index():
    log, stem = with_aborted_transaction()
    log.disk.replace(f"{stem}.txnindex.swap", b"")
    check_power_cuts_in_recovery(log)


@pytest.mark.parametrize("is_corrupt", [False, True], ids=["missing", "corrupt"])
def test_a_kill_while_the_transaction_index_is_rebuilt_does_not_lose_it(is_corrupt):
    log, stem = with_aborted_transaction()
    if is_corrupt:
        log.disk.replace(f"{stem}.txnindex", b"short")
    else:
        log.disk.remove(f"{stem}.txnindex")
        log.disk.remove(f"{stem}.index")
        log.disk.sync_directory(log.directory)
    check_power_cuts_in_recovery(log, is_killed_first=True)


def test_a_corrupt_transaction_index_gives_up_its_space_before_it_is_replaced():
    log, stem = with_aborted_transaction()
    log.disk.replace(f"{stem}.txnindex", b"short")
    log.start()
    assert log.read_committed() == {2: bytes(900)}
    assert [path for path in log.paths("write") if ".txnindex" in path] == [f"{stem}.txnindex", f"{stem}.txnindex.tmp"]


def test_a_clean_shutdown_file_that_a_killed_broker_removed_does_not_return():
    log = SimulatedPartition()
    log.stop()
    log.disk.remove("/data/.kafka_cleanshutdown")
    manager = make_manager(Path("/data"), filesystem=(disk := log.disk.kill()))
    manager.open()
    manager.find_logs()
    manager.begin()
    assert not any(disk.cut_power(Random(seed)).exists("/data/.kafka_cleanshutdown") for seed in range(10))
