"""Finds where a partition's copy continues, and checks that the source still has the history that was copied.

The target's log end is the only record of progress. The batch before it is read from both clusters and compared,
because the copy has the target's leader epochs, which say nothing about the source.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from ottla.errors import KafkaError, OffsetNotAvailable
from ottla.mirror.side import NO_RETRIES, Side
from ottla.mirror.survey import COPY_AGAIN
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, NO_LEADER_EPOCH, TopicId, TopicPartition
from ottla.protocol.mirror import FILLER_OFFSETS, PartitionState
from ottla.records.batch import CURRENT_MAGIC, MAGIC_AT, RecordBatch

PARTITIONS_PER_CHECK: Final = 64
"""Bounds the batches that are in memory at once."""


class Pair(NamedTuple):
    """A partition and its topic's ids in both clusters."""

    key: TopicPartition
    source_id: TopicId
    target_id: TopicId
    is_compacted: bool


class ResumePoint(NamedTuple):
    """The target's log end, the source's offsets, and the source's leader epoch just before that end, or -1."""

    end: int
    source_start: int
    source_end: int
    epoch: int = NO_LEADER_EPOCH
    is_empty: bool = False
    """Whether no record has been copied yet."""


class Stop(NamedTuple):
    """Why a partition cannot be copied any further."""

    reason: str
    has_diverged: bool = False


DIVERGED: Final = Stop(
    "the source has lost or replaced records that were copied, as after an unclean election or a restore; the copy is "
    f"kept; {COPY_AGAIN}",
    has_diverged=True,
)


def old_format(offset: int) -> Stop:
    return Stop(
        f"offset {offset} is in a message format from before Kafka 0.11, which cannot be mirrored; trim the topic on "
        "the source, or leave it out with --exclude-topic"
    )


async def find_resume_points(
    source: Side, target: Side, pairs: Sequence[Pair]
) -> dict[TopicPartition, ResumePoint | Stop | KafkaError]:
    """Check at most `PARTITIONS_PER_CHECK` partitions. An error means that the check should be repeated."""
    results: dict[TopicPartition, ResumePoint | Stop | KafkaError] = {}
    states: dict[TopicPartition, PartitionState] = {}
    for key, state in (await target.describe({one.key: one.target_id for one in pairs}, NO_RETRIES)).items():
        if isinstance(state, KafkaError):
            results[key] = state
        elif state.high_watermark < state.log_end:
            results[key] = OffsetNotAvailable("the target has not flushed the last copy yet")
        else:
            states[key] = state
    filled = [one for one in pairs if one.key in states and states[one.key].log_start < states[one.key].log_end]
    copied = await target.batches_at({one.key: (one.target_id, states[one.key].log_end - 1) for one in filled})
    # A new leader withholds its high watermark until that has caught up (KIP-207), so a lower one is a loss.
    ends = await source.offsets(list(states), LATEST_TIMESTAMP, NO_RETRIES)
    wanted = {one.key: (one.source_id, states[one.key].log_end - 1) for one in filled}
    originals = await source.batches_at(
        {key: where for key, where in wanted.items() if isinstance(end := ends[key], int) and where[1] < end}
    )
    starts = await source.offsets(list(states), EARLIEST_TIMESTAMP, NO_RETRIES)  # last: it explains a failed read
    for pair in pairs:
        key = pair.key
        if key in states:
            try:
                point = ResumePoint(states[key].log_end, _offset(starts[key]), _offset(ends[key]))
                results[key] = _judge(pair, states[key], point, _batch(copied.get(key)), originals.get(key))
            except KafkaError as error:
                results[key] = error
    return results


def _offset(result: int | KafkaError) -> int:
    if isinstance(result, KafkaError):
        raise result
    return result


def _batch(result: bytes | KafkaError | None) -> RecordBatch | None:
    if isinstance(result, KafkaError):
        raise result
    return RecordBatch(result) if result else None


def _judge(
    pair: Pair, state: PartitionState, point: ResumePoint, copy: RecordBatch | None, read: bytes | KafkaError | None
) -> ResumePoint | Stop:
    if point.source_end < point.end:
        return DIVERGED
    if not point.end or (not state.log_start and copy is not None and _is_leading_filler(copy)):
        point = point._replace(is_empty=True)
    elif point.end < point.source_start:
        return Stop(
            f"the source deleted offsets {point.end} to {point.source_start - 1} before they were copied; the copy is "
            f"kept; {COPY_AGAIN}"
        )
    if point.end <= point.source_start:
        return point
    if isinstance(read, bytes) and read and read[MAGIC_AT] != CURRENT_MAGIC:
        return old_format(point.end - 1)
    original = _batch(read)
    if original is None or original.base_offset >= point.end:  # the source has no batch there
        return point if pair.is_compacted or copy is None or not copy.count else DIVERGED
    if copy is not None and _is_filler(copy) and original.count:
        return Stop(f"the target has lost records before offset {point.end}, see its log; {COPY_AGAIN}")
    if copy is not None and not _is_same(copy, original, may_be_compacted=pair.is_compacted):
        return DIVERGED
    return point._replace(epoch=original.partition_leader_epoch)


def _is_filler(batch: RecordBatch) -> bool:
    """A batch that compaction has emptied keeps its timestamp. If it had none, stopping is the safe choice."""
    return not batch.count and not batch.has_producer_id and batch.max_timestamp < 0


def _is_leading_filler(batch: RecordBatch) -> bool:
    """Whether an interrupted first copy wrote only fillers, up to where the source then started."""
    return not batch.count and not batch.has_producer_id and batch.base_offset % FILLER_OFFSETS == 0


def _is_same(copy: RecordBatch, original: RecordBatch, *, may_be_compacted: bool) -> bool:
    if _identity(copy) != _identity(original):
        return False
    if copy.crc == original.crc or not may_be_compacted:
        return copy.crc == original.crc
    copied = {one.offset: (one.timestamp, one.key, one.value) for one in copy.decode()}
    return all(
        copied[one.offset] == (one.timestamp, one.key, one.value) for one in original.decode() if one.offset in copied
    )


def _identity(batch: RecordBatch) -> tuple[int, ...]:
    """The fields that compaction preserves."""
    return batch.base_offset, batch.last_offset, batch.producer_id, batch.producer_epoch, batch.base_sequence
