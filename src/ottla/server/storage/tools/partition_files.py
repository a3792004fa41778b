"""Reads all of a partition's files, and says what is wrong with each. `verify.py` decides what that means.

This finds what startup after a clean shutdown does not check: flipped bits, wrong index entries, and aborted
transactions missing from the transaction index.
"""

from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from posixpath import dirname
from typing import Final, NamedTuple

from ottla.common.records.batch import RecordBatch
from ottla.common.records.control import ControlType, marker_of
from ottla.server.storage.byte_progress import Advance
from ottla.server.storage.fs.file_names import (
    LEADER_EPOCHS,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    file_offsets,
    is_log_file,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.jafka.index import indexed_end
from ottla.server.storage.jafka.scan import invalid_ranges
from ottla.server.storage.jafka.segment import find_starts, segment_path
from ottla.server.storage.log.index import CorruptIndex, OffsetIndex, TimeIndex
from ottla.server.storage.log.producer_state import CorruptSnapshot, decode_snapshot
from ottla.server.storage.log.scan import NO_FOLLOWING, Invalid, SegmentScanner, intact_prefix
from ottla.server.storage.log.segment import format_offset
from ottla.server.storage.log.txn_index import TransactionIndex
from ottla.server.storage.logdir.checkpoint_files import CorruptCheckpoint, parse_leader_epochs
from ottla.server.storage.tools.finding import Finding

_ANY_SIZE: Final = 2**31 - 1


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


@dataclass
class _Checked:
    """The result of scanning one `.log`."""

    end_offset: int
    intact_end: int = 0
    """The position after the last intact batch."""
    positions: dict[int, int] = field(default_factory=dict)
    """Last offset of each batch to its position."""
    aborts: dict[int, tuple[int, int]] = field(default_factory=dict)
    """By marker offset, each aborted transaction's producer id and its first offset in this segment."""
    invalid: list[Invalid] = field(default_factory=list)


def read_partition(
    filesystem: FileSystem,
    directory: str,
    *,
    skips_active_indexes: bool = False,
    advance: Advance = lambda _: None,
    whole_segments: Mapping[str, WholeSegment] | None = None,
) -> PartitionFiles:
    """Read a partition's directory. Raises `OSError`.

    A running broker keeps the active segment's indexes in memory, so skip them after a crash. With `whole_segments`,
    those are not read again, and the derived files are not read at all.
    """
    found = PartitionFiles()
    names = set(filter(is_log_file, filesystem.list(directory)))
    bases = file_offsets(names, LOG_SUFFIX)
    for base_offset, following in zip(bases, [*bases[1:], NO_FOLLOWING], strict=False):
        stem = f"{directory}/{format_offset(base_offset)}"
        path, size_bytes = stem + LOG_SUFFIX, filesystem.size(stem + LOG_SUFFIX)
        whole = (whole_segments or {}).get(path)
        if whole is not None and whole.size_bytes == size_bytes and whole.end_offset <= following:
            checked = _Checked(whole.end_offset, size_bytes)
        else:  # the journal may have extended it, or a damaged offset lets it overlap the next segment
            checked = _check_log(filesystem, path, base_offset, following)
        _note_batches(found, path, checked)
        if whole_segments is None and not (skips_active_indexes and following == NO_FOLLOWING):
            found.derived += _check_indexes(filesystem, stem, base_offset, checked)
            found.derived += _check_txn_index(filesystem, stem + TXN_INDEX_SUFFIX, base_offset, checked)
        advance(size_bytes)
    names.discard(format_offset(0) + SNAPSHOT_SUFFIX)  # no producer has state before offset 0, so nothing syncs it
    for name in sorted(names) if whole_segments is None else ():
        if name.endswith(SNAPSHOT_SUFFIX):
            found.derived += _check_snapshot(filesystem, f"{directory}/{name}")
        elif name == LEADER_EPOCHS:
            found.derived += _check_epochs(filesystem, f"{directory}/{name}")
    _check_jafka_segments(filesystem, directory, found, advance)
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


def _check_log(filesystem: FileSystem, path: str, base_offset: int, following: int) -> _Checked:
    checked = _Checked(base_offset)
    open_txns: dict[int, int] = {}
    with closing(filesystem.open(path)) as file:
        for piece in SegmentScanner(file, base_offset, following).pieces():
            if isinstance(piece, Invalid):
                checked.invalid.append(piece)
                continue
            checked.end_offset, checked.intact_end = piece.next_offset, piece.end
            checked.positions[checked.end_offset - 1] = piece.position
            if isinstance(piece.batch, RecordBatch) and piece.batch.has_producer_id:
                _note_txn(piece.batch, open_txns, checked)
    return checked


def _note_txn(batch: RecordBatch, open_txns: dict[int, int], checked: _Checked) -> None:
    if not batch.is_control:
        if batch.is_transactional:
            open_txns.setdefault(batch.producer_id, batch.base_offset)
        return
    marker = marker_of(batch)
    if marker is not None and marker.type is ControlType.ABORT and batch.producer_id in open_txns:
        checked.aborts[batch.last_offset] = batch.producer_id, open_txns[batch.producer_id]
    open_txns.pop(batch.producer_id, None)


def _check_indexes(filesystem: FileSystem, stem: str, base_offset: int, checked: _Checked) -> Iterator[Finding]:
    log_bytes = filesystem.size(stem + LOG_SUFFIX)
    offsets = OffsetIndex(filesystem, stem + OFFSET_INDEX_SUFFIX, base_offset, _ANY_SIZE)
    times = TimeIndex(filesystem, stem + TIME_INDEX_SUFFIX, base_offset, _ANY_SIZE)
    is_readable = True
    for index in (offsets, times):
        try:
            index.load()
            if isinstance(index, OffsetIndex):
                index.check_order(log_bytes)
            else:
                index.check_order()
        except FileNotFoundError:
            is_readable = False
            yield Finding(index.path, "is missing")
        except CorruptIndex as error:
            is_readable = False
            yield Finding(index.path, str(error).removeprefix(index.path).strip())
    if not is_readable:
        return
    wrong = [entry for entry in offsets.entries() if checked.positions.get(entry.offset) not in (None, entry.position)]
    if wrong:
        yield Finding(offsets.path, f"has {len(wrong)} wrong positions, the first for offset {wrong[0].offset}")


def _check_txn_index(filesystem: FileSystem, path: str, base_offset: int, checked: _Checked) -> Iterator[Finding]:
    index = TransactionIndex(filesystem, path, base_offset)
    try:
        index.load()
    except CorruptIndex as error:
        yield Finding(path, str(error).removeprefix(path).strip())
        return
    indexed = {(txn.last_offset, txn.producer_id): txn.first_offset for txn in index}
    missing = [last for last, (one, first) in checked.aborts.items() if indexed.get((last, one), last) > first]
    if missing:
        yield Finding(path, f"lacks the transaction aborted at offset {min(missing)}")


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
