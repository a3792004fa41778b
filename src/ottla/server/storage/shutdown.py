"""The final flush of all logs, their checkpoints and the clean-shutdown files."""

import logging
from collections.abc import Sequence

from ottla.errors import KafkaStorageError
from ottla.server.storage.flush.flusher import Flushable
from ottla.server.storage.formats import LogFormat
from ottla.server.storage.loader import LogLoader
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.logdir.checkpointer import Checkpointer

_log = logging.getLogger(__name__)


def prepare_close(log: PartitionLog) -> None:
    """Write the indexes and schedule a final flush on a thread."""
    try:
        log.prepare_close()
    except OSError as error:
        log.fail(KafkaStorageError(f"{log.partition} cannot be closed: {error}"))


def shut_down(
    loader: LogLoader, formats: Sequence[LogFormat], checkpointer: Checkpointer, broker_epoch: int, is_idle: bool
) -> None:
    """Flush and close all logs, write the checkpoints and then the clean-shutdown files, and release the locks.

    No clean-shutdown file is written after a write error or unless `is_idle`, nor in a directory with a log that could
    not be recovered or given its topic id. The next startup then runs recovery.
    """
    registry = loader.registry
    logs: list[Flushable] = [*loader.opened.values(), *(log for log_format in formats for log in log_format.opened())]
    synced: set[str] = set()  # no files are created during these flushes, so one sync per directory is enough
    results = [_flush_now(log, synced) for log in logs]
    try:
        for log_format in formats:
            log_format.close()
        results += [_close_log(log) for log in loader.opened.values()]
        unclean = loader.journals.close()
        checkpointer.write_now(registry.all_directories)
        if is_idle and all(results):
            locations = registry.by_partition.values()
            unclean |= {one.directory for one in locations if not one.is_clean or not one.is_id_stored}
            for directory in registry.all_directories:
                if directory not in unclean and directory.loss is None:
                    directory.write_clean_shutdown(broker_epoch)
    except OSError as error:  # for example a full disk; acknowledged data is not affected
        _log.error("cannot record a clean shutdown, so the next startup recovers the logs: %s", error)
    finally:
        loader.opened.clear()
        for directory in registry.all_directories:
            directory.release()


def _flush_now(log: Flushable, synced: set[str]) -> bool:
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


def _close_log(log: PartitionLog) -> bool:
    """Close a flushed log. Returns False if it fails or had failed."""
    try:
        log.close()
    except OSError as error:
        log.fail(KafkaStorageError(f"{log.partition} cannot be closed: {error}"))
    return log.failure is None
