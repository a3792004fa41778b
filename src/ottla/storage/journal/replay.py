"""Restores the bytes that a power cut took from segments, before their logs are recovered.

Replay is idempotent, and the journal is removed only after the segments are synced, so it can be interrupted anywhere.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.model import TopicPartition
from ottla.storage.flush.failure_marker import mark_failed_flush, write_again
from ottla.storage.fs.files import FileSystem
from ottla.storage.journal.file import NO_EPOCH, partition_paths, read_quorum_epoch, remove_journal, sync_deleted
from ottla.storage.journal.layout import (
    FILE_NAME,
    Frame,
    UnreadableJournal,
    decode_entries,
    decode_key,
    half_of,
    read_frames,
    read_header,
)
from ottla.storage.log.segment import DELETED_SUFFIX, LOG_SUFFIX, format_offset
from ottla.storage.logdir.checkpoint_files import read_topic_id
from ottla.storage.logdir.directory import CLEAN_SHUTDOWN, DirectoryError, LogDirectory
from ottla.storage.partitions.future_log import segment_bases, valid_prefix
from ottla.system import SyncNotStarted

_log = logging.getLogger(__name__)

UNAPPLIED_SUFFIX: Final = ".unapplied"
_MAX_LISTED: Final = 5
_MANY_SEGMENTS: Final = 256
"""Above this, one sync of the volume is faster than one per file."""


@dataclass
class Replayed:
    """The outcome of a replay. With a `problem`, acknowledged records may be missing and the journal was set aside."""

    end_offsets: dict[TopicPartition, int] = field(default_factory=dict)
    restored_bytes: int = 0
    problem: str | None = None


@dataclass
class _Extent:
    """Consecutive entries of one segment."""

    position: int
    data: bytearray
    end_offset: int


class _Target(NamedTuple):
    """An existing segment and its entries."""

    partition: TopicPartition
    directory: str
    base_offset: int
    extents: list[_Extent]

    @property
    def path(self) -> str:
        return f"{self.directory}/{format_offset(self.base_offset)}{LOG_SUFFIX}"


def replay_journal(filesystem: FileSystem, directory: LogDirectory, directories: Sequence[LogDirectory]) -> Replayed:
    """Apply and remove a locked directory's journal, if it has one. `directories` are searched for the metadata log.

    Raises `DirectoryError`, in which case the journal stays.
    """
    path = f"{directory.path}/{FILE_NAME}"
    try:
        if not filesystem.exists(path):
            return Replayed()
        return _Replay(filesystem, directory).run(path, read_quorum_epoch(filesystem, directories))
    except (UnreadableJournal, OSError) as error:
        raise DirectoryError(
            f"{path} cannot be replayed: {error}. After a power cut it has the only copy of the latest records; "
            "move it away only if there was none, or to accept their loss"
        ) from error


class _Replay:
    def __init__(self, filesystem: FileSystem, directory: LogDirectory) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._result = Replayed()
        self._problems: list[str] = []
        self._deleted_paths: list[str] = []

    def run(self, path: str, quorum_epoch: int) -> Replayed:
        filesystem, result = self._filesystem, self._result
        with closing(filesystem.open(path)) as file:
            header = read_header(file)
            frames = read_frames(file, header)
            self._problems += _find_gaps(frames, file.size())
        targets = list(self._find_targets(frames))
        is_clean = filesystem.exists(f"{self._directory.path}/{CLEAN_SHUTDOWN}")
        if quorum_epoch in (header.quorum_epoch, NO_EPOCH) and not is_clean:
            for target in targets:
                self._restore(target)
        elif not all(map(self._is_intact, targets)):
            self._problems.append("another broker has used the directory since, and its segments differ")
        self._sync(targets)
        if result.restored_bytes:
            _log.warning("%s: replayed %d bytes that segments lack", path, result.restored_bytes)
        if self._problems:
            kept = f"{path}.{header.journal_id.hex()}{UNAPPLIED_SUFFIX}"
            filesystem.rename(path, kept)
            causes = "; ".join(self._problems[:_MAX_LISTED])
            result.problem = (
                f"cannot be fully replayed, so records may be missing ({causes}); recovery keeps it as {kept}"
            )
        remove_journal(filesystem, self._directory.path)
        return result

    def _find_targets(self, frames: Sequence[Frame]) -> Iterator[_Target]:
        """Yield the segments that still exist. A missing one was deleted: its name was durable before any entry."""
        for (key, base_offset), extents in _merge_entries(frames).items():
            partition, topic_id = decode_key(key)
            for directory in partition_paths(self._directory, partition, topic_id):
                target = _Target(partition, directory, base_offset, extents)
                if self._filesystem.exists(target.path) and read_topic_id(self._filesystem, directory) == topic_id:
                    yield target
                    break
                self._deleted_paths.append(target.path + DELETED_SUFFIX)

    def _is_intact(self, target: _Target) -> bool:
        with closing(self._filesystem.open(target.path)) as file:
            return all(file.pread(len(extent.data), extent.position) == extent.data for extent in target.extents)

    def _restore(self, target: _Target) -> None:
        with closing(self._filesystem.open(target.path)) as file:
            for extent in target.extents:
                found = file.pread(len(extent.data), extent.position)
                if found == extent.data:
                    write_again(file, extent.position, extent.position + len(found))
                elif extent.position > file.size() or self._has_other_records(target, extent, found):
                    self._problems.append(f"{target.path} does not continue at byte {extent.position}")
                    return
                else:
                    file.pwrite(bytes(extent.data), extent.position)
                    self._result.restored_bytes += len(extent.data)
                if target.directory == self._directory.partition_path(target.partition):
                    self._result.end_offsets[target.partition] = extent.end_offset

    def _has_other_records(self, target: _Target, extent: _Extent, found: bytes) -> bool:
        """True if valid batches have taken the extent's place, as in a copy that was made while the broker ran."""
        bases = segment_bases(self._filesystem, target.directory)
        if any(target.base_offset < base_offset < extent.end_offset for base_offset in bases):
            return True
        if not int.from_bytes(found, "little") & ~int.from_bytes(extent.data, "little"):
            return False  # only zeroed or cut short, so there is no need to read the whole segment
        valid_bytes = valid_prefix(self._filesystem, target.directory, target.base_offset).size_bytes
        return not extent.data.startswith(found[: max(valid_bytes - extent.position, 0)])

    def _sync(self, targets: Sequence[_Target]) -> None:
        sync_deleted(self._filesystem, self._deleted_paths)
        if len(targets) > _MANY_SEGMENTS and self._filesystem.sync_volume(self._directory.path):
            return
        for target in targets:
            try:
                self._filesystem.sync_file(target.path)
            except OSError as error:
                if not isinstance(error, SyncNotStarted):
                    mark_failed_flush(self._filesystem, target.directory, target.base_offset)
                raise


def _merge_entries(frames: Sequence[Frame]) -> dict[tuple[bytes, int], list[_Extent]]:
    """Return the extents by key and base offset, oldest first."""
    merged: dict[tuple[bytes, int], list[_Extent]] = {}
    for frame in frames:
        for key, base_offset, position, end_offset, data in decode_entries(frame.entries):
            extents = merged.setdefault((key, base_offset), [])
            if extents and extents[-1].position + len(extents[-1].data) == position:
                extents[-1].data += data
                extents[-1].end_offset = end_offset
            else:
                extents.append(_Extent(position, bytearray(data), end_offset))
    return merged


def _find_gaps(frames: Sequence[Frame], file_bytes: int) -> Iterator[str]:
    """Report corruption. A frame is written after the previous one is durable, so only the last can be torn."""
    ends: dict[int, int] = {}
    for frame in frames:
        expected = ends.get(frame.generation) or half_of(frame.generation, file_bytes)[0]
        if frame.position != expected:
            yield f"its bytes {expected} to {frame.position} are corrupt"
        ends[frame.generation] = frame.end
