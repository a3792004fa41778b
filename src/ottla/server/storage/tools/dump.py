"""Dump the files of a log directory as rows, without modifying them.

Logs and metadata snapshots yield batches and records, indexes yield entries, producer snapshots yield producers, and
text files yield lines. A `RecordReader` decodes records. Corruption yields a `{"problem": ...}` row, which ends the
dump of a log.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from ottla.common.records.batch import RecordBatch
from ottla.common.records.control import ControlType, control_type_of, marker_of
from ottla.common.records.legacy import LegacyBatch
from ottla.common.records.record import Record
from ottla.errors import KafkaError
from ottla.server.storage.fs.file_names import (
    INVENTORY,
    LOG_SUFFIX,
    METADATA_SNAPSHOT_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    SNAPSHOT_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
)
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.log.index import CorruptIndex, OffsetIndex, TimeIndex
from ottla.server.storage.log.producer_state import CorruptSnapshot, ProducerState, decode_snapshot
from ottla.server.storage.log.segment import CURRENT_MAGIC, walk_batches
from ottla.server.storage.log.txn_index import TransactionIndex

type Row = dict[str, Any]
type RecordReader = Callable[[Record], Row]
"""Decodes a record into a row, or reports why it cannot."""

_ANY_SIZE: Final = 2**31 - 1


class NothingToShow(ValueError):
    """The file type cannot be dumped."""


def dump_file(filesystem: FileSystem, path: str, read_record: RecordReader | None = None) -> Iterator[Row]:
    """Yield the rows of a file. Raises `OSError`, `NothingToShow`."""
    name = path.rpartition("/")[2]
    if name.endswith((LOG_SUFFIX, METADATA_SNAPSHOT_SUFFIX)):
        yield from dump_log(filesystem, path, read_record)
    elif name.endswith(SNAPSHOT_SUFFIX):
        yield from dump_producers(filesystem, path)
    elif name.endswith((OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX)):
        yield from dump_index(filesystem, path)
    elif name.endswith(("-checkpoint", ".metadata", ".properties", "quorum-state", "cleanshutdown", INVENTORY)):
        for line in filesystem.read(path).decode("utf-8", "replace").splitlines():
            yield {"line": line}
    else:
        raise NothingToShow(f"{name} is not a log, index, snapshot or checkpoint file")


# ---- logs


def dump_log(filesystem: FileSystem, path: str, read_record: RecordReader | None) -> Iterator[Row]:
    """Yield a row per batch, followed by one per record if `read_record` is given."""
    file = filesystem.open(path)
    try:
        yield from _batch_rows(file, read_record)
    finally:
        file.close()


def _batch_rows(file: File, read_record: RecordReader | None) -> Iterator[Row]:
    size_bytes, end = file.size(), 0
    try:
        for span in walk_batches(file, 0, size_bytes):
            data = file.pread(span.size_bytes, span.position)
            batch = RecordBatch(data) if span.magic >= CURRENT_MAGIC else LegacyBatch(data)
            yield describe_batch(batch, span.position)
            end = span.position + span.size_bytes
            if read_record is not None:
                for record in batch.records():
                    yield _record_row(batch, record, read_record)
    except (KafkaError, ValueError) as error:
        yield {"position": end, "problem": str(error)}
        return
    if end < size_bytes:
        yield {"position": end, "problem": f"incomplete batch of {size_bytes - end} bytes"}


def describe_batch(batch: RecordBatch | LegacyBatch, position: int) -> Row:
    row: Row = {
        "position": position,
        "base_offset": batch.base_offset,
        "last_offset": batch.last_offset,
        "size": batch.size_in_bytes,
        "magic": batch.magic,
        "codec": batch.codec.name.lower(),
        "max_timestamp": batch.max_timestamp,
        "crc": batch.crc,
        "is_valid": batch.is_crc_valid(),
    }
    if isinstance(batch, RecordBatch):
        row |= {
            "count": batch.count,
            "leader_epoch": batch.partition_leader_epoch,
            "timestamp_type": batch.timestamp_type.name,
            "is_transactional": batch.is_transactional,
            "is_control": batch.is_control,
            "delete_horizon": batch.delete_horizon_ms,
        }
        if batch.has_producer_id:
            row |= {
                "producer_id": batch.producer_id,
                "producer_epoch": batch.producer_epoch,
                "base_sequence": batch.base_sequence,
                "last_sequence": batch.last_sequence,
            }
    return row


def _record_row(batch: RecordBatch | LegacyBatch, record: Record, read_record: RecordReader) -> Row:
    row: Row = {"offset": record.offset, "timestamp": record.timestamp}
    if isinstance(batch, RecordBatch) and batch.is_control:
        return row | _control_row(batch, record)
    return row | read_record(record)


def _control_row(batch: RecordBatch, record: Record) -> Row:
    kind = control_type_of(record)
    row: Row = {"control": kind.name}
    if kind in (ControlType.ABORT, ControlType.COMMIT):
        marker = marker_of(batch)
        row["coordinator_epoch"] = None if marker is None else marker.coordinator_epoch
    return row


def plain_record(record: Record) -> Row:
    """The `RecordReader` for user topics: printable UTF-8 as text, anything else as hex."""
    row: Row = {"key": _readable(record.key), "value": _readable(record.value)}
    if record.headers:
        row["headers"] = [[_readable_text(name), _readable(value)] for name, value in record.headers]
    return row


def _readable(data: bytes | None) -> str | None:
    if data is None:
        return None
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return "0x" + data.hex()
    return text if text.isprintable() else "0x" + data.hex()


def _readable_text(name: object) -> str:
    return (
        name
        if isinstance(name, str)
        else bytes(name).decode("utf-8", "replace")
        if isinstance(name, bytes)
        else str(name)
    )


# ---- snapshots and indexes


def dump_producers(filesystem: FileSystem, path: str) -> Iterator[Row]:
    try:
        states = decode_snapshot(filesystem.read(path))
    except CorruptSnapshot as error:
        yield {"problem": str(error)}
        return
    for state in states:
        yield _describe_producer(state)


def _describe_producer(state: ProducerState) -> Row:
    newest = state.batches[-1] if state.batches else None
    return {
        "producer_id": state.producer_id,
        "producer_epoch": state.producer_epoch,
        "coordinator_epoch": state.coordinator_epoch,
        "last_sequence": state.last_sequence,
        "last_offset": None if newest is None else newest.last_offset,
        "last_timestamp": state.last_timestamp_ms,
        "current_txn_first_offset": state.current_txn_first_offset,
    }


def dump_index(filesystem: FileSystem, path: str) -> Iterator[Row]:
    """Yield the entries of an index of any of the three kinds."""
    base_offset = _base_offset(path)
    index: OffsetIndex | TimeIndex | TransactionIndex
    if path.endswith(TXN_INDEX_SUFFIX):
        index = TransactionIndex(filesystem, path, base_offset)
    elif path.endswith(TIME_INDEX_SUFFIX):
        index = TimeIndex(filesystem, path, base_offset, _ANY_SIZE)
    else:
        index = OffsetIndex(filesystem, path, base_offset, _ANY_SIZE)
    problem: str | None = None
    try:
        if isinstance(index, TransactionIndex):
            index.load()
            if index.is_short and filesystem.size(path):
                problem = f"{path} ends in a partial entry"
        else:
            index.load_preallocated()
            if isinstance(index, OffsetIndex):
                index.check_order(log_bytes=_ANY_SIZE)
            else:
                index.check_order()
    except CorruptIndex as error:
        problem = str(error)
    entries = list(index) if isinstance(index, TransactionIndex) else index.entries()
    for entry in entries:
        yield entry._asdict()
    if problem is not None:
        yield {"problem": problem}


def _base_offset(path: str) -> int:
    stem = path.rpartition("/")[2].partition(".")[0]
    return int(stem) if stem.isdecimal() else 0
