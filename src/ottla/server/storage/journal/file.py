"""The blocking operations on a journal file: creation, release of a generation and removal."""

from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from typing import Final

from ottla.common.system.random_ids import random_uuid
from ottla.model import METADATA_PARTITION, TopicId, TopicPartition
from ottla.server.storage.fs.file_names import QUORUM_STATE
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.journal.layout import (
    FILE_NAME,
    HEADER_BYTES,
    Header,
    UnreadableJournal,
    decode_entries,
    decode_key,
    encode_header,
    read_frames,
    read_header,
)
from ottla.server.storage.logdir import quorum_state
from ottla.server.storage.logdir.directory import DELETE_SUFFIX, LocalLogDirectory

MIN_BYTES: Final = 32 * 1024
NO_EPOCH: Final = -1
UNAPPLIED_SUFFIX: Final = ".unapplied"
_FREE_SPACE_DIVISOR: Final = 32
_UNKNOWN_VOLUME_BYTES: Final = 256 * 1024
_FILL_BYTES: Final = 32 * 1024
"""Linux caches a file in units as large as the writes that filled it, and a sync scans each dirty unit."""
_FILL_SYNC_BYTES: Final = 2 * 1024 * 1024
"""Producers' syncs can wait for ours, so each is kept short."""


class JournalFile:
    """An open journal. Every method raises `OSError`."""

    def __init__(self, filesystem: FileSystem, directory: str, size_bytes: int, quorum_epoch: int) -> None:
        """Create the file. It is filled with zeros, so that later writes allocate nothing."""
        self.size_bytes = size_bytes
        self.journal_id = random_uuid()
        self._quorum_epoch = quorum_epoch
        path = f"{directory}/{FILE_NAME}"
        with ExitStack() as undo:
            undo.callback(filesystem.remove, f"{path}.tmp")
            filesystem.remove(f"{path}.tmp")
            with closing(filesystem.open(f"{path}.tmp", create=True)) as file:
                file.append(encode_header(Header(self.journal_id, quorum_epoch, 0)))
                for position in range(HEADER_BYTES, size_bytes, _FILL_BYTES):
                    file.append(bytes(min(_FILL_BYTES, size_bytes - position)))
                    if position >= _FILL_BYTES and position % _FILL_SYNC_BYTES < _FILL_BYTES:
                        file.sync()
                file.sync()
            filesystem.rename(f"{path}.tmp", path)
            undo.callback(filesystem.remove, path)
            filesystem.sync_directory(directory)
            # The kernel reports a write error once per descriptor, so concurrent syncs must not share one.
            self.frames = undo.enter_context(closing(filesystem.open(path)))
            self._header = filesystem.open(path)
            undo.pop_all()

    def release(self, generation: int) -> None:
        """Durably record that the frames up to this generation must not be replayed."""
        self._header.pwrite(encode_header(Header(self.journal_id, self._quorum_epoch, generation + 1)), 0)
        self._header.sync()

    def close(self) -> None:
        with closing(self._header):
            self.frames.close()


def affordable_bytes(filesystem: FileSystem, directory: str, max_bytes: int) -> int:
    """Return the size for a new journal, or 0 if the disk is too full for one."""
    _, free_bytes = filesystem.volume_bytes(directory)
    size_bytes = _UNKNOWN_VOLUME_BYTES if free_bytes < 0 else free_bytes // _FREE_SPACE_DIVISOR
    return 0 if size_bytes < MIN_BYTES else min(size_bytes, max(max_bytes, MIN_BYTES))


def remove_journal(filesystem: FileSystem, directory: str) -> None:
    """Durably remove a journal whose entries are all in synced segments. Raises `OSError`."""
    filesystem.remove(f"{directory}/{FILE_NAME}")
    filesystem.sync_directory(directory)


def unapplied_names(filesystem: FileSystem, directory: str) -> list[str]:
    """Return the names of the journals that a replay has set aside. Raises `OSError`."""
    names = filesystem.list(directory)
    return sorted(name for name in names if name.startswith(FILE_NAME) and name.endswith(UNAPPLIED_SUFFIX))


def read_unapplied_ends(filesystem: FileSystem, directory: str) -> dict[tuple[TopicPartition, TopicId], int]:
    """Return how far each log was acknowledged, according to the journals that were set aside. Raises `OSError`."""
    ends: dict[tuple[TopicPartition, TopicId], int] = {}
    for name in unapplied_names(filesystem, directory):
        with suppress(UnreadableJournal), closing(filesystem.open(f"{directory}/{name}")) as file:
            for frame in read_frames(file, read_header(file)):
                for key, _, _, end_offset, _ in decode_entries(frame.entries):
                    log = decode_key(key)
                    ends[log] = max(end_offset, ends.get(log, 0))
    return ends


def read_quorum_epoch(filesystem: FileSystem, directories: Sequence[LocalLogDirectory]) -> int:
    """Return the metadata log's epoch, or `NO_EPOCH` if it is unknown. Raises `OSError`.

    Kafka and every release of Ottla raise it at startup, before they modify a partition.
    """
    for directory in directories:
        path = f"{directory.partition_path(METADATA_PARTITION)}/{QUORUM_STATE}"
        with suppress(quorum_state.CorruptQuorumState):  # no broker starts on it
            if (state := quorum_state.read_quorum_state(filesystem, path)) is not None:
                return state.leader_epoch
    return NO_EPOCH


def partition_paths(directory: LocalLogDirectory, partition: TopicPartition, topic_id: TopicId) -> list[str]:
    """Return a partition's path before and after its deletion, which a power cut can undo."""
    return [directory.partition_path(partition), directory.discarded_path(partition, topic_id, DELETE_SUFFIX)]


def sync_deleted(filesystem: FileSystem, paths: Iterable[str]) -> None:
    """Sync the files that still exist, and the removal of the others. Raises `OSError`."""
    directories: dict[str, None] = {}
    for path in paths:
        directories[path.rpartition("/")[0]] = None
        with suppress(FileNotFoundError):
            filesystem.sync_file(path)
    for directory in directories:
        with suppress(FileNotFoundError):
            filesystem.sync_directory(directory)
