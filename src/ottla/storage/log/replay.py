"""Validates the batches of a segment, and rebuilds what is derived from them."""

from __future__ import annotations

import logging
from contextlib import suppress

from ottla.errors import CorruptMessage, InvalidRecord, KafkaError
from ottla.records.batch import HEADER_BYTES, RecordBatch
from ottla.records.control import marker_of
from ottla.records.legacy import LegacyBatch
from ottla.storage.log.leader_epochs import LeaderEpochs
from ottla.storage.log.producer_append import apply_batch
from ottla.storage.log.producer_state import BatchMetadata, ProducerStates
from ottla.storage.log.resume_points import ResumePoint
from ottla.storage.log.scan import SegmentScanner
from ottla.storage.log.segment import (
    CURRENT_MAGIC,
    LOG_SUFFIX,
    BatchSpan,
    Segment,
    walk_batches,
)

_log = logging.getLogger(__name__)


def recover_segment(
    segment: Segment, producers: ProducerStates, epochs: LeaderEpochs, *, stores_indexes: bool = True
) -> int:
    """Replay a segment that has another copy, truncating it at the first invalid batch as Kafka does.

    Returns the number of bytes truncated.
    """
    size_bytes = segment.size_bytes
    replay_segment(segment, producers, epochs, None)
    removed = size_bytes - segment.size_bytes
    if stores_indexes or removed:
        segment.store_indexes()
    if removed:
        segment.trim()
    return removed


def replay_segment(
    segment: Segment,
    producers: ProducerStates,
    epochs: LeaderEpochs,
    following: int | None,
    resume: ResumePoint | None = None,
) -> None:
    """Rebuild indexes, producer state and leader epochs in memory. `segment` ends before the first invalid batch.

    With the `following` segment's base offset, batches that are out of order are invalid too. Those before `resume`
    are not read.
    """
    size_bytes = segment.size_bytes
    file = segment.file.get()
    segment.reset()
    segment.txn_index.clear()
    if resume is not None:
        resume.restore(segment, producers)
    try:
        for span in walk_batches(file, segment.size_bytes, size_bytes):
            if following is not None:
                _check_frame(segment, span, following)
            batch = _check_batch(segment, span, file.pread(span.size_bytes, span.position))
            if batch is not None:
                if batch.partition_leader_epoch > epochs.latest_epoch:
                    epochs.replay(batch.partition_leader_epoch, batch.base_offset)
                replay_batch(producers, segment, batch)
            segment.note_batch(span.size_bytes, span.last_offset, span.max_timestamp_ms, beyond_limit=True)
    except (KafkaError, ValueError) as error:
        _log.warning("%s%s: %s", segment.path, LOG_SUFFIX, error)
    with suppress(ValueError):  # decreasing offsets, on which Kafka's startup fails here
        segment.end_time_index()
    segment.forget_tail()


def _check_frame(segment: Segment, span: BatchSpan, following: int) -> None:
    """Raise `InvalidRecord` for a corrupt base offset or magic, which the checksum misses."""
    if span.magic > CURRENT_MAGIC:
        raise InvalidRecord(f"the batch at position {span.position} has unknown magic {span.magic}")
    if span.last_offset >= following:
        raise InvalidRecord(f"the batch at position {span.position} overlaps segment {following}")
    if span.base_offset == segment.next_offset:
        return
    scanner = SegmentScanner(segment.file.get(), segment.base_offset, following)
    if scanner.intact_at(span.position, segment.next_offset) is None:
        raise InvalidRecord(
            f"the batch at position {span.position} has base offset {span.base_offset} (expected {segment.next_offset})"
        )


def _check_batch(segment: Segment, span: BatchSpan, data: bytes) -> RecordBatch | None:
    """Return the view of a v2 batch, None for an older one. Raises `CorruptMessage`, `InvalidRecord`."""
    if not segment.can_hold(span.last_offset):
        raise InvalidRecord(f"offset {span.last_offset} is outside the range of segment {segment.base_offset}")
    if span.magic < CURRENT_MAGIC:
        if not LegacyBatch(data).is_crc_valid():
            raise CorruptMessage(f"the message at position {span.position} fails its checksum")
        return None
    if span.size_bytes < HEADER_BYTES:
        raise CorruptMessage(f"the batch at position {span.position} is too short: {span.size_bytes} bytes")
    batch = RecordBatch(data)
    if not batch.is_crc_valid():
        raise CorruptMessage(f"the batch at position {span.position} fails its checksum")
    return batch


def replay_batch(producers: ProducerStates, segment: Segment | None, batch: RecordBatch) -> None:
    """Apply a stored batch to producer state. `segment` receives an aborted transaction."""
    if not batch.has_producer_id:
        return
    metadata = BatchMetadata(
        batch.producer_id,
        batch.producer_epoch,
        batch.base_sequence,
        batch.base_offset,
        batch.last_offset,
        batch.max_timestamp,
        batch.is_transactional,
    )
    marker = marker_of(batch) if batch.is_control else None
    apply_batch(producers, segment, metadata, marker, is_control=batch.is_control)
