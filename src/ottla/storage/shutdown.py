"""How a log ends: its indexes are written and it is flushed, on threads as long as there is time, then here.

What cannot be written fails the log, and is checked by the next start. When that is done, and what else is written
then, `manager` decides.
"""

from __future__ import annotations

from ottla.errors import KafkaStorageError
from ottla.storage.flush.flusher import Flushable
from ottla.storage.log.partition_log import PartitionLog


def prepare_close(log: PartitionLog) -> None:
    """Write the indexes and schedule a final flush on a thread."""
    try:
        log.prepare_close()
    except OSError as error:
        log.fail(KafkaStorageError(f"{log.partition} cannot be closed: {error}"))


def flush_now(log: Flushable, synced: set[str]) -> bool:
    """Flush a log on this thread. Returns False if it fails or had failed.

    Directories in `synced` are skipped, and newly synced ones are added.
    """
    if log.failure is None and log.has_unflushed:
        try:
            work = log.begin_flush()
        except OSError as error:
            log.fail_flush(error)
            return False
        try:
            work.run(synced)
        except OSError as error:
            log.end_flush(work, error)
        else:
            log.end_flush(work, None)
    return log.failure is None and not log.has_unflushed


def close_log(log: PartitionLog) -> bool:
    """Close a flushed log. Returns False if it fails or had failed."""
    try:
        log.close()
    except OSError as error:
        log.fail(KafkaStorageError(f"{log.partition} cannot be closed: {error}"))
    return log.failure is None
