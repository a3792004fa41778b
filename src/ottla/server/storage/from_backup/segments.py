"""Decides which batches of a backup may be put into a log in Kafka's format. It only reads."""

from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from ottla.common.records.batch import RecordBatch
from ottla.model import NO_LEADER_EPOCH
from ottla.server.storage.from_backup.mends import Mend, Ranges, Unusable, complement, intersect, join, require_equal
from ottla.server.storage.fs.file_names import LEADER_EPOCHS, LOG_SUFFIX, file_offsets
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.kraft.segments import describe_offsets
from ottla.server.storage.log.inventory import UNKNOWN_SIZE, ListedSegment, Loss, segment_path
from ottla.server.storage.log.leader_epochs import epoch_at, read_epochs
from ottla.server.storage.log.scan import NO_FOLLOWING, Intact, SegmentScanner


class KnownLog(NamedTuple):
    """What is known about a log before its segments are compared."""

    damaged_paths: Collection[str]
    """The segments that have invalid bytes."""
    losses: Sequence[Loss]
    """The offsets that are missing before the last segment."""
    listed: Sequence[ListedSegment] | None
    """From its inventory. None for the metadata log, which needs none because every gap in it is a loss."""
    start_offset: int
    durable_offset: int
    end_limit: int
    """Behind the log's last intact batch, no record from this offset on is put back."""
    is_compacted: bool
    clean_offset: int = 0
    """Compaction has been through the segments below this offset."""
    has_lost_end: bool = False
    """True if the log has been longer, although it may reach its durable offset."""


class _Run(NamedTuple):
    """Intact batches that lie next to each other and are alike. A segment can have millions, but has few runs."""

    position: int
    end: int
    base_offset: int
    next_offset: int
    leader_epoch: int | None
    """None for a batch without records. A repair writes such a batch over a gap, whatever epochs the gap had."""
    is_lacking: bool
    """True for batches of the backup that our file needs."""


class _Scan(NamedTuple):
    """One file of the log."""

    size_bytes: int
    intact: Ranges
    end_offset: int

    @property
    def has_invalid_tail(self) -> bool:
        return (self.intact[-1].stop if self.intact else 0) < self.size_bytes


@dataclass
class Plan:
    mends: list[Mend] = field(default_factory=list)
    refusals: dict[str, str] = field(default_factory=dict)
    """By path, why a file is left alone."""


class SegmentPlanner:
    """Compares *our* log in the directory `path` with *theirs* in the backup's `source`. Methods raise `OSError`."""

    def __init__(self, files: FileSystem, path: str, backup_files: FileSystem, source: str, facts: KnownLog) -> None:
        self._files, self._path = files, path
        self._backup_files, self._source = backup_files, source
        self._facts = facts
        self._listed = facts.listed or ()
        self._ours = file_offsets(files.list(path), LOG_SUFFIX)
        self._theirs = file_offsets(backup_files.list(source), LOG_SUFFIX)
        self._epochs = read_epochs(files, path)
        self._scans: dict[int, _Scan] = {}
        self._mends: dict[int, Mend] = {}
        self._new_ends: dict[int, int] = {}
        """For each mend that reaches the end of its file, the offset at which that file then ends."""
        self._refusals: dict[str, str] = {}

    def plan(self) -> Plan:
        losses = [*self._facts.losses, *self._lost_end()]
        for base_offset, their_following in pairwise([*self._theirs, NO_FOLLOWING]):
            try:
                if base_offset in self._ours:
                    self._plan_present(base_offset, their_following, losses)
                else:
                    self._plan_absent(base_offset, their_following, losses)
            except Unusable as error:
                self._refusals[segment_path(self._path, base_offset)] = str(error)
        while (base_offset_to_drop := self._find_hidden_gap()) is not None:
            path = self._mends.pop(base_offset_to_drop).path
            del self._new_ends[base_offset_to_drop]
            self._refusals[path] = "the backup cannot fill the whole gap, and no inventory would show the rest of it"
        return Plan(list(self._mends.values()), self._refusals)

    # ---- what is lost

    def _lost_end(self) -> list[Loss]:
        last = self._scan(self._ours[-1]) if self._ours else _Scan(0, [], self._first_offset())
        is_lost = last.has_invalid_tail or last.end_offset < self._facts.durable_offset or self._facts.has_lost_end
        return [Loss(last.end_offset, self._facts.end_limit)] if is_lost else []

    def _first_offset(self) -> int:
        """Where a log without any segment began. The backup may have older ones, which retention has deleted since."""
        first_listed = [one.base_offset for one in self._listed[:1]]
        return max(self._facts.start_offset, *first_listed, self._epochs[0].start_offset if self._epochs else 0)

    def _following(self, base_offset: int) -> int:
        """Return the offset that this segment must end at or before."""
        later = [one for one in self._ours if one > base_offset]
        return later[0] if later else self._facts.end_limit

    def _listing_at(self, offset: int) -> ListedSegment | None:
        return next((one for one in self._listed if one.base_offset <= offset < one.next_offset), None)

    def _scan(self, base_offset: int) -> _Scan:
        if base_offset not in self._scans:
            following = next((one for one in self._ours if one > base_offset), NO_FOLLOWING)
            path = segment_path(self._path, base_offset)
            runs = _read_runs(self._files, path, base_offset, following, lambda _: False)
            end_offset = runs[-1].next_offset if runs else base_offset
            self._scans[base_offset] = _Scan(self._files.size(path), _ranges_of(runs), end_offset)
        return self._scans[base_offset]

    # ---- one file

    def _plan_present(self, base_offset: int, their_following: int, losses: Sequence[Loss]) -> None:
        path, listing = segment_path(self._path, base_offset), self._listing_at(base_offset)
        has_listed_size = listing is not None and listing.size_bytes == self._files.size(path)
        limit = min(self._following(base_offset), their_following)
        may_be_cut = not has_listed_size and any(base_offset <= loss.start < limit for loss in losses)
        if may_be_cut or path in self._facts.damaged_paths:
            ours = self._scan(base_offset)
            # A file that has its end must not grow: the backup's may be longer because compaction has erased the rest.
            may_grow = may_be_cut or ours.has_invalid_tail
            self._plan_file(base_offset, their_following, ours, may_grow=may_grow)

    def _plan_absent(self, base_offset: int, their_following: int, losses: Sequence[Loss]) -> None:
        """A file that holds no lost offset was deleted by retention, or merged into another by compaction."""
        is_oldest = not self._ours or base_offset < self._ours[0]
        for loss in losses:
            has_loss_start = is_oldest and base_offset < loss.start < their_following  # as after a trim
            if has_loss_start or loss.start <= base_offset < loss.stop:
                listing = self._listing_at(max(base_offset, loss.start))
                if listing is not None and listing.size_bytes != UNKNOWN_SIZE and listing.base_offset != base_offset:
                    return
                nothing = _Scan(0, [], base_offset)
                self._plan_file(base_offset, their_following, nothing, may_grow=True, must_pass=loss.start)
                return

    def _plan_file(
        self, base_offset: int, their_following: int, ours: _Scan, *, may_grow: bool, must_pass: int = -1
    ) -> None:
        """Add a mend if the backup has batches that our file lacks, some beyond `must_pass`. Raises `Unusable`."""
        path, source = segment_path(self._path, base_offset), segment_path(self._source, base_offset)
        following = max(self._following(base_offset), ours.end_offset)

        def is_lacking(batch: Intact) -> bool:
            fits = batch.next_offset <= following and (may_grow or batch.end <= ours.size_bytes)
            return fits and not any(one.start <= batch.position and batch.end <= one.stop for one in ours.intact)

        theirs = _read_runs(self._backup_files, source, base_offset, their_following, is_lacking)
        lacking = [run for run in theirs if run.is_lacking]
        if not lacking or lacking[-1].next_offset <= must_pass:
            return
        in_both = intersect(ours.intact, _ranges_of(theirs))
        require_equal(self._files, path, self._backup_files, source, in_both)
        is_equal_behind = bool(in_both) and in_both[-1].stop > lacking[-1].end
        if self._facts.is_compacted and not is_equal_behind and not self._is_last(base_offset):
            self._require_listed_file(base_offset, their_following, theirs[-1].next_offset)
        for one in lacking:
            self._require_epoch(one)

        # If the backup is damaged between two batches that extend our file, those bytes are copied too, to keep the
        # positions. They then count as damage, which another backup may mend.
        extension = range(ours.size_bytes, lacking[-1].end)
        ranges = join(sorted([*_ranges_of(lacking), extension], key=lambda one: one.start))
        ranges = intersect(ranges, complement(ours.intact, lacking[-1].end))
        offsets = join(range(one.base_offset, one.next_offset) for one in lacking)
        if self._facts.is_compacted:  # its offsets have many gaps
            offsets = [range(offsets[0].start, offsets[-1].stop)]
        self._mends[base_offset] = Mend(path, source, ranges, ", ".join(map(describe_offsets, offsets)))
        if lacking[-1].end >= ours.size_bytes:
            self._new_ends[base_offset] = lacking[-1].next_offset

    def _is_last(self, base_offset: int) -> bool:
        """True for the log's active segment, which compaction never rewrites."""
        later = [
            *(one for one in self._ours if one > base_offset),
            *(one for one in self._theirs if base_offset < one < self._facts.durable_offset),
            *(one.next_offset for one in self._listed if one.next_offset > base_offset),
        ]
        return not later and base_offset >= self._facts.clean_offset  # the inventory may be lost too

    def _require_listed_file(self, base_offset: int, their_following: int, their_end_offset: int) -> None:
        """Compaction shrinks a file or merges it with the next, so the same size and offsets show that it has not."""
        listing = self._listing_at(base_offset)
        size_bytes = self._backup_files.size(segment_path(self._source, base_offset))
        if listing is None or listing.size_bytes == UNKNOWN_SIZE:
            raise Unusable("compaction may have changed it since the backup, and no inventory gives its size")
        if size_bytes != listing.size_bytes or listing.next_offset not in (their_following, their_end_offset):
            raise Unusable(
                f"the backup's file has {size_bytes} bytes, and is not the one of {listing.size_bytes} bytes that the "
                "inventory lists, so compaction may have changed it; try a later backup"
            )

    def _require_epoch(self, run: _Run) -> None:
        """A restore skips leader epochs, so the records that it has replaced have other epochs than the new ones."""
        first, last = max(run.base_offset, self._facts.start_offset), run.next_offset - 1
        if run.leader_epoch is None or last < first:  # nothing of it will be served
            return
        for offset in (first, last):
            epoch = epoch_at(self._epochs, offset)
            if epoch == NO_LEADER_EPOCH != run.leader_epoch:
                raise Unusable(f"{LEADER_EPOCHS} lacks offset {offset}, so a restore may have replaced those records")
            if epoch != run.leader_epoch:
                raise Unusable(
                    f"offset {offset} has the leader epoch {run.leader_epoch} in the backup and {epoch} here, so a "
                    "restore has replaced those records; try a backup from after that restore"
                )

    # ---- all files together

    def _find_hidden_gap(self) -> int | None:
        """Return the base offset of a mend after which records would be missing without a trace, if there is one.

        Suppose that a log without an inventory has lost segment 100, which only its index betrays. If the backup has
        half of that segment, the other half would afterwards pass for a gap that compaction has left.
        """
        if self._facts.listed is None:
            return None
        for previous, base_offset in pairwise([None, *sorted({*self._ours, *self._mends})]):
            assert base_offset is not None
            if base_offset not in self._ours:
                culprit = base_offset
            elif previous in self._new_ends:
                culprit = previous
            else:
                continue
            if self._has_unlisted_gap(previous, base_offset):
                return culprit
        return None

    def _has_unlisted_gap(self, previous: int | None, base_offset: int) -> bool:
        """True if offsets would be missing between two neighbouring segments, and the inventory would not show it."""
        if previous is None:
            end_offset = base_offset if self._ours else self._first_offset()
        else:
            end_offset = self._new_ends[previous] if previous in self._new_ends else self._scan(previous).end_offset
        if end_offset >= base_offset or self._listing_at(end_offset) is not None:
            return False
        # Compaction may have removed the last records of a listed segment. Its listing then ends with its batches.
        is_whole = any((one.base_offset, one.next_offset) == (previous, end_offset) for one in self._listed)
        has_segment_between = any(end_offset <= one < base_offset for one in self._theirs)
        return not (self._facts.is_compacted and is_whole) or has_segment_between


def _read_runs(
    files: FileSystem, path: str, base_offset: int, following: int, is_lacking: Callable[[Intact], bool]
) -> list[_Run]:
    runs: list[_Run] = []
    with closing(files.open(path)) as file:
        for one in SegmentScanner(file, base_offset, following).pieces():
            if isinstance(one, Intact):
                run = _Run(one.position, one.end, one.base_offset, one.next_offset, _epoch_of(one), is_lacking(one))
                if runs and _continues(run, runs[-1]):
                    run = runs.pop()._replace(end=run.end, next_offset=run.next_offset)
                runs.append(run)
    return runs


def _continues(run: _Run, before: _Run) -> bool:
    return (run.position, run.leader_epoch, run.is_lacking) == (before.end, before.leader_epoch, before.is_lacking)


def _epoch_of(piece: Intact) -> int | None:
    if not isinstance(piece.batch, RecordBatch):
        return NO_LEADER_EPOCH  # the formats before Kafka 0.11 have none
    return piece.batch.partition_leader_epoch if piece.batch.count else None


def _ranges_of(runs: Sequence[_Run]) -> Ranges:
    return join(range(one.position, one.end) for one in runs)
