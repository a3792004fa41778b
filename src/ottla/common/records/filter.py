"""Filter record batches for compaction.

The caller decides which records to retain. A batch keeps its base and last offset, producer fields and codec, so that
offsets and sequences stay consistent. On the first pass, a batch with tombstones or with the marker of an empty
transaction gets a delete horizon in place of its base timestamp (KIP-534).

Fully retained batches are copied unchanged. Partly retained messages of magic 0 and 1 become v2 batches.

A small compressed batch can hold millions of records and headers, so records are decoded one at a time.
"""

from collections.abc import Callable, Iterable, Iterator
from enum import Enum
from typing import Final, Protocol

from ottla.common.records.batch import (
    CONTROL_BIT,
    TIMESTAMP_TYPE_BIT,
    TRANSACTIONAL_BIT,
    RecordBatch,
)
from ottla.common.records.builder import BatchBuilder, assemble
from ottla.common.records.cursor import RecordCursor
from ottla.common.records.legacy import LegacyBatch
from ottla.common.records.record import Record
from ottla.model import NO_TIMESTAMP_MS, TimestampType

PAUSE_EVERY_BYTES: Final = 32 * 1024

type Pause = Callable[[], None]
"""Called after every `PAUSE_EVERY_BYTES` of a batch's records, because compiled loops never release the GIL."""


class BatchRetention(Enum):
    """Whether to retain a batch."""

    DELETE = 1
    """Delete it without reading its records."""
    RETAIN_EMPTY = 2
    """Retain the header even without records: it holds a producer's last sequence."""
    DELETE_EMPTY = 3
    """Delete it if no record is retained."""


class RetentionFilter(Protocol):
    """Decides which batches and records to retain."""

    def check_batch(self, batch: RecordBatch | LegacyBatch) -> tuple[BatchRetention, bool]:
        """Return the batch's retention, and whether it is the marker of a transaction with no data left."""

    def should_retain(self, batch: RecordBatch | LegacyBatch, record: Record) -> bool:
        """Return whether to retain a record. Records of v2 batches are outlines, without values or headers."""


def filter_batches(
    batches: Iterable[RecordBatch | LegacyBatch],
    retention: RetentionFilter,
    *,
    now_ms: int,
    delete_retention_ms: int,
    pause: Pause | None = None,
) -> list[bytes]:
    """Return what `retention` retains of the batches.

    Retained tombstones expire `delete_retention_ms` after `now_ms`. Raises `CorruptMessage` or `InvalidRecord`.
    """
    kept: list[bytes] = []
    horizon_ms = min(now_ms + delete_retention_ms, (1 << 63) - 1)
    for batch in batches:
        fate, is_marker_of_nothing = retention.check_batch(batch)
        if fate == BatchRetention.DELETE:
            continue
        is_retained: list[bool] = []
        has_tombstone = False
        for record in outlines(batch, pause):
            retains = retention.should_retain(batch, record)
            is_retained.append(retains)
            has_tombstone = has_tombstone or (retains and record.value is None)
        count = is_retained.count(True)
        lacks_horizon = isinstance(batch, RecordBatch) and not batch.has_delete_horizon
        needs_horizon = lacks_horizon and (is_marker_of_nothing or has_tombstone)
        if count and count == len(is_retained) and not needs_horizon:
            kept.append(bytes(batch.buffer))
        elif count:
            kept.append(_rebuild(batch, _pick(batch, is_retained, pause), horizon_ms if needs_horizon else None))
        elif fate == BatchRetention.RETAIN_EMPTY and isinstance(batch, RecordBatch):
            kept.append(_empty_batch(batch))
    return kept


def outlines(batch: RecordBatch | LegacyBatch, pause: Pause | None = None) -> Iterator[Record]:
    """Yield the records of a legacy batch, or the outlines of a v2 batch's. Raises as `RecordBatch.decode`."""
    if isinstance(batch, RecordBatch):
        for cursor in _visit(batch, pause):
            yield cursor.outline()
    else:
        yield from batch.records()


def _pick(batch: RecordBatch | LegacyBatch, is_wanted: list[bool], pause: Pause | None) -> Iterator[Record]:
    """Fully decode the selected records."""
    if isinstance(batch, RecordBatch):
        for index, cursor in enumerate(_visit(batch, pause)):
            if is_wanted[index]:
                yield cursor.decode()
    else:
        for index, record in enumerate(batch.records()):
            if is_wanted[index]:
                yield record


def _visit(batch: RecordBatch, pause: Pause | None) -> Iterator[RecordCursor]:
    """Yield one cursor at each record."""
    cursor = RecordCursor(batch, batch.payload())
    paused_at = 0
    while cursor.advance():
        yield cursor
        if pause is not None and int(cursor.end) - paused_at >= PAUSE_EVERY_BYTES:
            paused_at = int(cursor.end)
            pause()


def _rebuild(batch: RecordBatch | LegacyBatch, retained: Iterator[Record], horizon_ms: int | None) -> bytes:
    """Rebuild a batch that loses records or gains a delete horizon. At least one record is retained."""
    record = next(retained)
    base_offset = batch.base_offset if isinstance(batch, RecordBatch) else int(record.offset)
    builder = _builder_like(batch, base_offset, horizon_ms)
    builder.append_at(record.offset - base_offset, record.timestamp, record.key, record.value, record.headers)
    for record in retained:
        builder.append_at(record.offset - base_offset, record.timestamp, record.key, record.value, record.headers)
    builder.extend_to(batch.last_offset - base_offset)
    if batch.timestamp_type == TimestampType.LOG_APPEND_TIME:
        builder.set_append_time(batch.max_timestamp)
    return builder.build()


def _builder_like(batch: RecordBatch | LegacyBatch, base_offset: int, horizon_ms: int | None) -> BatchBuilder:
    builder = BatchBuilder(codec=batch.codec, base_offset=base_offset)
    if isinstance(batch, RecordBatch):
        builder.leader_epoch = batch.partition_leader_epoch
        builder.producer_id = batch.producer_id
        builder.producer_epoch = batch.producer_epoch
        builder.base_sequence = batch.base_sequence
        builder.is_transactional = batch.is_transactional
        builder.is_control = batch.is_control
        if horizon_ms is None:
            horizon_ms = batch.delete_horizon_ms
    if horizon_ms is not None:
        builder.set_delete_horizon(horizon_ms)
    return builder


def _empty_batch(batch: RecordBatch) -> bytes:
    """Return the batch without its records, which preserves its producer's sequence."""
    return assemble(
        b"",
        base_offset=batch.base_offset,
        leader_epoch=batch.partition_leader_epoch,
        attributes=batch.attributes & (TIMESTAMP_TYPE_BIT | TRANSACTIONAL_BIT | CONTROL_BIT),
        last_offset_delta=batch.last_offset_delta,
        base_timestamp=NO_TIMESTAMP_MS,
        max_timestamp=batch.max_timestamp,
        producer_id=batch.producer_id,
        producer_epoch=batch.producer_epoch,
        base_sequence=batch.base_sequence,
        count=0,
    )
