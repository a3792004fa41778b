"""What recovery and repair leave in a partition directory when they find corruption. Kafka ignores these files."""

from __future__ import annotations

from contextlib import suppress
from itertools import count
from typing import Final

from ottla.errors import KafkaStorageError
from ottla.storage.fs.files import File, FileSystem

CORRUPT_MARKER: Final = "corrupt"
"""An empty file that makes every startup validate the whole log. Otherwise a reboot would excuse the corruption."""
REMOVED_SUFFIX: Final = ".removed"
REMEDY: Final = "stop the broker, then restore the partition from a backup or run `ottla storage repair`"
_COPY_BYTES: Final = 1 << 20


class CorruptLog(KafkaStorageError):
    """Data that may have been acknowledged is invalid. Unlike an I/O error, this does not go away by itself."""


def mark_corrupt(filesystem: FileSystem, directory: str, problem: str) -> CorruptLog:
    """Create the marker if possible, and return the error that keeps the log offline."""
    with suppress(OSError):
        filesystem.write(f"{directory}/{CORRUPT_MARKER}", b"")
        filesystem.sync_directory(directory)
    return CorruptLog(f"{problem}; the partition is offline and its records are kept: {REMEDY}")


def clear_marker(filesystem: FileSystem, directory: str) -> None:
    """Durably remove the marker of a log that has passed validation. Raises `OSError`."""
    filesystem.remove(f"{directory}/{CORRUPT_MARKER}")
    filesystem.sync_directory(directory)


def save_removed(filesystem: FileSystem, path: str, source: File, position: int, end: int) -> str:
    """Durably copy a range of the segment at `path` to a new file beside it, and return its path. Raises `OSError`."""
    names = (f"{path}.{position}{f'-{attempt}' if attempt else ''}{REMOVED_SUFFIX}" for attempt in count())
    target = next(name for name in names if not filesystem.exists(name))
    copy = filesystem.open(target, create=True)
    try:
        copy_range(source, copy, position, end)
        copy.sync()
        filesystem.sync_directory(path.rpartition("/")[0])
    except OSError:
        filesystem.remove(target)
        raise
    finally:
        copy.close()
    return target


def copy_range(source: File, target: File, position: int, end: int) -> None:
    """Append a byte range of one file to another. Raises `OSError`."""
    for start in range(position, end, _COPY_BYTES):
        target.append(source.pread(min(_COPY_BYTES, end - start), start))
