"""Future logs: the copy of a partition in the log directory that it is moving to, and its recovery at startup.

As in Kafka, it is stored in `<topic>-<partition>.<32 hex digits>-future`. Kafka refetches batches; Ottla copies files,
so both sides have identical segments. Invariants:

1. Segments are copied in order. All but the last are complete and durable, with their indexes.
2. Until the log switches over, the future log is a prefix of the original. Afterwards the reverse holds.
3. The original is renamed for deletion only once the future log is durable and marked complete. Only then does the
   future log get the partition's name. It keeps the marker until that name is durable.

So `recover_futures` promotes a future log that extends its original, or that is complete and has no original.
"""

import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.errors import KafkaStorageError
from ottla.model import ZERO_TOPIC_ID, TopicId, TopicPartition
from ottla.server.storage.flush.failure_marker import write_file_again
from ottla.server.storage.fs.file_cache import SegmentFile
from ottla.server.storage.fs.file_names import (
    LEADER_EPOCHS,
    LOG_SUFFIX,
    MOVED_MARKER,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    file_offsets,
    is_log_file,
)
from ottla.server.storage.fs.files import File, FileSystem, is_out_of_space
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.scan import intact_prefix
from ottla.server.storage.log.segment import Segment, format_offset
from ottla.server.storage.logdir.checkpoint_files import (
    read_topic_id,
)
from ottla.server.storage.logdir.directory import DELETE_SUFFIX, FUTURE_SUFFIX, STRAY_SUFFIX, LocalLogDirectory

_log = logging.getLogger(__name__)

CHUNK_BYTES: Final = 4 * 1024 * 1024
"""The maximum size of one copy step."""
REMAINDER_BYTES: Final = 256 * 1024
"""The maximum remainder that is copied on the event loop during the switch."""
SIDE_SUFFIXES: Final = (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, SNAPSHOT_SUFFIX)
ACTIVE_SIDE_SUFFIXES: Final = (TXN_INDEX_SUFFIX, SNAPSHOT_SUFFIX)
"""The other indexes of an active segment are in memory."""


class Chunk(NamedTuple):
    """A byte range of a segment. `is_last` means that it completes an inactive segment."""

    file: SegmentFile
    path: str
    base_offset: int
    position: int
    size_bytes: int
    is_last: bool


class FutureLog:
    """A future log and its progress. `copy` runs on a thread, everything else on the event loop."""

    __slots__ = ("_complete", "_filesystem", "_sizes", "path")

    def __init__(self, filesystem: FileSystem, path: str) -> None:
        self.path = path
        self._filesystem = filesystem
        self._sizes: dict[int, int] = {}
        """Copied bytes by base offset."""
        self._complete: set[int] = set()

    @property
    def size_bytes(self) -> int:
        return sum(self._sizes.values())

    def lag(self, log: PartitionLog) -> int:
        """Estimate from the offset index how many offsets remain to be copied."""
        for segment in log.segments:
            copied = self._sizes.get(segment.base_offset, 0)
            if copied < segment.size_bytes:
                reached = None
                if copied:
                    with suppress(OSError):
                        log.open_indexes(segment)
                        reached = segment.upper_bound_offset(copied)
                return log.log_end_offset - (segment.base_offset if reached is None else reached)
        return 0

    def resume(self, log: PartitionLog) -> None:
        """Resume an interrupted copy, or restart it if its segments differ, as Kafka's do. Raises `OSError`."""
        self._filesystem.remove(f"{self.path}/{MOVED_MARKER}")  # it is about to lose its last segment
        self._filesystem.sync_directory(self.path)
        segments = {segment.base_offset: segment for segment in log.segments[:-1]}
        found = segment_bases(self._filesystem, self.path)
        for base_offset in found[:-1]:
            segment = segments.get(base_offset)
            size_bytes = self._filesystem.size(self._file(base_offset, LOG_SUFFIX))
            if segment is None or segment.size_bytes != size_bytes:
                self._complete.clear()
                self._sizes.clear()
                break
            self._complete.add(base_offset)
            self._sizes[base_offset] = size_bytes
        for base_offset in found:
            if base_offset not in self._complete:
                self._drop(base_offset)

    def next_chunk(self, segments: Sequence[Segment], limit_bytes: int) -> Chunk | None:
        """Return the next range to copy, or None if only a small part of the active segment remains."""
        active = segments[-1]
        for segment in segments:
            if segment.base_offset in self._complete:
                continue
            position = self._sizes.get(segment.base_offset, 0)
            if position > segment.size_bytes:  # it was truncated
                position = 0
            left = segment.size_bytes - position
            if segment is active and left <= REMAINDER_BYTES:
                return None
            is_last = segment is not active and left <= limit_bytes
            size_bytes = min(left, limit_bytes)
            return Chunk(segment.file, segment.path, segment.base_offset, position, size_bytes, is_last)
        return None

    def copy(self, chunk: Chunk, source: File) -> None:
        """Copy a range, and sync the segment if that completes it. Raises `OSError`, `KafkaStorageError`."""
        path = self._file(chunk.base_offset, LOG_SUFFIX)
        if not chunk.position:
            self._filesystem.remove(path)
        self._append(path, chunk.position, source.pread(chunk.size_bytes, chunk.position), chunk.size_bytes)
        if chunk.is_last:
            self._filesystem.sync_file(path)
            self._copy_side_files(chunk.path, chunk.base_offset, SIDE_SUFFIXES)
            self._filesystem.sync_directory(self.path)

    def note(self, chunk: Chunk) -> None:
        """Record that a range was copied."""
        self._sizes[chunk.base_offset] = chunk.position + chunk.size_bytes
        if chunk.is_last:
            self._complete.add(chunk.base_offset)

    def finish(self, log: PartitionLog) -> None:
        """Copy the remainder and drop segments that the log has deleted. Raises the same errors as `copy`."""
        active = log.active
        position = self._sizes.get(active.base_offset, 0)
        rest = active.size_bytes - position
        path = self._file(active.base_offset, LOG_SUFFIX)
        if not position:
            self._filesystem.remove(path)
        self._append(path, position, active.file.get().pread(rest, position) if rest else b"", rest)
        self._sizes[active.base_offset] = active.size_bytes
        self._copy_side_files(active.path, active.base_offset, ACTIVE_SIDE_SUFFIXES, sync=False)
        self._filesystem.replace(f"{self.path}/{LEADER_EPOCHS}", log.epochs.encode(), durable=False)
        kept = {segment.base_offset for segment in log.segments}
        for base_offset in [base_offset for base_offset in self._sizes if base_offset not in kept]:
            self._drop(base_offset)

    def unsynced_paths(self, log: PartitionLog) -> list[str]:
        """Return the files that need a sync after the switch."""
        bases = [segment.base_offset for segment in log.segments if segment.base_offset not in self._complete]
        return [self._file(base_offset, suffix) for base_offset in bases for suffix in (LOG_SUFFIX, *SIDE_SUFFIXES)]

    def _append(self, path: str, position: int, data: bytes, size_bytes: int) -> None:
        if len(data) != size_bytes:
            raise KafkaStorageError(f"cannot copy to {path}: read {len(data)} bytes (expected {size_bytes})")
        target = self._filesystem.open(path, create=True)
        try:
            if target.size() != position:
                raise KafkaStorageError(f"{path} has {target.size()} bytes (expected {position})")
            if data:
                target.append(data)
        finally:
            target.close()

    def _copy_side_files(self, path: str, base_offset: int, suffixes: Iterable[str], *, sync: bool = True) -> None:
        for suffix in suffixes:
            try:
                data = self._filesystem.read(path + suffix)
            except FileNotFoundError:
                continue
            self._filesystem.write(self._file(base_offset, suffix), data)
            if sync:
                self._filesystem.sync_file(self._file(base_offset, suffix))

    def _drop(self, base_offset: int) -> None:
        self._sizes.pop(base_offset, None)
        for suffix in (LOG_SUFFIX, *SIDE_SUFFIXES):
            self._filesystem.remove(self._file(base_offset, suffix))

    def _file(self, base_offset: int, suffix: str) -> str:
        return f"{self.path}/{format_offset(base_offset)}{suffix}"


class FoundFuture(NamedTuple):
    """A future log found at startup."""

    partition: TopicPartition
    directory: LocalLogDirectory
    path: str


def recover_futures(
    filesystem: FileSystem, directories: Sequence[LocalLogDirectory], has_topic: Callable[[TopicId], bool] | None
) -> list[FoundFuture]:
    """Promote future logs that are ahead of their originals, discard obsolete ones, and return those to resume.

    An incomplete one without an original is left alone, as the original may be on an unmounted disk. One whose topic
    was deleted and created again is renamed to `-stray`. `has_topic` says whether the metadata has a topic id.

    The directories must have been synced. Raises `OSError`, `DirectoryError`.
    """
    sources = {partition: directory for directory in directories for partition in directory.partitions()}
    found: dict[TopicPartition, list[FoundFuture]] = {}
    for directory in directories:
        for partition, path in directory.futures():
            future = FoundFuture(partition, directory, path)
            if _is_of_replaced_topic(filesystem, future, sources.get(partition), has_topic):
                _set_aside(filesystem, future)
            else:
                found.setdefault(partition, []).append(future)
    recovered = (_recover(filesystem, futures, sources.get(partition)) for partition, futures in found.items())
    return [future for future in recovered if future is not None]


def _is_of_replaced_topic(
    filesystem: FileSystem,
    future: FoundFuture,
    source: LocalLogDirectory | None,
    has_topic: Callable[[TopicId], bool] | None,
) -> bool:
    """True if the future log's topic was deleted, and the log in `source` belongs to another topic of that name."""
    if source is None:
        return False
    copied_id = read_topic_id(filesystem, future.path)
    original_id = read_topic_id(filesystem, source.partition_path(future.partition))
    if copied_id == original_id or ZERO_TOPIC_ID in (copied_id, original_id):
        return False
    # The ids alone do not tell which log is outdated: `source` could be a disk that was reattached.
    return has_topic is None or not has_topic(copied_id)


def _set_aside(filesystem: FileSystem, future: FoundFuture) -> None:
    # If the move were resumed, segments of equal size would count as copied, and replace the new topic's records.
    target = future.path.removesuffix(FUTURE_SUFFIX) + STRAY_SUFFIX
    filesystem.rename(future.path, target)
    filesystem.sync_directory(future.directory.path)
    _log.warning("%s belongs to a deleted topic and is not used; delete it to free its space", target)


def _recover(
    filesystem: FileSystem, futures: list[FoundFuture], source: LocalLogDirectory | None
) -> FoundFuture | None:
    """Resolve one partition's future logs. Returns the one to resume, if any."""

    def rank(future: FoundFuture) -> tuple[bool, int]:
        return filesystem.exists(f"{future.path}/{MOVED_MARKER}"), find_log_end(filesystem, future.path)

    *others, best = sorted(futures, key=rank)
    if source is None and not filesystem.exists(f"{best.path}/{MOVED_MARKER}"):
        _log.warning("ignoring %s: it is incomplete and its original log is missing", best.path)
        return None
    is_obsolete = source is best.directory
    for future in [*others, *([best] if is_obsolete else [])]:
        target = future.path.removesuffix(FUTURE_SUFFIX) + DELETE_SUFFIX
        _rename_for_deletion(filesystem, future.directory, future.path, target)
    if is_obsolete:
        return None
    if source is not None:
        original = source.partition_path(best.partition)
        if not is_newer(filesystem, best.path, original):
            return best
        _make_durable(filesystem, best, original)
        target = source.discarded_path(best.partition, read_topic_id(filesystem, original), DELETE_SUFFIX)
        _rename_for_deletion(filesystem, source, original, target)
    filesystem.rename(best.path, best.directory.partition_path(best.partition))
    filesystem.sync_directory(best.directory.path)
    _log.warning("%s: completed the interrupted move to %s", best.partition, best.directory.path)
    return None


def _make_durable(filesystem: FileSystem, future: FoundFuture, original: str) -> None:
    """Establish invariant 3 at startup. The copy may exist only in the page cache, even if a sync now succeeds."""
    active = format_offset(max(segment_bases(filesystem, original), default=0))
    names = list(filter(is_log_file, filesystem.list(future.path)))
    for name in names:
        if not name[0].isdigit() or name >= active:  # earlier segments are durable by invariant 1
            write_file_again(filesystem, f"{future.path}/{name}", must_succeed=True)
        filesystem.sync_file(f"{future.path}/{name}")
    try:
        mark_complete(filesystem, future.directory, future.path)
    except OSError as error:
        if not is_out_of_space(error) or {MOVED_MARKER, LEADER_EPOCHS}.isdisjoint(names):
            raise
        if MOVED_MARKER not in names:  # a rename needs no space, and recovery rebuilds the epochs
            filesystem.rename(f"{future.path}/{LEADER_EPOCHS}", f"{future.path}/{MOVED_MARKER}")
        filesystem.sync_directory(future.path)


def mark_complete(filesystem: FileSystem, directory: LocalLogDirectory, path: str) -> None:
    """Sync the names of a future log whose files are synced, and mark it complete. Raises `OSError`."""
    filesystem.sync_directory(path)
    filesystem.sync_directory(directory.path)
    filesystem.replace(f"{path}/{MOVED_MARKER}", b"")


def _rename_for_deletion(filesystem: FileSystem, directory: LocalLogDirectory, path: str, target: str) -> None:
    filesystem.remove_tree(target)
    filesystem.rename(path, target)
    filesystem.sync_directory(directory.path)


def segment_bases(filesystem: FileSystem, directory: str) -> list[int]:
    """Return the base offsets of the segments in a partition's directory. Raises `OSError`."""
    return file_offsets(filesystem.list(directory), LOG_SUFFIX)


def is_newer(filesystem: FileSystem, copy: str, original: str) -> bool:
    """True if a future log has all of its original's data and more. Raises `OSError`.

    After a power loss its last segments can have holes wherever they were not synced.
    """
    copied = segment_bases(filesystem, copy)
    if not copied:
        return False
    kept = [base_offset for base_offset in segment_bases(filesystem, original) if base_offset >= copied[0]]
    for base_offset in kept:
        name = f"{format_offset(base_offset)}{LOG_SUFFIX}"
        if base_offset not in copied:
            return False
        if base_offset != kept[-1]:
            if filesystem.size(f"{copy}/{name}") != filesystem.size(f"{original}/{name}"):
                return False
        elif (
            intact_prefix(filesystem, copy, base_offset).size_bytes
            < intact_prefix(filesystem, original, base_offset).size_bytes
        ):
            return False
    return find_log_end(filesystem, copy) > find_log_end(filesystem, original)


def find_log_end(filesystem: FileSystem, directory: str) -> int:
    """Return one past the last good batch of the newest segment of a log; -1 where it has none. Raises `OSError`."""
    bases = segment_bases(filesystem, directory)
    return intact_prefix(filesystem, directory, bases[-1]).end_offset if bases else -1
