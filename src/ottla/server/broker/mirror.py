"""Appends the batches of another cluster to a mirrored partition, at their original offsets.

The batches are not validated beyond their framing and checksum, because they may be compacted or be markers. The log
assigns consecutive offsets, so each gap between them is filled with empty batches. See `docs/design/mirror.md`.
"""

from collections.abc import Iterator
from typing import Final

from ottla.common.protocol.mirror import FILLER_OFFSETS
from ottla.common.records.batch import RecordBatch, split_batches
from ottla.common.records.builder import empty_batch
from ottla.errors import (
    CorruptMessage,
    InvalidProducerIdMapping,
    InvalidRecord,
    OffsetOutOfRange,
    PolicyViolation,
)
from ottla.model import FIRST_RESERVED_PRODUCER_ID, PRODUCER_ID_RANGE_BITS, IsolationLevel
from ottla.server.broker.broker import Broker
from ottla.server.broker.mirror_state import MirrorState
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.storage_interface import Ticket

MAX_GAP: Final = 2**44
"""No checksum covers a base offset, and a corrupt one must not create millions of segments."""
BATCHES_PER_STEP: Final = 16


def copying_state(partition: Partition) -> MirrorState:
    """Return a partition's state if it accepts copies. Raises `PolicyViolation` or `NotLeaderOrFollower`."""
    partition.check_leader()
    if partition.mirror is None or not partition.mirror.is_copying:
        raise PolicyViolation(f"{partition.topic_partition} is not a mirror, or is being promoted.")
    return partition.mirror


def append_copies(
    broker: Broker, partition: Partition, records: memoryview, expected_end: int, fill_to: int
) -> Steps[Ticket | None]:
    """Append batches, then fill the log up to `fill_to`. After an error, the log may have some of them.

    Returns:
        The ticket of the last append, if there was one.

    Raises:
        OffsetOutOfRange: The log does not end at `expected_end`, or another request appended to it meanwhile.
        InvalidProducerIdMapping: This cluster could issue a producer id, now or from a later range.
        KafkaError: A batch is invalid or cannot be written, or the partition does not accept copies.
    """
    end, ticket = expected_end, None
    _check_end(broker, partition, end)
    for count, batch in enumerate(_with_fillers(records, expected_end, fill_to), 1):
        if _first_refused_id(broker, partition) <= batch.producer_id < FIRST_RESERVED_PRODUCER_ID:
            raise InvalidProducerIdMapping(f"This cluster could issue the source's producer id {batch.producer_id}.")
        broker.space.admit(partition.topic_partition, partition.config, len(batch.buffer))
        if not partition.is_epoch_written:
            broker.topics.prepare_first_append(partition)
        ticket = partition.append_copy(batch.buffer, max(batch.count, 0))
        end = batch.next_offset
        if count % BATCHES_PER_STEP == 0:
            yield
        _check_end(broker, partition, end)  # an append can also wake a fetch, whose connection then runs
    return ticket


def _first_refused_id(broker: Broker, partition: Partition) -> int:
    """Return the lowest producer id that could mean one producer in the source and another one here."""
    next_id = broker.image.next_producer_id
    if copying_state(partition).source_cluster_id == broker.cluster_id:  # a backup, whose ids this cluster has issued
        return next_id
    return next_id >> PRODUCER_ID_RANGE_BITS << PRODUCER_ID_RANGE_BITS


def _check_end(broker: Broker, partition: Partition, expected_end: int) -> None:
    if broker.partition(*partition.topic_partition) is not partition:
        raise PolicyViolation(f"{partition.topic_partition} was deleted and created again.")
    copying_state(partition)
    end = partition.offsets().log_end_offset
    if end != expected_end:
        raise OffsetOutOfRange(f"{partition.topic_partition} ends at offset {end} (expected {expected_end}).")


def _with_fillers(records: memoryview, end: int, fill_to: int) -> Iterator[RecordBatch]:
    """Yield the checked batches, and before each the fillers that lead up to it."""
    size_bytes = 0
    for batch in split_batches(records):
        if not batch.is_crc_valid():
            raise CorruptMessage(f"The batch at offset {batch.base_offset} fails its checksum.")
        if batch.base_offset < end or batch.last_offset_delta < 0:
            raise InvalidRecord(f"The batch at offsets {batch.base_offset} to {batch.last_offset} cannot follow {end}.")
        if batch.base_offset > end:
            yield from _fillers(end, batch.base_offset)
        yield batch
        end = batch.next_offset
        size_bytes += len(batch.buffer)
    if size_bytes != len(records):
        raise CorruptMessage("The last batch is incomplete.")
    yield from _fillers(end, fill_to)


def _fillers(start: int, end: int) -> Iterator[RecordBatch]:
    """They have no timestamp, so that no search by time ends in one."""
    if end - start > MAX_GAP:
        raise InvalidRecord(f"The gap from offset {start} to {end} exceeds {MAX_GAP} offsets.")
    for offset in range(start, end, FILLER_OFFSETS):
        yield RecordBatch(bytearray(empty_batch(offset, min(offset + FILLER_OFFSETS, end) - 1, 0)))


def finish_copy(broker: Broker, partition: Partition, source_start: int, source_end: int) -> None:
    """Once a copy is durable, record its progress and follow the source's log start. May raise `Pending`."""
    offsets = partition.offsets()
    copying_state(partition).note_progress(source_end, offsets.high_watermark, broker.clock.monotonic())
    start = min(source_start, offsets.high_watermark)
    if start > offsets.log_start_offset:
        broker.check_writable()
        partition.advance_log_start(start)
        broker.fetches.notify([partition])


def is_blank_from(partition: Partition, offset: int) -> bool:
    """Whether compaction has removed all batches from `offset` on. An empty Fetch could also be waiting for a store."""
    read = partition.read(offset, 1, IsolationLevel.READ_UNCOMMITTED, at_least_one_batch=True)
    read.release()
    return not read.size_bytes and read.pending is None
