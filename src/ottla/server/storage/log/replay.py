"""Validates the batches of a segment, and rebuilds what is derived from them."""

import logging
from contextlib import suppress

from ottla.common.records.batch import RecordBatch
from ottla.common.records.control import marker_of
from ottla.errors import KafkaError
from ottla.server.storage.fs.file_names import LOG_SUFFIX
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.producer_append import apply_batch
from ottla.server.storage.log.producer_state import BatchMetadata, ProducerStates
from ottla.server.storage.log.resume_points import ResumePoint
from ottla.server.storage.log.scan import NO_FOLLOWING, SegmentScanner
from ottla.server.storage.log.segment import Segment, walk_batches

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
    scanner = SegmentScanner(file, segment.base_offset, NO_FOLLOWING if following is None else following)
    try:
        for span in walk_batches(file, segment.size_bytes, size_bytes):
            batch = scanner.check_content(span) if following is None else scanner.check(span, segment.next_offset)
            if isinstance(batch, RecordBatch):
                if batch.partition_leader_epoch > epochs.latest_epoch:
                    epochs.replay(batch.partition_leader_epoch, batch.base_offset)
                replay_batch(producers, segment, batch)
            segment.note_batch(span.size_bytes, span.last_offset, span.max_timestamp_ms, beyond_limit=True)
    except (KafkaError, ValueError) as error:
        _log.warning("%s%s: %s", segment.path, LOG_SUFFIX, error)
    with suppress(ValueError):  # decreasing offsets, on which Kafka's startup fails here
        segment.end_time_index()
    segment.forget_tail()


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
