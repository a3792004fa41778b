"""A flush that cannot open the segment has synced nothing, and must not count as one that has."""

import errno

import pytest

from ottla.errors import KafkaStorageError
from ottla.server.storage.logdir.directory import CLEAN_SHUTDOWN
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TP, make_batch


def with_unflushed_record(error, *, fsync):
    """Return a partition whose segment is closed and fails to open once, and the ticket of its last append."""
    log = SimulatedPartition(fsync=fsync)
    log.append(b"earlier")
    ticket = log.manager.begin_append(TP, make_batch(), 0)
    log.manager.close_files()
    failures = iter([True])
    log.faults.error = error
    log.faults.fails = lambda call, path: call == "open" and path.endswith(".log") and next(failures, False)
    return log, ticket


def test_an_append_fails_if_its_segment_has_vanished_before_the_flush():
    log, ticket = with_unflushed_record(errno.ENOENT, fsync=True)
    log.offload.run_loop()
    assert not ticket.is_durable and isinstance(ticket.error, KafkaStorageError)
    with pytest.raises(KafkaStorageError):
        log.append(b"later")


def test_a_shutdown_whose_last_flush_cannot_begin_is_not_clean():
    log, _ = with_unflushed_record(errno.EMFILE, fsync=False)
    log.stop()
    assert not log.disk.exists(f"/data/{CLEAN_SHUTDOWN}")
