"""Recovery does not trust what only looks durable."""

from random import Random

import pytest

from tests.storage.disks import SimulatedPartition
from tests.storage.harness import TP
from tests.support.batches import writable_batch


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
