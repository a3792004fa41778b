"""What recovery and repair leave in a partition directory when they find corruption. Kafka ignores these files."""

import re
from contextlib import suppress
from itertools import count
from typing import Final

from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_names import CORRUPT_MARKER, REMOVED_SUFFIX
from ottla.server.storage.fs.files import File, FileSystem

REMEDY: Final = (
    "stop the broker and run `ottla storage repair`, first with --from-backup if you have a backup; "
    "see docs/operations/repair.md"
)
_COPY_BYTES: Final = 1 << 20


class CorruptLog(KafkaStorageError):
    """Data that may have been acknowledged is invalid. Unlike an I/O error, this does not go away by itself."""


def mark_corrupt(filesystem: FileSystem, directory: str, problem: str, durable_offset: int = 0) -> CorruptLog:
    """Create the marker if possible, and return the error that keeps the log offline."""
    with suppress(OSError):
        write_marker(filesystem, directory, durable_offset)
    return CorruptLog(f"{problem}; the partition is offline and its records are kept: {REMEDY}")


def write_marker(filesystem: FileSystem, directory: str, durable_offset: int) -> None:
    """Durably create the marker. It keeps the durable offset, which the journal tells only once. Raises `OSError`."""
    path = f"{directory}/{CORRUPT_MARKER}"
    filesystem.open(path, create=True).close()  # an empty one also fits on a full disk
    filesystem.sync_directory(directory)
    filesystem.replace(path, b"version=1\ndurable.offset=%d\n" % durable_offset)


def read_marked_offset(filesystem: FileSystem, directory: str) -> int:
    """Return the marker's durable offset, or 0 if there is none. Raises `OSError`."""
    with suppress(FileNotFoundError):
        data = filesystem.read(f"{directory}/{CORRUPT_MARKER}")
        if match := re.fullmatch(rb"version=1\ndurable\.offset=(\d{1,18})\n", data):
            return int(match[1])
    return 0


def clear_marker(filesystem: FileSystem, directory: str) -> None:
    """Durably remove the marker of a log that has passed validation. Raises `OSError`."""
    filesystem.remove(f"{directory}/{CORRUPT_MARKER}")
    filesystem.sync_directory(directory)


def removed_path(filesystem: FileSystem, stem: str) -> str:
    """Return an unused path for saved bytes."""
    names = (f"{stem}{f'-{attempt}' if attempt else ''}{REMOVED_SUFFIX}" for attempt in count())
    return next(name for name in names if not filesystem.exists(name))


def save_removed(filesystem: FileSystem, path: str, source: File, position: int, end: int) -> str:
    """Durably copy a range of the segment at `path` to a new file beside it, and return its path. Raises `OSError`."""
    target = removed_path(filesystem, f"{path}.{position}")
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
