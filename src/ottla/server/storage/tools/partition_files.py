"""Reads all of a partition's files, and says what is wrong with each. `verify.py` decides what that means.

This finds what startup after a clean shutdown does not check: flipped bits in batches, and derived files that do not
fit the batches (`derived_checks.py`).
"""

from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from posixpath import dirname
from typing import NamedTuple

from ottla.common.records.batch import BATCH_LENGTH_AT
from ottla.server.storage.byte_progress import Advance
from ottla.server.storage.fs.file_names import (
    LEADER_EPOCHS,
    LOG_SUFFIX,
    PARTITION_METADATA,
    POSITIONS_NAME,
    SNAPSHOT_SUFFIX,
    file_offsets,
    is_log_file,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.jafka.index import indexed_end, indexed_range
from ottla.server.storage.jafka.scan import invalid_ranges
from ottla.server.storage.jafka.segment import find_starts, segment_path
from ottla.server.storage.log.producer_state import CorruptSnapshot, decode_snapshot
from ottla.server.storage.log.scan import NO_FOLLOWING, Intact, Invalid, SegmentScanner, intact_prefix
from ottla.server.storage.log.segment import format_offset
from ottla.server.storage.logdir.checkpoint_files import CorruptCheckpoint, parse_leader_epochs
from ottla.server.storage.tools.derived_checks import EpochCheck, IndexCheck, Transactions
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.repair_segments import Edit


class BatchEnd(NamedTuple):
    path: str
    end: int


class WholeSegment(NamedTuple):
    """A segment without invalid bytes."""

    size_bytes: int
    end_offset: int


@dataclass
class PartitionFiles:
    """What is wrong in a partition's directory, oldest segment first."""

    damage: list[Finding] = field(default_factory=list)
    """Invalid bytes in segments, and segments in Jafka's format that do not fit together."""
    derived: list[Finding] = field(default_factory=list)
    """Indexes, producer snapshots and leader epochs."""
    tail: list[Finding] = field(default_factory=list)
    """The part of `damage` that no intact batch follows."""
    tail_start: Invalid | None = None
    jafka_tail: Finding | None = None
    """The same in Jafka's format, if it lies beyond the index of positions."""
    last_batch: BatchEnd | None = None
    end_offset: int | None = 0
    """Where the last segment's batches end, or None if invalid bytes follow them."""
    displaced: Edit | None = None
    """What corrects the base offset of the last batch, if that is wrong."""
    doubts: list[Finding] = field(default_factory=list)


@dataclass
class _Checked:
    """The result of scanning one `.log`."""

    end_offset: int
    intact_end: int = 0
    """The position after the last intact batch."""
    last_batch: Intact | None = None
    skipped_offsets: int = 0
    """How many offsets are missing before that batch."""
    invalid: list[Invalid] = field(default_factory=list)


def read_partition(
    filesystem: FileSystem,
    directory: str,
    *,
    skips_active_indexes: bool = False,
    advance: Advance = lambda _: None,
    whole_segments: Mapping[str, WholeSegment] | None = None,
    durable_offset: int = 0,
    epochs: EpochCheck | None = None,
) -> PartitionFiles:
    """Read a partition's directory. Raises `OSError`.

    A running broker keeps the active segment's indexes in memory, so skip them after a crash. With `whole_segments`,
    those are not read again, and the derived files are not read at all.
    """
    found, transactions = PartitionFiles(), Transactions()
    names = set(filter(is_log_file, filesystem.list(directory)))
    bases = file_offsets(names, LOG_SUFFIX)
    for base_offset, following in zip(bases, [*bases[1:], NO_FOLLOWING], strict=False):
        stem = f"{directory}/{format_offset(base_offset)}"
        path, size_bytes = stem + LOG_SUFFIX, filesystem.size(stem + LOG_SUFFIX)
        whole = (whole_segments or {}).get(path)
        is_skipped = whole_segments is not None or (skips_active_indexes and following == NO_FOLLOWING)
        indexes = None if is_skipped else IndexCheck(filesystem, stem, base_offset, transactions)
        if whole is not None and whole.size_bytes == size_bytes and whole.end_offset <= following:
            checked = _Checked(whole.end_offset, size_bytes)
        else:  # the journal may have extended it, or a damaged offset lets it overlap the next segment
            checked = _check_log(filesystem, path, range(base_offset, following), indexes, epochs)
        _note_batches(found, path, checked)
        if following == NO_FOLLOWING:
            found.displaced = _find_displaced(path, checked, durable_offset)
        if indexes is not None:  # an entry may point to a damaged batch, and a lost marker spoils all later ones
            found.derived += indexes.unreadable if found.damage else indexes.findings()
        advance(size_bytes)
    names.discard(format_offset(0) + SNAPSHOT_SUFFIX)  # no producer has state before offset 0, so nothing syncs it
    first_snapshot = f"{directory}/{format_offset(min(bases, default=0))}{SNAPSHOT_SUFFIX}"
    for name in sorted(names) if whole_segments is None else ():
        if name.endswith(SNAPSHOT_SUFFIX):
            found.derived += _check_snapshot(filesystem, f"{directory}/{name}")
        elif name == LEADER_EPOCHS:
            found.derived += _check_epochs(filesystem, f"{directory}/{name}")
    if any(one.path == first_snapshot for one in found.derived):
        found.doubts.append(Finding(first_snapshot, "had the only record of the producers before the first segment"))
    _check_jafka_segments(filesystem, directory, found, advance)
    if not bases and PARTITION_METADATA in names:  # a Jafka server's log has no index yet, and a copy needs none
        _check_jafka_start(filesystem, directory, found)
    return found


def read_whole_segment(filesystem: FileSystem, path: str, base_offset: int) -> WholeSegment | None:
    """Return None if a segment has invalid bytes. Raises `OSError`."""
    prefix = intact_prefix(filesystem, dirname(path), base_offset)
    return WholeSegment(prefix.size_bytes, prefix.end_offset) if prefix.is_whole else None


def _note_batches(found: PartitionFiles, path: str, checked: _Checked) -> None:
    if checked.intact_end:
        found.tail, found.tail_start, found.last_batch = [], None, BatchEnd(path, checked.intact_end)
    found.end_offset = checked.end_offset
    for one in checked.invalid:
        problem = f"byte {one.position}: {one.defect.value} (offset {one.first_offset})"
        found.damage.append(Finding(path, problem, one.end - one.position))
        if one.position >= checked.intact_end:
            found.tail.append(found.damage[-1])
            found.tail_start, found.end_offset = found.tail_start or one, None


def _check_log(
    filesystem: FileSystem, path: str, offsets: range, indexes: IndexCheck | None, epochs: EpochCheck | None
) -> _Checked:
    checked = _Checked(offsets.start)
    with closing(filesystem.open(path)) as file:
        for piece in SegmentScanner(file, offsets.start, offsets.stop).pieces():
            if isinstance(piece, Invalid):
                checked.invalid.append(piece)
                continue
            is_adjacent = piece.position == checked.intact_end
            checked.skipped_offsets = piece.base_offset - checked.end_offset if is_adjacent else 0
            checked.last_batch, checked.end_offset, checked.intact_end = piece, piece.next_offset, piece.end
            if indexes is not None:
                indexes.note(piece)
            if epochs is not None:
                epochs.note(path, piece)
    return checked


def _find_displaced(path: str, checked: _Checked, durable_offset: int) -> Edit | None:
    """No checksum covers a base offset, and no later batch shows that the last one's is too high.

    But suppose that offset 10 is next, a batch of five records claims to begin at 74, and the durable offset is 15.
    A real gap cannot have a durable offset inside it, because that offset was once the end of the log.
    """
    last = checked.last_batch
    if last is None or not checked.skipped_offsets or last.next_offset - checked.skipped_offsets != durable_offset:
        return None
    base_offset = last.base_offset - checked.skipped_offsets
    reason = f"the last batch has the base offset {last.base_offset} (expected {base_offset})"
    return Edit(path, last.position, last.position + BATCH_LENGTH_AT, base_offset.to_bytes(8, "big"), reason)


def _check_snapshot(filesystem: FileSystem, path: str) -> Iterator[Finding]:
    try:
        decode_snapshot(filesystem.read(path))
    except CorruptSnapshot as error:
        yield Finding(path, str(error))


def _check_epochs(filesystem: FileSystem, path: str) -> Iterator[Finding]:
    try:
        parse_leader_epochs(filesystem.read(path).decode("utf-8", "replace"), path)
    except CorruptCheckpoint as error:
        yield Finding(path, str(error).removeprefix(path).strip())


def _check_jafka_segments(filesystem: FileSystem, directory: str, found: PartitionFiles, advance: Advance) -> None:
    starts = find_starts(filesystem, directory)
    if not starts:
        return
    expected, flushed_end = starts[0], indexed_end(filesystem, directory)
    for start in starts:
        path = segment_path(directory, start)
        if start != expected:
            found.damage.append(Finding(path, f"begins at {start}, and the segment before it ends at {expected}"))
        size_bytes = filesystem.size(path)
        expected = start + size_bytes
        with closing(filesystem.open(path)) as file:
            for invalid in invalid_ranges(file):
                is_incomplete = invalid.end == size_bytes and not invalid.is_one_message
                problem = "incomplete message" if is_incomplete else "corrupt message"
                finding = Finding(path, f"byte {invalid.position}: {problem}", invalid.end - invalid.position)
                found.damage.append(finding)
                if start == starts[-1] and invalid.end == size_bytes and start + invalid.position >= flushed_end:
                    found.jafka_tail = finding
        advance(size_bytes)
    if expected < flushed_end:
        problem = f"ends at position {expected} (expected at least {flushed_end})"
        found.damage.append(Finding(segment_path(directory, starts[-1]), problem))


def _check_jafka_start(filesystem: FileSystem, directory: str, found: PartitionFiles) -> None:
    """Only the first entry of the index of positions says where a log in Jafka's format starts, and at which offset."""
    starts, indexed = find_starts(filesystem, directory), indexed_range(filesystem, directory)
    if indexed is None:
        if any(start + filesystem.size(segment_path(directory, start)) for start in starts):
            problem = "is missing or corrupt, so the next start numbers the messages from offset 0"
            found.damage.append(Finding(f"{directory}/{POSITIONS_NAME}", problem))
    elif indexed.start < min(starts, default=indexed.stop):  # retention on a full disk leaves that too
        found.doubts.append(Finding(directory, f"the messages from position {indexed.start} on may be lost"))
