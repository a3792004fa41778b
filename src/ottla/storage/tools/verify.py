"""Verify a partition's files by reading all of them, without modifying any.

This finds what startup after a clean shutdown does not check: flipped bits, wrong index entries, and aborted
transactions missing from the transaction index.
"""

from collections.abc import Iterator
from contextlib import closing
from typing import Final, NamedTuple

from ottla.model import METADATA_TOPIC
from ottla.records.batch import RecordBatch
from ottla.records.control import ControlType, marker_of
from ottla.storage.fs.file_names import (
    LEADER_EPOCHS,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    file_offsets,
    is_log_file,
)
from ottla.storage.fs.files import FileSystem
from ottla.storage.jafka.index import indexed_end
from ottla.storage.jafka.scan import invalid_ranges
from ottla.storage.jafka.segment import find_starts, segment_path
from ottla.storage.log.index import CorruptIndex, OffsetIndex, TimeIndex
from ottla.storage.log.producer_state import CorruptSnapshot, decode_snapshot
from ottla.storage.log.scan import NO_FOLLOWING, Invalid, SegmentScanner
from ottla.storage.log.segment import format_offset
from ottla.storage.log.txn_index import TransactionIndex
from ottla.storage.logdir.checkpoint_files import CorruptCheckpoint, parse_leader_epochs
from ottla.storage.tools.finding import Finding
from ottla.storage.tools.repair_metadata import plan_metadata_repair

_ANY_SIZE: Final = 2**31 - 1


class _Checked(NamedTuple):
    """The result of scanning one `.log`."""

    positions: dict[int, int]
    """Last offset of each batch to its position."""
    aborts: dict[int, tuple[int, int]]
    """By marker offset, each aborted transaction's producer id and its first offset in this segment."""
    invalid: list[Invalid]


def verify_partition(filesystem: FileSystem, directory: str, *, was_running: bool = False) -> Iterator[Finding]:
    """Yield the problems in a partition's directory, oldest segment first. Raises `OSError`.

    If a broker `was_running`, the active segment's indexes were in its memory, and the next startup rebuilds them.
    """
    names = set(filter(is_log_file, filesystem.list(directory)))
    bases = file_offsets(names, LOG_SUFFIX)
    is_metadata = directory.endswith(f"/{METADATA_TOPIC}-0")
    if is_metadata:
        yield from plan_metadata_repair(filesystem, directory).findings()
    for base_offset, following in zip(bases, [*bases[1:], NO_FOLLOWING], strict=False):
        stem = f"{directory}/{format_offset(base_offset)}"
        checked = _check_log(filesystem, stem + LOG_SUFFIX, base_offset, following)
        for one in () if is_metadata else checked.invalid:
            problem = f"byte {one.position}: {one.defect.value} (offset {one.first_offset})"
            yield Finding(stem + LOG_SUFFIX, problem, one.end - one.position)
        if was_running and following == NO_FOLLOWING:
            break
        yield from _check_indexes(filesystem, stem, base_offset, checked)
        yield from _check_txn_index(filesystem, stem + TXN_INDEX_SUFFIX, base_offset, checked)
    for name in sorted(names):
        if name.endswith(SNAPSHOT_SUFFIX):
            yield from _check_snapshot(filesystem, f"{directory}/{name}")
    if LEADER_EPOCHS in names:
        yield from _check_epochs(filesystem, f"{directory}/{LEADER_EPOCHS}")
    yield from _check_jafka_segments(filesystem, directory)


def _check_log(filesystem: FileSystem, path: str, base_offset: int, following: int) -> _Checked:
    checked = _Checked({}, {}, [])
    open_txns: dict[int, int] = {}
    with closing(filesystem.open(path)) as file:
        for piece in SegmentScanner(file, base_offset, following).pieces():
            if isinstance(piece, Invalid):
                checked.invalid.append(piece)
                continue
            checked.positions[piece.next_offset - 1] = piece.position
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


def _check_jafka_segments(filesystem: FileSystem, directory: str) -> Iterator[Finding]:
    starts = find_starts(filesystem, directory)
    expected = starts[0] if starts else 0
    for start in starts:
        path = segment_path(directory, start)
        if start != expected:
            yield Finding(path, f"begins at {start}, and the segment before it ends at {expected}")
        size_bytes = filesystem.size(path)
        expected = start + size_bytes
        with closing(filesystem.open(path)) as file:
            for invalid in invalid_ranges(file):
                is_incomplete = invalid.end == size_bytes and not invalid.is_one_message
                problem = "incomplete message" if is_incomplete else "corrupt message"
                yield Finding(path, f"byte {invalid.position}: {problem}", invalid.end - invalid.position)
    if starts and expected < (end := indexed_end(filesystem, directory)):
        yield Finding(segment_path(directory, starts[-1]), f"ends at position {expected} (expected at least {end})")
