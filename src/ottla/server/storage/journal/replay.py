"""Restores the bytes that a power cut took from segments, before their logs are recovered.

For each entry, the replay gathers the facts, and `verdict.py` decides whether to restore, drop or keep it. The replay
then syncs the segments. Only then does it remove the journal, or move what was kept to an `.unapplied` file. Restoring
an entry twice does no harm, so a replay can be interrupted anywhere.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.common.system.system import SyncNotStarted
from ottla.model import METADATA_PARTITION, TopicId, TopicPartition
from ottla.server.storage.flush.failure_marker import mark_failed_flush, write_again
from ottla.server.storage.fs.file_names import CUT_MARKER, DELETED_SUFFIX, LEADER_EPOCHS
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.fs.volumes import sync_crowded_volumes
from ottla.server.storage.journal.extents import (
    Extent,
    JournaledSegment,
    continues,
    encode_journal,
    is_replaced,
    merge_entries,
)
from ottla.server.storage.journal.file import (
    NO_EPOCH,
    UNAPPLIED_SUFFIX,
    partition_paths,
    read_quorum_epoch,
    sync_deleted,
)
from ottla.server.storage.journal.layout import (
    FILE_NAME,
    Frame,
    Header,
    UnreadableJournal,
    half_of,
    read_frames,
    read_header,
)
from ottla.server.storage.journal.verdict import Age, EntryFacts, EntryVerdict, Found, Topic, judge_entry
from ottla.server.storage.logdir.checkpoint_files import read_topic_id
from ottla.server.storage.logdir.directory import CLEAN_SHUTDOWN, DirectoryError, LocalLogDirectory
from ottla.server.storage.partitions.future_log import segment_bases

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
    """The place of a segment in `directory`, a partition directory of `log_directory`."""

    segment: JournaledSegment
    log_directory: LocalLogDirectory
    directory: str

    @property
    def path(self) -> str:
        return self.segment.path_in(self.directory)

    @property
    def is_served(self) -> bool:
        return self.directory == self.log_directory.partition_path(self.segment.partition)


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
        self._quorum_epoch = read_quorum_epoch(filesystem, directories)
        self._age = self._find_age()
        self._result = Replayed()
        self._problems: list[str] = []
        """The reasons to keep the whole file."""
        self._waiting: list[JournaledSegment] = []
        self._opened: list[_Target] = []
        """The segments that must be synced before the journal goes."""
        self._deleted_paths: list[str] = []
        self._reopened: set[LocalLogDirectory] = set()

    def run(self, frames: Sequence[Frame], file_bytes: int) -> Replayed:
        self._problems += _find_gaps(frames, file_bytes)
        if self._age is Age.WAITING and not frames:  # it was written atomically, so its only frame cannot be torn
            self._problems.append("its entries are corrupt")
        for segment in merge_entries(frames):
            self._replay_segment(segment)
        self._sync(self._opened)
        if self._result.restored_bytes:
            _log.warning("%s: replayed %d bytes that segments lack", self._path, self._result.restored_bytes)
        if self._problems or self._waiting:
            self._set_aside()
        else:
            self._filesystem.remove(self._path)
        self._filesystem.sync_directory(self._directory.path)
        return self._result

    def _replay_segment(self, segment: JournaledSegment) -> None:
        places = [
            _Target(segment, directory, path)
            for directory in self._directories  # an operator may have moved the partition
            for path in partition_paths(directory, segment.partition, segment.topic_id)
        ]
        owned = (one for one in places if read_topic_id(self._filesystem, one.directory) == segment.topic_id)
        target = next(owned, None)
        if target is not None and self._filesystem.exists(target.path):
            self._replay_extents(target)
            return
        facts = self._examine_absence(segment, target)
        verdict = judge_entry(facts)
        if verdict is EntryVerdict.DROP:  # a power cut could undo the deletion, so the renamed file is synced
            self._deleted_paths += [place.path + DELETED_SUFFIX for place in places]
        else:
            self._keep(segment, facts, verdict, _describe_missing(segment))

    def _replay_extents(self, target: _Target) -> None:
        self._opened.append(target)
        with closing(self._filesystem.open(target.path)) as file:
            for extent in target.segment.extents:  # in order, because each fills the file up to the next one
                facts = self._examine(target, file, extent)
                verdict = judge_entry(facts)
                if verdict is EntryVerdict.RESTORE:
                    self._restore(target, file, extent, is_intact=facts.found is Found.INTACT)
                    continue
                if verdict is not EntryVerdict.DROP:
                    cause = f"{target.path} does not continue at byte {extent.position}"
                    self._keep(target.segment, facts, verdict, cause)
                if facts.found is not Found.INTACT:  # the later extents would follow a gap
                    return

    # ---- gathering the facts

    def _find_age(self) -> Age:
        if self._header.quorum_epoch == WAITING:
            return Age.WAITING
        if self._path.endswith(UNAPPLIED_SUFFIX):
            return Age.SET_ASIDE
        # Every broker raises the quorum epoch at its start. A lower epoch only means that the metadata was restored.
        has_another_run = self._quorum_epoch > self._header.quorum_epoch
        if has_another_run or self._filesystem.exists(f"{self._directory.path}/{CLEAN_SHUTDOWN}"):
            return Age.STALE
        return Age.FRESH

    def _examine(self, target: _Target, file: File, extent: Extent) -> EntryFacts:
        """Return the facts about an extent whose segment exists. Facts that are costly are read only if they matter."""
        filesystem, base_offset = self._filesystem, target.segment.base_offset
        stored = file.pread(len(extent.data), extent.position)
        if stored == extent.data:
            return EntryFacts(self._age, Found.INTACT)
        if extent.position > file.size() or is_replaced(filesystem, target.directory, base_offset, extent, stored):
            return EntryFacts(self._age, Found.OCCUPIED, self._look_up(target.segment.topic_id), target.is_served)
        if not self._age.is_late:
            return EntryFacts(self._age, Found.DAMAGED)
        return EntryFacts(
            self._age,
            Found.DAMAGED,
            is_last_segment=segment_bases(filesystem, target.directory)[-1] == base_offset,
            continues_log=continues(file, base_offset, extent),
        )

    def _examine_absence(self, segment: JournaledSegment, target: _Target | None) -> EntryFacts:
        """Return the facts about a segment without a file. `target` is its place, if its partition has a directory."""
        if target is not None and self._seems_removed(target):
            return EntryFacts(self._age, Found.REMOVED)
        return EntryFacts(self._age, Found.MISSING, self._look_up(segment.topic_id))

    def _seems_removed(self, target: _Target) -> bool:
        # A power cut cannot have removed the file, because a segment gets entries only after its name is durable.
        if not target.is_served or self._filesystem.exists(target.path + DELETED_SUFFIX):
            return True
        bases = segment_bases(self._filesystem, target.directory)
        return bool(bases) and bases[-1] >= target.segment.extents[-1].end_offset

    def _look_up(self, topic_id: TopicId) -> Topic:
        if self._age.is_late or self._has_topic is None or self._has_topic(topic_id):
            return Topic.MAY_EXIST
        markers = (f"{one.partition_path(METADATA_PARTITION)}/{CUT_MARKER}" for one in self._directories)
        is_older_copy = NO_EPOCH < self._quorum_epoch < self._header.quorum_epoch
        return Topic.FORGOTTEN if is_older_copy or any(map(self._filesystem.exists, markers)) else Topic.DELETED

    # ---- carrying out the verdicts

    def _keep(self, segment: JournaledSegment, facts: EntryFacts, verdict: EntryVerdict, cause: str) -> None:
        assert verdict in (EntryVerdict.WAIT, EntryVerdict.KEEP), f"{verdict} for {facts}"
        if verdict is EntryVerdict.WAIT:
            self._waiting.append(segment)
            return
        if facts.topic is Topic.FORGOTTEN:
            self._problems.append("the metadata was cut or is an older copy, so a missing topic may not be deleted")
        if facts.age is Age.STALE:
            self._problems.append("another broker has used the directory since, and its segments differ")
        self._problems.append(cause)

    def _restore(self, target: _Target, file: File, extent: Extent, *, is_intact: bool) -> None:
        assert self._age is not Age.STALE, "this would overwrite the records of another broker"
        assert extent.position <= file.size(), "this would leave a hole"
        if self._age is Age.WAITING or (self._age is Age.SET_ASIDE and not is_intact):
            self._prepare_recovery(target)
        if is_intact:  # perhaps only in the page cache, after a failed fsync
            write_again(file, extent.position, extent.position + len(extent.data))
        else:
            file.pwrite(bytes(extent.data), extent.position)
            self._result.restored_bytes += len(extent.data)
        if target.is_served:
            self._result.end_offsets[target.segment.partition] = extent.end_offset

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
        if not self._problems and self._store_waiting(kept):
            remedy = "stop the broker and mount or restore those partitions, and the next startup applies it"
        else:
            remedy = "`ottla storage repair` applies what fits"
            if kept != self._path:
                self._filesystem.rename(self._path, kept)
        causes = "; ".join([*dict.fromkeys(self._problems), *map(_describe_missing, self._waiting)][:_MAX_LISTED])
        self._result.problem = (
            f"cannot be fully replayed, so records may be missing ({causes}); recovery keeps it as {kept}: {remedy}. "
            "To accept the loss, run `ottla storage repair --give-up-missing` and delete it"
        )

    def _store_waiting(self, kept: str) -> bool:
        """Replace the journal with a file at `kept` that has only the entries of missing segments.

        The other entries have been applied, and must not be applied again after their segments were compacted. Returns
        False if the file cannot be written.
        """
        assert self._age in (Age.FRESH, Age.WAITING), "entries that a broker may have outdated would be applied unasked"
        try:
            self._filesystem.replace(kept, encode_journal(self._header.journal_id, WAITING, self._waiting))
        except OSError as error:  # a full disk must not prevent startup
            _log.warning("cannot write %s: %s", kept, error)
            return False
        if kept != self._path:
            self._filesystem.remove(self._path)
        return True


def _describe_missing(segment: JournaledSegment) -> str:
    return f"segment {segment.base_offset} of {segment.partition} is missing"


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
