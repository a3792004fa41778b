"""The files of which a log consists: their names, and the role of each.

A partition directory can hold others, such as `gc.log` or macOS's `._*` files. Whatever deletes, moves or backs up a
log asks here which files belong to it, so a new kind of file needs only a name and a row in `_ROLES`.
"""

import os
import re
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final

from ottla.model import METADATA_TOPIC

OFFSET_DIGITS: Final = 20
"""Digits of an offset in a file name."""

# These follow an offset.
LOG_SUFFIX: Final = ".log"
JAFKA_SUFFIX: Final = ".jafka"
OFFSET_INDEX_SUFFIX: Final = ".index"
TIME_INDEX_SUFFIX: Final = ".timeindex"
TXN_INDEX_SUFFIX: Final = ".txnindex"
SNAPSHOT_SUFFIX: Final = ".snapshot"
METADATA_SNAPSHOT_SUFFIX: Final = ".checkpoint"

# These follow the name of another file.
DELETED_SUFFIX: Final = ".deleted"
CLEANED_SUFFIX: Final = ".cleaned"
SWAP_SUFFIX: Final = ".swap"
TEMPORARY_SUFFIX: Final = ".tmp"
REMOVED_SUFFIX: Final = ".removed"

POSITIONS_NAME: Final = "jafka.positions"
PARTITION_METADATA: Final = "partition.metadata"
LEADER_EPOCHS: Final = "leader-epoch-checkpoint"
QUORUM_STATE: Final = "quorum-state"
RECOVERY_POINT: Final = "recovery-point"
RESUME_POINTS: Final = "resume-points"
INVENTORY: Final = "ottla-inventory"
FLUSH_FAILED_MARKER: Final = "flush-failed"
CORRUPT_MARKER: Final = "corrupt"
"""Makes every startup validate the whole log. Otherwise a reboot would excuse the corruption."""
CUT_MARKER: Final = "cut"
"""An empty file that a repair leaves in the metadata log's directory when it discards records.

The next startup then skips the producer ids and leader epochs that those records may have handed out. Kafka ignores the
file and would use such ids again, so Ottla must start once before the directory is given to Kafka.
"""
MOVED_MARKER: Final = "moved.tmp"
"""Marks a complete, durable future log. Recovery deletes it because of its suffix."""
PROBE_NAME: Final = "probe.tmp"

_MAX_STEM: Final = f"{2**63 - 1:020d}"


class FileRole(Enum):
    GROWING = auto()
    """A segment, or the index of positions in Jafka's format. Appends extend it in place."""
    INDEX = auto()
    """Belongs to the segment with the same base offset. That of the active segment may lag behind it."""
    PRODUCER_SNAPSHOT = auto()
    """The state of the producers below the offset in its name."""
    METADATA_SNAPSHOT = auto()
    """The cluster metadata below the offset in its name."""
    LOG_STATE = auto()
    """A fact about the log that holds for any copy of it, such as its topic id."""
    DISK_STATE = auto()
    """What has reached this disk. It is wrong for a copy that is made while the log is written."""
    SWAP = auto()
    """A finished result of compaction, which recovery puts in the place of the original."""
    TEMPORARY = auto()
    """About to replace another file, or the mark of work in progress."""
    OBSOLETE = auto()
    """Waits for its deletion, or is an unfinished result of compaction."""
    REPAIR = auto()
    """Left by a repair or a truncation. It may be the only copy of lost records, so it outlives the log's files."""


_ROLES: Final = {
    LOG_SUFFIX: FileRole.GROWING,
    JAFKA_SUFFIX: FileRole.GROWING,
    POSITIONS_NAME: FileRole.GROWING,
    OFFSET_INDEX_SUFFIX: FileRole.INDEX,
    TIME_INDEX_SUFFIX: FileRole.INDEX,
    TXN_INDEX_SUFFIX: FileRole.INDEX,
    SNAPSHOT_SUFFIX: FileRole.PRODUCER_SNAPSHOT,
    PARTITION_METADATA: FileRole.LOG_STATE,
    LEADER_EPOCHS: FileRole.LOG_STATE,
    QUORUM_STATE: FileRole.LOG_STATE,
    CORRUPT_MARKER: FileRole.LOG_STATE,
    RECOVERY_POINT: FileRole.DISK_STATE,
    RESUME_POINTS: FileRole.DISK_STATE,
    INVENTORY: FileRole.DISK_STATE,
    FLUSH_FAILED_MARKER: FileRole.DISK_STATE,
    MOVED_MARKER: FileRole.TEMPORARY,
    PROBE_NAME: FileRole.TEMPORARY,
}
"""By the name, or by what follows the offset in it."""
_ENDINGS: Final = {
    SWAP_SUFFIX: FileRole.SWAP,
    TEMPORARY_SUFFIX: FileRole.TEMPORARY,
    DELETED_SUFFIX: FileRole.OBSOLETE,
    CLEANED_SUFFIX: FileRole.OBSOLETE,
}
"""The role that a log's file takes on when its name is extended, as in `00000000000000000000.log.deleted`."""
_METADATA_SNAPSHOT: Final = rf"[0-9]{{{OFFSET_DIGITS}}}-[0-9]{{10}}\{METADATA_SNAPSHOT_SUFFIX}"


def role_of(name: str) -> FileRole | None:
    """Return the role of a file in a partition directory, or None for a file that Ottla and Kafka do not create."""
    if name == CUT_MARKER or name.endswith(REMOVED_SUFFIX):
        return FileRole.REPAIR
    return _role_of_log_file(name)


def is_log_file(name: str) -> bool:
    """True for the files that go when their log is deleted."""
    return _role_of_log_file(name) is not None


def _role_of_log_file(name: str) -> FileRole | None:
    stem, dot, extension = name.rpartition(".")
    suffix = dot + extension
    if len(stem) == OFFSET_DIGITS and stem.isascii() and stem.isdecimal():
        return _ROLES.get(suffix)
    if suffix in _ENDINGS and is_log_file(stem):
        return _ENDINGS[suffix]
    if suffix == METADATA_SNAPSHOT_SUFFIX:
        return FileRole.METADATA_SNAPSHOT if re.fullmatch(_METADATA_SNAPSHOT, name) else None
    return None if name.startswith(".") else _ROLES.get(name)


def file_offsets(names: Iterable[str], suffix: str) -> list[int]:
    """Return the sorted offsets of the files named `<20 digits><suffix>`."""
    length = OFFSET_DIGITS + len(suffix)
    stems = [name[:OFFSET_DIGITS] for name in names if len(name) == length and name.endswith(suffix)]
    return sorted([int(stem) for stem in stems if stem.isascii() and stem.isdecimal() and stem <= _MAX_STEM])


def log_directory_of(log_path: str) -> str:
    """Return the entry of `log.dirs` that contains a log, such as `/data` for `/data/orders-0`."""
    return log_path.rpartition("/")[0]


def directory_mode(path: str) -> int:
    """Return the mode of a new directory. The metadata log's is private, because it holds credentials."""
    return 0o700 if os.path.basename(path) == f"{METADATA_TOPIC}-0" else 0o777
