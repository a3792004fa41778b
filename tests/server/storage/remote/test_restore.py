"""Opening the downloaded tail of a cluster's log."""

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.remote import CorruptStoredLog, StoredLog, TailSegment, cache_context, restore_log
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.server.storage.harness import A_DAY_MS, TP, ManualOffload
from tests.support.batches import writable_batch

TAIL = bytes(writable_batch(b"first") + writable_batch(b"second", base_offset=1))


def restore(directory, data):
    """Open a tail that should hold two records."""
    (directory / f"{0:020}.log").write_bytes(data)
    context = cache_context(ManualClock(START_WALL_MS), LocalFileSystem(), ManualOffload())
    stored = StoredLog(0, 2, [], None, [TailSegment(0, 2, len(data), START_WALL_MS)])
    log, _ = restore_log(context, TP, str(directory), LogConfig(), stored, producer_expiration_ms=A_DAY_MS)
    return log


def test_a_tail_with_a_corrupt_batch_is_refused_so_that_its_offset_is_not_reused(tmp_path):
    log = restore(tmp_path, TAIL)
    assert log.log_end_offset == 2
    log.close()
    with pytest.raises(CorruptStoredLog, match="invalid batch at offset 1"):
        restore(tmp_path, TAIL.replace(b"second", b"secund"))
