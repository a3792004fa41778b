"""Finds and removes damage in the metadata log.

Every record depends on all earlier ones, so the log is cut at the first offset that is neither in an intact batch nor
in a snapshot. Invalid bytes that lose no such offset are removed alone.
"""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from typing import NamedTuple

from ottla.common.records.batch import RecordBatch
from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_names import (
    CUT_MARKER,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    QUORUM_STATE,
    TIME_INDEX_SUFFIX,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.kraft.recovery_point import read_durable_offset
from ottla.server.storage.kraft.segments import MetadataSegments, continues, describe_offsets
from ottla.server.storage.kraft.snapshots import SnapshotId, parse_snapshot_name, read_snapshot
from ottla.server.storage.log.corruption import removed_path
from ottla.server.storage.log.scan import NO_FOLLOWING, Invalid, SegmentScanner
from ottla.server.storage.logdir.directory import CLEAN_SHUTDOWN
from ottla.server.storage.logdir.quorum_state import CorruptQuorumState, read_quorum_state
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.repair_segments import Edit, apply_edits


@dataclass
class MetadataRepair:
    """What a repair of the metadata log in `path` keeps and removes."""

    path: str
    snapshot: SnapshotId | None = None
    """The latest valid one."""
    end_offset: int = 0
    """The records below this offset are kept."""
    known_end_offset: int = 0
    """The highest offset that the files show the log to have reached."""
    cause: str | None = None
    """Why records are lost; None if none are."""
    edits: list[Edit] = field(default_factory=list)
    removed_files: list[Finding] = field(default_factory=list)

    @property
    def snapshot_offset(self) -> int:
        return 0 if self.snapshot is None else self.snapshot.end_offset

    def findings(self) -> list[Finding]:
        return [*self._loss(), *(edit.finding() for edit in self.edits), *self.removed_files]

    def kept_batches(self, filesystem: FileSystem) -> Iterator[RecordBatch]:
        """Yield what a broker loads after the repair. Raises `OSError`."""
        if self.snapshot is not None:
            yield from read_snapshot(filesystem, f"{self.path}/{self.snapshot.file_name}")
        for span in _read_spans(filesystem, MetadataSegments(filesystem, self.path)):
            if span.batch is not None and self.snapshot_offset < span.next_offset <= self.end_offset:
                yield span.batch
            if span.next_offset >= self.end_offset:
                return

    def apply(self, filesystem: FileSystem) -> list[Finding]:
        """Remove the damage and save its bytes. Raises `OSError`.

        The newest file goes first, so that the damage remains visible after an interruption.
        """
        if self.cause is not None:
            filesystem.replace(f"{self.path}/{CUT_MARKER}", b"")
        removed = [_set_aside(filesystem, finding) for finding in reversed(self.removed_files)]
        return [*self._loss(), *apply_edits(filesystem, self.edits), *reversed(removed)]

    def _loss(self) -> list[Finding]:
        if self.cause is None:
            return []
        up_to = f" (at least up to {self.known_end_offset - 1})" if self.known_end_offset > self.end_offset else ""
        return [Finding(self.path, f"{self.cause}; all changes from offset {self.end_offset} on are lost{up_to}")]


class _Span(NamedTuple):
    """A batch, invalid bytes with their `problem`, or the start of a segment, which has no bytes."""

    segment_offset: int
    position: int
    end: int
    base_offset: int
    next_offset: int
    problem: str | None = None
    batch: RecordBatch | None = None

    def follows(self, plan: MetadataRepair) -> bool:
        if self.position == self.end:
            return self.base_offset <= plan.end_offset
        return continues(self.base_offset, plan.end_offset, plan.snapshot_offset)


def plan_metadata_repair(filesystem: FileSystem, path: str) -> MetadataRepair:
    """Read all snapshots and segments of a metadata log. Raises `OSError`."""
    was_clean = filesystem.exists(f"{path.rpartition('/')[0]}/{CLEAN_SHUTDOWN}")
    durable_offset = read_durable_offset(filesystem, path, was_clean=was_clean)
    plan = MetadataRepair(path, known_end_offset=durable_offset)
    _check_quorum_state(filesystem, plan)
    _check_snapshots(filesystem, plan)
    segments = MetadataSegments(filesystem, path)
    spans = _read_spans(filesystem, segments)
    first_lost = _follow_log(plan, segments, spans, is_end_known=durable_offset > 0)
    for span in spans:
        plan.known_end_offset = max(plan.known_end_offset, span.next_offset)
    if first_lost is not None:
        _plan_cut(filesystem, plan, segments, first_lost)
    elif plan.end_offset < plan.known_end_offset:
        plan.cause = f"it lacks {describe_offsets(range(plan.end_offset, plan.known_end_offset))}"
    return plan


def _check_quorum_state(filesystem: FileSystem, plan: MetadataRepair) -> None:
    path = f"{plan.path}/{QUORUM_STATE}"
    try:
        read_quorum_state(filesystem, path)
    except CorruptQuorumState:
        problem = "is corrupt; without it, startup takes the leader epoch from the log"
        plan.removed_files.append(Finding(path, problem, filesystem.size(path)))


def _check_snapshots(filesystem: FileSystem, plan: MetadataRepair) -> None:
    for snapshot in sorted(filter(None, map(parse_snapshot_name, filesystem.list(plan.path)))):
        path = f"{plan.path}/{snapshot.file_name}"
        plan.known_end_offset = max(plan.known_end_offset, snapshot.end_offset)
        try:
            read_snapshot(filesystem, path)
        except KafkaStorageError as error:
            plan.removed_files.append(Finding(path, str(error).removeprefix(path).strip(), filesystem.size(path)))
        else:
            plan.snapshot = snapshot


def _read_spans(filesystem: FileSystem, segments: MetadataSegments) -> Iterator[_Span]:
    bases = segments.base_offsets()
    for base, following in zip(bases, [*bases[1:], NO_FOLLOWING], strict=False):
        yield _Span(base, 0, 0, base, base)
        with closing(filesystem.open(segments.path(base))) as file:
            for one in SegmentScanner(file, base, following).pieces():
                if isinstance(one, Invalid):
                    yield _Span(base, one.position, one.end, one.first_offset, one.first_offset, one.defect.value)
                else:
                    batch = one.batch if isinstance(one.batch, RecordBatch) else None
                    yield _Span(base, one.position, one.end, one.base_offset, one.next_offset, batch=batch)


def _follow_log(
    plan: MetadataRepair, segments: MetadataSegments, spans: Iterator[_Span], *, is_end_known: bool
) -> _Span | None:
    """Advance `plan.end_offset` while the offsets are consecutive. Returns the first span that cannot be kept."""
    plan.end_offset = plan.snapshot_offset
    invalid: list[_Span] = []
    for span in spans:
        if span.problem is not None:
            invalid.append(span)
        elif span.follows(plan):
            _plan_removal(plan, segments, invalid)
            plan.end_offset = max(plan.end_offset, span.next_offset)
        else:
            plan.known_end_offset = max(plan.known_end_offset, span.next_offset)
            return invalid[0] if invalid else span
    if is_end_known and max(plan.known_end_offset, plan.end_offset) <= plan.snapshot_offset:
        _plan_removal(plan, segments, invalid)
    return invalid[0] if invalid else None


def _plan_removal(plan: MetadataRepair, segments: MetadataSegments, invalid: list[_Span]) -> None:
    """Move spans that hold no needed record into the plan."""
    for one in invalid:
        reason = f"{one.problem} (offset {one.base_offset}); no metadata is lost"
        plan.edits.append(Edit(segments.path(one.segment_offset), one.position, one.end, b"", reason))
    invalid.clear()


def _plan_cut(filesystem: FileSystem, plan: MetadataRepair, segments: MetadataSegments, span: _Span) -> None:
    if span.problem is not None:
        plan.cause = f"it is corrupt at offset {span.base_offset}"
    elif span.base_offset > plan.end_offset:
        plan.cause = f"it lacks {describe_offsets(range(plan.end_offset, span.base_offset))}"
    else:
        plan.cause = f"it has offset {span.base_offset} (expected {plan.end_offset})"
    for base_offset in segments.base_offsets():
        path, reason = segments.path(base_offset), "follows the lost records"
        if base_offset == span.segment_offset and (span.position or span.problem):
            plan.edits.append(Edit(path, span.position, filesystem.size(path), b"", span.problem or reason))
        elif base_offset >= span.segment_offset:
            plan.removed_files.append(Finding(path, reason, filesystem.size(path)))


def _set_aside(filesystem: FileSystem, finding: Finding) -> Finding:
    target = removed_path(filesystem, finding.path)
    filesystem.rename(finding.path, target)
    for suffix in (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX) if finding.path.endswith(LOG_SUFFIX) else ():
        filesystem.remove(finding.path.removesuffix(LOG_SUFFIX) + suffix)
    filesystem.sync_directory(finding.path.rpartition("/")[0])
    return finding._replace(saved_as=target)
