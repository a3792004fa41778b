"""Restores the bytes that a power cut took from segments, before their logs are recovered.

Replay is idempotent, and the journal is removed only after the segments are synced, so it can be interrupted anywhere.
Entries that cannot be applied are kept in an `.unapplied` file. docs/design/journal.md has the rules.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.model import METADATA_PARTITION, TopicId, TopicPartition
from ottla.storage.flush.failure_marker import mark_failed_flush, write_again
from ottla.storage.fs.file_names import CUT_MARKER, DELETED_SUFFIX, LEADER_EPOCHS
from ottla.storage.fs.files import File, FileSystem
from ottla.storage.fs.volumes import sync_crowded_volumes
from ottla.storage.journal.extents import (
    Extent,
    JournaledSegment,
    continues,
    encode_journal,
    is_replaced,
    merge_entries,
)
from ottla.storage.journal.file import NO_EPOCH, UNAPPLIED_SUFFIX, partition_paths, read_quorum_epoch, sync_deleted
from ottla.storage.journal.layout import FILE_NAME, Frame, Header, UnreadableJournal, half_of, read_frames, read_header
from ottla.storage.logdir.checkpoint_files import read_topic_id
from ottla.storage.logdir.directory import CLEAN_SHUTDOWN, DirectoryError, LocalLogDirectory
from ottla.storage.partitions.future_log import segment_bases
from ottla.system.system import SyncNotStarted

_log = logging.getLogger(__name__)

WAITING: Final = -2
"""The epoch in the header of a file that holds only entries whose segments were missing."""
_MAX_LISTED: Final = 5
_MANY_SEGMENTS: Final = 256
"""Above this, one sync of the volume is faster than one per file."""


@dataclass
class Replayed:
    """The outcome of a replay. With a `problem`, acknowledged records may be missing and the journal was set aside."""

    end_offsets: dict[TopicPartition, int] = field(default_factory=dict)
    restored_bytes: int = 0
    problem: str | None = None


class _Target(NamedTuple):
    """A segment that exists in `directory`, a partition directory of `log_directory`."""

    segment: JournaledSegment
    log_directory: LocalLogDirectory
    directory: str

    @property
    def path(self) -> str:
        return self.segment.path_in(self.directory)


def replay_journal(
    filesystem: FileSystem,
    directory: LocalLogDirectory,
    directories: Sequence[LocalLogDirectory],
    has_topic: Callable[[TopicId], bool] | None = None,
    name: str = FILE_NAME,
) -> Replayed:
    """Apply and remove a locked directory's journal or `.unapplied` file, if it exists.

    `directories` are searched for the metadata log and for partitions. Without `has_topic`, which consults the
    metadata, no missing partition counts as deleted. Raises `DirectoryError`, in which case the file stays.
    """
    path = f"{directory.path}/{name}"
    with _as_directory_error(path):
        if not filesystem.exists(path):
            return Replayed()
        with closing(filesystem.open(path)) as file:
            header = read_header(file)
            frames, file_bytes = read_frames(file, header), file.size()
        return _Replay(filesystem, directory, directories, has_topic, path, header).run(frames, file_bytes)


def is_waiting(filesystem: FileSystem, path: str) -> bool:
    """True for an `.unapplied` file that every startup tries again. Raises `DirectoryError`."""
    with _as_directory_error(path), suppress(UnreadableJournal), closing(filesystem.open(path)) as file:
        return read_header(file).quorum_epoch == WAITING
    return False


@contextmanager
def _as_directory_error(path: str) -> Iterator[None]:
    try:
        yield
    except (UnreadableJournal, OSError) as error:
        raise DirectoryError(
            f"{path} cannot be replayed: {error}. After a power cut it has the only copy of the latest records; "
            "move it away only if there was none, or to accept their loss"
        ) from error


class _Replay:
    def __init__(
        self,
        filesystem: FileSystem,
        directory: LocalLogDirectory,
        directories: Sequence[LocalLogDirectory],
        has_topic: Callable[[TopicId], bool] | None,
        path: str,
        header: Header,
    ) -> None:
        self._filesystem = filesystem
        self._directory = directory
        self._directories = [directory, *(other for other in directories if other is not directory)]
        self._has_topic = has_topic
        self._path = path
        self._header = header
        self._is_waiting = header.quorum_epoch == WAITING
        self._is_late = self._is_waiting or path.endswith(UNAPPLIED_SUFFIX)
        """True for a file that was set aside. A broker may have run, and changed the logs, since it was written."""
        self._quorum_epoch = read_quorum_epoch(filesystem, directories)
        self._result = Replayed()
        self._problems: list[str] = []
        """The reasons to keep the whole file."""
        self._missing: list[JournaledSegment] = []
        self._deleted_paths: list[str] = []
        self._reopened: set[LocalLogDirectory] = set()

    def run(self, frames: Sequence[Frame], file_bytes: int) -> Replayed:
        self._problems += _find_gaps(frames, file_bytes)
        if self._is_waiting and not frames:  # it was written atomically, so its only frame cannot be torn
            self._problems.append("its entries are corrupt")
        targets = list(self._find_targets(merge_entries(frames)))
        if self._is_late or not self._is_stale():
            for target in targets:
                self._restore(target)
        elif self._missing or not all(map(self._is_intact, targets)):
            self._problems.append("another broker has used the directory since, and its segments differ")
        self._sync(targets)
        if self._result.restored_bytes:
            _log.warning("%s: replayed %d bytes that segments lack", self._path, self._result.restored_bytes)
        if self._problems or self._missing:
            self._set_aside()
        else:
            self._filesystem.remove(self._path)
        self._filesystem.sync_directory(self._directory.path)
        return self._result

    def _is_stale(self) -> bool:
        """True if another broker has used the directory since the journal was written, and so has ignored it.

        Every startup raises the quorum epoch. An epoch below the journal's only means that the metadata was restored.
        """
        if self._filesystem.exists(f"{self._directory.path}/{CLEAN_SHUTDOWN}"):
            return True
        return self._quorum_epoch > self._header.quorum_epoch

    # ---- finding the segments

    def _find_targets(self, segments: Sequence[JournaledSegment]) -> Iterator[_Target]:
        for segment in segments:
            places = [
                _Target(segment, directory, path)
                for directory in self._directories  # an operator may have moved the partition
                for path in partition_paths(directory, segment.partition, segment.topic_id)
            ]
            owned = (one for one in places if read_topic_id(self._filesystem, one.directory) == segment.topic_id)
            target = next(owned, None)
            if target is not None and self._filesystem.exists(target.path):
                yield target
            elif (target is not None and self._was_removed(target)) or self._is_topic_deleted(segment.topic_id):
                self._deleted_paths += [place.path + DELETED_SUFFIX for place in places]
            else:
                self._missing.append(segment)

    def _was_removed(self, target: _Target) -> bool:
        """True if a missing segment was deleted by the broker, so that its entries can be dropped.

        A power cut cannot have removed it, because a segment gets entries only after its name is durable.
        """
        if self._is_late:  # this may be another log, which has restarted empty
            return False
        if not _is_served(target) or self._filesystem.exists(target.path + DELETED_SUFFIX):
            return True
        bases, segment = segment_bases(self._filesystem, target.directory), target.segment
        return bool(bases) and bases[-1] >= segment.extents[-1].end_offset

    def _is_topic_deleted(self, topic_id: TopicId) -> bool:
        if self._is_late:  # nothing shows whether the metadata was cut or restored meanwhile
            return False
        if self._has_topic is None or self._has_topic(topic_id):
            return False
        markers = (f"{one.partition_path(METADATA_PARTITION)}/{CUT_MARKER}" for one in self._directories)
        if NO_EPOCH < self._quorum_epoch < self._header.quorum_epoch or any(map(self._filesystem.exists, markers)):
            self._problems.append("the metadata was cut or is an older copy, so a missing topic may not be deleted")
            return False
        return True

    # ---- writing

    def _is_intact(self, target: _Target) -> bool:
        with closing(self._filesystem.open(target.path)) as file:
            return all(file.pread(len(one.data), one.position) == one.data for one in target.segment.extents)

    def _restore(self, target: _Target) -> None:
        segment = target.segment
        with closing(self._filesystem.open(target.path)) as file:
            for extent in segment.extents:
                found = file.pread(len(extent.data), extent.position)
                is_intact = found == extent.data
                if not is_intact and not self._fits(target, file, extent, found):
                    if self._is_waiting:
                        self._missing.append(segment)
                    elif _is_served(target) or not self._is_topic_deleted(segment.topic_id):
                        self._problems.append(f"{target.path} does not continue at byte {extent.position}")
                    return
                if self._is_waiting or (self._is_late and not is_intact):
                    self._prepare_recovery(target)
                if is_intact:
                    write_again(file, extent.position, extent.position + len(found))
                else:
                    file.pwrite(bytes(extent.data), extent.position)
                    self._result.restored_bytes += len(extent.data)
                if _is_served(target):
                    self._result.end_offsets[segment.partition] = extent.end_offset

    def _fits(self, target: _Target, file: File, extent: Extent, found: bytes) -> bool:
        filesystem, base_offset = self._filesystem, target.segment.base_offset
        if extent.position > file.size() or is_replaced(filesystem, target.directory, base_offset, extent, found):
            return False
        if not self._is_late:
            return True
        may_be_compacted = not self._is_waiting and segment_bases(filesystem, target.directory)[-1] != base_offset
        return not may_be_compacted and continues(file, base_offset, extent)

    def _prepare_recovery(self, target: _Target) -> None:
        """Force a recovery of the log. The brokers that ran meanwhile wrote checkpoints that lack these records."""
        if target.log_directory not in self._reopened:
            self._reopened.add(target.log_directory)
            target.log_directory.require_recovery()
        self._filesystem.remove(f"{target.directory}/{LEADER_EPOCHS}")

    def _sync(self, targets: Sequence[_Target]) -> None:
        sync_deleted(self._filesystem, self._deleted_paths)
        paths = [target.path for target in targets] if len(targets) > _MANY_SEGMENTS else []
        synced = sync_crowded_volumes(self._filesystem, paths, _MANY_SEGMENTS)
        for target in targets:
            try:
                if target.path not in synced:
                    self._filesystem.sync_file(target.path)
            except OSError as error:
                if not isinstance(error, SyncNotStarted):
                    mark_failed_flush(self._filesystem, target.directory, target.segment.base_offset)
                raise

    # ---- what remains

    def _set_aside(self) -> None:
        journal = f"{self._directory.path}/{FILE_NAME}"
        kept = f"{journal}.{self._header.journal_id.hex()}{UNAPPLIED_SUFFIX}" if self._path == journal else self._path
        if not self._problems and (self._is_waiting or not self._is_late) and self._store_missing(kept):
            remedy = "stop the broker and mount or restore those partitions, and the next startup applies it"
        else:
            remedy = "`ottla storage repair` applies what fits"
            if kept != self._path:
                self._filesystem.rename(self._path, kept)
        missing = [f"segment {one.base_offset} of {one.partition} is missing" for one in self._missing]
        causes = "; ".join([*dict.fromkeys(self._problems), *missing][:_MAX_LISTED])
        self._result.problem = (
            f"cannot be fully replayed, so records may be missing ({causes}); recovery keeps it as {kept}: {remedy}. "
            "Delete it to accept the loss"
        )

    def _store_missing(self, kept: str) -> bool:
        """Replace the journal with a file at `kept` that has only the entries of missing segments.

        The other entries have been applied, and must not be applied again after their segments were compacted. Returns
        False if the file cannot be written.
        """
        try:
            self._filesystem.replace(kept, encode_journal(self._header.journal_id, WAITING, self._missing))
        except OSError as error:  # a full disk must not prevent startup
            _log.warning("cannot write %s: %s", kept, error)
            return False
        if kept != self._path:
            self._filesystem.remove(self._path)
        return True


def _is_served(target: _Target) -> bool:
    return target.directory == target.log_directory.partition_path(target.segment.partition)


def _find_gaps(frames: Sequence[Frame], file_bytes: int) -> Iterator[str]:
    """Yield a description of each corrupt range that lies before an intact frame.

    A frame is written only after the previous one is durable, so a power cut can tear only the last one. Invalid bytes
    before an intact frame therefore held acknowledged records.
    """
    ends: dict[int, int] = {}
    for frame in frames:
        expected = ends.get(frame.generation) or half_of(frame.generation, file_bytes)[0]
        if frame.position != expected:
            yield f"its bytes {expected} to {frame.position} are corrupt"
        ends[frame.generation] = frame.end
