"""Finds where a partition's copy continues, and checks that the source still has the history that was copied.

The target's log end is the only record of progress. The batch before it is read from both clusters and compared,
because the copy has the target's leader epochs, which say nothing about the source.
"""

from collections.abc import Mapping, Sequence
from itertools import batched
from typing import Final, NamedTuple

from ottla.client.requests.results import or_raise
from ottla.common.config.mirror_mark import PROMOTING
from ottla.common.protocol.mirror import FILLER_OFFSETS, MirrorPartitionState
from ottla.common.records.batch import CURRENT_MAGIC, MAGIC_AT, RecordBatch
from ottla.common.records.span import measure_batches
from ottla.errors import KafkaError, OffsetNotAvailable
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, NO_LEADER_EPOCH, TopicId, TopicPartition
from ottla.toolkit.mirror.forward_reader import is_abort
from ottla.toolkit.mirror.model import wall_ms
from ottla.toolkit.mirror.side import NO_RETRIES, Side
from ottla.toolkit.mirror.survey import COPY_AGAIN, Mirror, Original, Survey

PARTITIONS_PER_CHECK: Final = 64
"""Bounds the batches that are in memory at once."""


class Pair(NamedTuple):
    """A partition and its topic's ids in both clusters."""

    key: TopicPartition
    source_id: TopicId
    target_id: TopicId
    is_compacted: bool
    is_first_pass: bool = False
    """Whether the copy has never been complete, so that records which the source has deleted are no loss."""
    is_promoting: bool = False
    """Whether its promotion has begun, so that the copy may end with abort markers that the source lacks."""


def pairs_of(original: Original, mirror: Mirror) -> list[Pair]:
    is_compacted, mark = original.delete_retention_ms is not None, mirror.mark
    return [
        Pair(key, original.topic.topic_id, target_id, is_compacted, mark.is_first_pass, mark.state == PROMOTING)
        for key, target_id in mirror.partitions.items()
    ]


class CopyPosition(NamedTuple):
    """The target's log end, the source's offsets, and the source's leader epoch just before that end, or -1."""

    end: int
    source_start: int
    source_end: int
    epoch: int = NO_LEADER_EPOCH
    is_empty: bool = False
    """Whether no record has been copied yet, or none that the source still has."""
    is_overtaken: bool = False
    """Whether the source has deleted the records that follow those of a first pass."""

    @property
    def next_offset(self) -> int:
        return max(self.end, self.source_start)


class Stop(NamedTuple):
    """Why a partition cannot be copied any further."""

    reason: str
    has_diverged: bool = False


type Verdict = CopyPosition | Stop | KafkaError

DIVERGED: Final = Stop(
    "the source has lost or replaced records that were copied, as after an unclean election or a restore; the copy is "
    f"kept; {COPY_AGAIN}",
    has_diverged=True,
)


def old_format(offset: int) -> Stop:
    return Stop(
        f"offset {offset} is in a message format from before Kafka 0.11, which cannot be mirrored; leave the topic out "
        "with --exclude-topic, or save those records, of which the source has the only copy, and then trim them"
    )


def overtaken(point: CopyPosition) -> Stop:
    return Stop(
        f"the source deleted offsets {point.end} to {point.source_start - 1} before they were copied; the copy is "
        f"kept; {COPY_AGAIN}"
    )


def missed_deletions(retention_ms: int | None, complete_ms: int) -> Stop | None:
    """At a gap: whether compaction can have removed a tombstone or marker that applies to records in the copy."""
    if retention_ms is None or wall_ms() - complete_ms <= retention_ms:
        return None
    return Stop(
        f"the copy is more than delete.retention.ms ({retention_ms}) behind, and the source has compacted records that "
        f"it lacks, so deleted keys and aborted transactions could survive; continue with --accept-compaction, or copy "
        f"it again: {COPY_AGAIN}"
    )


async def find_obstacles(
    source: Side, survey: Survey, points: Mapping[Pair, CopyPosition]
) -> dict[TopicPartition, Stop]:
    """Read the source's next batch for each resume point, and return the partitions that would stop at it."""
    stops = {}
    for chunk in batched(list(points), PARTITIONS_PER_CHECK):
        batches = await source.batches_at({pair.key: (pair.source_id, points[pair].next_offset) for pair in chunk})
        for pair in chunk:
            key, point, batch = pair.key, points[pair], batches[pair.key]
            if isinstance(batch, KafkaError):
                continue
            if is_old_format(batch):
                stops[key] = old_format(point.next_offset)
            elif not point.is_empty and measure_batches(memoryview(batch), point.end, point.epoch).has_gaps:
                retention_ms, mark = survey.originals[key.topic].delete_retention_ms, survey.mirrors[key.topic].mark
                if stop := missed_deletions(retention_ms, mark.complete_ms):
                    stops[key] = stop
    return stops


def is_old_format(batch: bytes) -> bool:
    return bool(batch) and batch[MAGIC_AT] != CURRENT_MAGIC


def is_same_batch(copy: bytes | KafkaError, original: bytes | KafkaError) -> bool:
    """Compare two results of `Side.batches_at`, either of which may have been compacted. Raises their errors."""
    if isinstance(original, bytes) and is_old_format(original):
        return False
    ours, theirs = _batch(copy), _batch(original)
    return ours is not None and theirs is not None and _is_same(ours, theirs, may_be_compacted=True)


async def find_resume_points(
    source: Side, target: Side, pairs: Sequence[Pair], *, is_observer: bool = False, reads_batches: bool = True
) -> dict[TopicPartition, Verdict]:
    """Check at most `PARTITIONS_PER_CHECK` partitions. An error means that the check should be repeated.

    For an observer, the copy ends with what is durable. Without `reads_batches`, only offsets are compared.
    """
    results: dict[TopicPartition, Verdict] = {}
    states: dict[TopicPartition, MirrorPartitionState] = {}
    for key, state in (await target.describe({one.key: one.target_id for one in pairs}, NO_RETRIES)).items():
        if isinstance(state, KafkaError):
            results[key] = state
        elif state.high_watermark < state.log_end and not is_observer:
            results[key] = OffsetNotAvailable("the target has not flushed the last copy yet")
        else:
            states[key], state.log_end = state, state.high_watermark
    copied = await _read_last_copies(target, [one for one in pairs if one.key in states], states)
    filled = [one for one in pairs if one.key in copied]
    # A new leader withholds its high watermark until that has caught up (KIP-207), so a lower one is a loss.
    ends = await source.offsets(list(states), LATEST_TIMESTAMP, NO_RETRIES)
    wanted = {one.key: (one.source_id, states[one.key].log_end - 1) for one in filled if reads_batches}
    originals = await source.batches_at(
        {key: where for key, where in wanted.items() if isinstance(end := ends[key], int) and where[1] < end}
    )
    starts = await source.offsets(list(states), EARLIEST_TIMESTAMP, NO_RETRIES)  # last: it explains a failed read
    for pair in pairs:
        key = pair.key
        if key in states:
            try:
                point = CopyPosition(states[key].log_end, or_raise(starts[key]), or_raise(ends[key]))
                copy = _batch(copied.get(key))
                results[key] = verdict = _judge_offsets(pair, states[key], point, copy)
                if reads_batches and isinstance(verdict, CopyPosition) and verdict.end > verdict.source_start:
                    results[key] = _judge_batches(pair, verdict, copy, originals.get(key))
            except KafkaError as error:
                results[key] = error
    return results


async def _read_last_copies(
    target: Side, pairs: Sequence[Pair], states: Mapping[TopicPartition, MirrorPartitionState]
) -> dict[TopicPartition, bytes | KafkaError]:
    """Return the last copied batch of each partition that has any.

    An interrupted promotion may have appended abort markers. They are skipped, and `log_end` is lowered to the first.
    """
    copied: dict[TopicPartition, bytes | KafkaError] = {}
    while pairs := [one for one in pairs if states[one.key].log_start < states[one.key].log_end]:
        batches = await target.batches_at({one.key: (one.target_id, states[one.key].log_end - 1) for one in pairs})
        pairs = [one for one in pairs if one.is_promoting and _is_abort_marker(batches[one.key])]
        for key in (one.key for one in pairs):
            states[key].log_end -= 1
            del batches[key]
        copied |= batches
    return copied


def _is_abort_marker(result: bytes | KafkaError) -> bool:
    return isinstance(result, bytes) and bool(result) and is_abort(RecordBatch(result))


def _batch(result: bytes | KafkaError | None) -> RecordBatch | None:
    if isinstance(result, KafkaError):
        raise result
    return RecordBatch(result) if result else None


def _judge_offsets(
    pair: Pair, state: MirrorPartitionState, point: CopyPosition, copy: RecordBatch | None
) -> CopyPosition | Stop:
    if point.source_end < point.end:
        return DIVERGED
    if not point.end or (not state.log_start and copy is not None and _is_leading_filler(copy)):
        return point._replace(is_empty=True)
    if point.end < point.source_start:
        return point._replace(is_empty=True, is_overtaken=True) if pair.is_first_pass else overtaken(point)
    return point


def _judge_batches(
    pair: Pair, point: CopyPosition, copy: RecordBatch | None, read: bytes | KafkaError | None
) -> CopyPosition | Stop:
    if isinstance(read, bytes) and is_old_format(read):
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
