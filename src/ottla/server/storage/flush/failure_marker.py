"""The marker file of a failed fsync, and the repair at the next startup.

Linux reports a failed write once and then treats the pages as clean: they stay readable until evicted and the next
fsync succeeds, but they never reach the disk. Later records could be acknowledged after a hole at which recovery
truncates.

So the log fails and gets a marker. Before it is opened again, the affected segments are copied to new files, synced and
renamed; if that fails, it stays closed. The marker needs no sync: if it is lost, so are the pages. Kafka ignores the
file.
"""

import logging
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Final

from ottla.common.health.health import Problem, ProblemKind
from ottla.common.health.retries import Retries
from ottla.model import TopicPartition
from ottla.server.storage.fs.file_names import FLUSH_FAILED_MARKER, LEADER_EPOCHS, PARTITION_METADATA
from ottla.server.storage.fs.files import File, FileSystem, is_out_of_space

_DISPENSABLE_FILE: Final = LEADER_EPOCHS
_RETRY_SECONDS: Final = 10.0
_COPY_BYTES: Final = 1 << 20

_log = logging.getLogger(__name__)


def mark_failed_flush(filesystem: FileSystem, directory: str, flushed_offset: int) -> bool:
    """Record that data from `flushed_offset` on may not be on disk, whatever later syncs say. Returns success."""
    mark = f"{directory}/{FLUSH_FAILED_MARKER}"
    try:
        filesystem.write(mark, b"%d\n" % flushed_offset)
    except OSError as error:
        # A rename needs neither space nor a descriptor. A marker without an offset covers the whole log.
        with suppress(OSError):
            filesystem.rename(f"{directory}/{_DISPENSABLE_FILE}", mark)
        with suppress(OSError):
            if filesystem.exists(mark):
                return True
        _log.error("%s: cannot record the failed flush; reboot before restarting the broker: %s", directory, error)
        return False
    return True


def keep_marking(
    filesystem: FileSystem, retries: Retries, partition: TopicPartition, directory: str, flushed_offset: int
) -> None:
    """Repeat `mark_failed_flush` until it succeeds or the partition is deleted."""
    if mark_failed_flush(filesystem, directory, flushed_offset):
        retries.health.resolve(ProblemKind.FSYNC_MARKER, partition)
    else:
        problem = Problem(ProblemKind.FSYNC_MARKER, partition, f"{partition}: its failed fsync is not recorded yet")
        retry = partial(keep_marking, filesystem, retries, partition, directory, flushed_offset)
        retries.report(problem, _log, retry, _RETRY_SECONDS)


def rewrite_unflushed(filesystem: FileSystem, directory: str, log_paths: Sequence[tuple[int, str]]) -> None:
    """Rewrite the segments affected by a failed flush and remove the marker.

    `log_paths` holds base offsets and paths in order. Raises `OSError`, in which case the marker stays.
    """
    mark = f"{directory}/{FLUSH_FAILED_MARKER}"
    text = filesystem.read(mark).decode("ascii", "replace").strip()
    flushed_offset = int(text) if text.isdecimal() else 0
    ends = [base_offset for base_offset, _ in log_paths[1:]]
    last = flushed_offset + 1
    affected = [path for (_, path), end in zip(log_paths, [*ends, last], strict=False) if end > flushed_offset]
    for path in () if filesystem.is_temporary() else affected:  # a read-only broker or a tool would copy into memory
        _copy(filesystem, path)
    with suppress(FileNotFoundError):  # synced by a log's first flush
        _copy(filesystem, f"{directory}/{PARTITION_METADATA}")
    filesystem.sync_directory(directory)
    filesystem.remove(mark)
    what = f"{len(affected)} segments from offset {flushed_offset} on"
    _log.warning("%s: rewrote %s after a failed flush", directory, what)


def write_again(file: File, start: int, end: int, *, must_succeed: bool = False) -> None:
    """Write a range that reads correctly: after a failed sync, the page cache has it although the disk does not."""
    try:
        for position in range(start, end, _COPY_BYTES):
            file.pwrite(file.pread(min(_COPY_BYTES, end - position), position), position)
    except OSError as error:
        if must_succeed or not is_out_of_space(error):  # a full copy-on-write file system must not prevent startup
            raise


def write_file_again(filesystem: FileSystem, path: str, *, must_succeed: bool = False) -> None:
    """Call `write_again` for a whole file, if it exists."""
    with suppress(FileNotFoundError), closing(filesystem.open(path)) as file:
        write_again(file, 0, file.size(), must_succeed=must_succeed)


def _copy(filesystem: FileSystem, path: str) -> None:
    """Replace a file with a synced copy."""
    filesystem.remove(path + ".tmp")
    with closing(filesystem.open(path)) as source, closing(filesystem.open(path + ".tmp", create=True)) as copy:
        _copy_bytes(source, copy)
        copy.sync()
    filesystem.rename(path + ".tmp", path)


def _copy_bytes(source: File, copy: File) -> None:
    position = 0
    while data := source.pread(_COPY_BYTES, position):
        copy.append(data)
        position += len(data)
