"""The local `engine.StateStore` for internal topics such as `__consumer_offsets` and `__transaction_state`.

Each append is one batch, and loading reads the whole log. Compaction takes the place of snapshots. A corrupt log is not
loaded at all, because the latest value of any key could be missing. `__cluster_metadata` has its own store in `kraft`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from ottla.clock import Clock
from ottla.engine import Offload, RecordLog, Shard, StateBatch, StateRecord, Ticket
from ottla.errors import CorruptMessage, KafkaError, KafkaStorageError
from ottla.model import (
    NO_OFFSET,
    NO_PRODUCER_ID,
    NO_TIMESTAMP_MS,
    OFFSETS_TOPIC,
    AppendOrigin,
    ProducerIdentity,
    TopicPartition,
    TxnMarker,
)
from ottla.records.batch import BATCH_LENGTH_AT, LOG_OVERHEAD_BYTES, RecordBatch
from ottla.records.builder import BatchBuilder
from ottla.records.compression import Codec
from ottla.records.control import ControlType, marker_of
from ottla.records.legacy import LegacyBatch, split_any
from ottla.storage.log.partition_log import PartitionLog
from ottla.storage.log.segment import Segment

LOAD_BYTES: Final = 1024 * 1024
"""How much is read at once while loading (Kafka's `offsets.load.buffer.size` is 5 MB)."""


class LocalLogs(RecordLog, Protocol):
    """Logs whose internal topics are entirely in local files."""

    def log(self, partition: TopicPartition) -> PartitionLog: ...

    def is_unused(self, partition: TopicPartition) -> bool: ...


class LocalStateStore:
    """State shards on local partitions, which exist before they are used."""

    __slots__ = ("_clock", "_logs", "_offsets_codec")

    def __init__(self, logs: LocalLogs, clock: Clock, offsets_codec: Codec = Codec.NONE) -> None:
        """`offsets_codec` is the value of `offsets.topic.compression.codec`."""
        self._logs = logs
        self._clock = clock
        self._offsets_codec = offsets_codec

    def load(self, shard: Shard) -> Iterator[StateBatch]:
        """Yield a shard's batches in offset order. A missing log is empty.

        Raises `KafkaStorageError`, with file and position for a corrupt batch. A load that is suspended also fails if
        compaction replaces a segment that it still needs, and must then be repeated.
        """
        partition = TopicPartition(shard.topic, shard.partition)
        if self._logs.is_unused(partition):  # opening would create its files, for all 50 shards of a new topic at once
            return
        reader = _SegmentReader()
        try:
            log = self._logs.log(partition)
            for segment in list(log.segments):
                for batch in reader.batches(log, segment):
                    loaded = _state_batch(batch, log.log_start_offset)
                    if loaded is not None:
                        yield loaded
        except _SegmentReplaced as error:
            raise KafkaStorageError(f"{partition} was compacted while it was being read") from error
        except (KafkaError, OSError) as error:
            message = f"{partition} cannot be loaded: {reader.location}{error}"
            cause = error.__cause__ or error.__context__  # compiled code sets only the latter
            if not isinstance(error, OSError) and not isinstance(cause, OSError):  # such as a full disk
                message += " (after a shutdown, `ottla storage verify` shows what `ottla storage repair` would remove)"
            raise KafkaStorageError(message) from error

    def append(self, shard: Shard, records: Sequence[StateRecord], epoch: int) -> Ticket:
        return self._append(shard, records, epoch, None)

    def append_transactional(
        self, shard: Shard, records: Sequence[StateRecord], epoch: int, producer: ProducerIdentity
    ) -> Ticket:
        return self._append(shard, records, epoch, producer)

    def append_marker(self, shard: Shard, marker: TxnMarker, epoch: int) -> Ticket:
        return self._logs.append_marker(TopicPartition(shard.topic, shard.partition), marker, epoch)

    def _append(
        self, shard: Shard, records: Sequence[StateRecord], epoch: int, producer: ProducerIdentity | None
    ) -> Ticket:
        builder = BatchBuilder(codec=self._offsets_codec if shard.topic == OFFSETS_TOPIC else Codec.NONE)
        if producer is not None:
            builder.producer_id, builder.producer_epoch = producer
            builder.base_sequence = 0  # as in Kafka; a coordinator's sequences are not checked
            builder.is_transactional = True
        now_ms = self._clock.wall_ms()
        for record in records:
            builder.append(now_ms, record.key, record.value)
        return self._logs.begin_append(
            TopicPartition(shard.topic, shard.partition),
            bytearray(builder.build()),
            leader_epoch=epoch,
            origin=AppendOrigin.COORDINATOR,
        )

    def snapshot(self, shard: Shard, records: Iterator[StateRecord]) -> None:
        """Do nothing: a compacted topic is its own snapshot, which the log cleaner keeps small."""


class ReadOnlyStateStore:
    """The state store of a read-only broker. Appends succeed but are not stored."""

    __slots__ = ("_offload", "_stored")

    def __init__(self, stored: LocalStateStore, offload: Offload) -> None:
        self._stored = stored
        self._offload = offload

    def load(self, shard: Shard) -> Iterator[StateBatch]:
        return self._stored.load(shard)

    def append(self, shard: Shard, records: Sequence[StateRecord], epoch: int) -> Ticket:
        """Return a completed ticket without offsets."""
        return Ticket(self._offload, NO_OFFSET, NO_OFFSET, NO_TIMESTAMP_MS, NO_OFFSET, is_durable=True)

    def append_transactional(
        self, shard: Shard, records: Sequence[StateRecord], epoch: int, producer: ProducerIdentity
    ) -> Ticket:
        return self.append(shard, records, epoch)

    def append_marker(self, shard: Shard, marker: TxnMarker, epoch: int) -> Ticket:
        return self.append(shard, (), epoch)

    def snapshot(self, shard: Shard, records: Iterator[StateRecord]) -> None:
        """There is nothing to store."""


class _SegmentReplaced(Exception):
    """The segment has left its log, so its path names another file or none."""


class _SegmentReader:
    """Reads segments and tracks the position for error messages."""

    __slots__ = ("_path", "_position")

    def __init__(self) -> None:
        self._path = ""
        self._position = 0

    @property
    def location(self) -> str:
        """The current file and position, as a message prefix."""
        return f"{self._path}, byte {self._position}: " if self._path else ""

    def batches(self, log: PartitionLog, segment: Segment) -> Iterator[RecordBatch | LegacyBatch]:
        """Yield a segment's batches. Raises `CorruptMessage` for an incomplete one, `_SegmentReplaced`, `OSError`."""
        self._path, self._position = segment.file.path, 0
        chunk_bytes = LOAD_BYTES
        while self._position < segment.size_bytes:
            if segment not in log.segments:
                raise _SegmentReplaced
            data = segment.file.get().pread(min(chunk_bytes, segment.size_bytes - self._position), self._position)
            begin = self._position
            for batch in split_any(data):
                yield batch
                self._position += int(batch.size_in_bytes)
            chunk_bytes = LOAD_BYTES if self._position > begin else self._full_batch_size(data, segment)
        if segment.has_torn_end:
            raise CorruptMessage("incomplete batch")

    def _full_batch_size(self, data: bytes, segment: Segment) -> int:
        """Return the size of a batch that did not fit into `data`."""
        size_bytes = int.from_bytes(data[BATCH_LENGTH_AT:LOG_OVERHEAD_BYTES], "big") + LOG_OVERHEAD_BYTES
        if not len(data) < size_bytes <= segment.size_bytes - self._position:
            raise CorruptMessage("incomplete batch")
        return size_bytes


def _state_batch(batch: RecordBatch | LegacyBatch, log_start_offset: int) -> StateBatch | None:
    """Convert a stored batch. Returns None if it has no records and no marker. Raises `KafkaError`."""
    if not batch.is_crc_valid():
        raise CorruptMessage(f"the batch that ends at offset {batch.last_offset} fails its checksum")
    producer_id = NO_PRODUCER_ID
    if isinstance(batch, RecordBatch):
        if batch.is_control:
            marker = marker_of(batch)
            if marker is None:
                return None
            is_commit = marker.type is ControlType.COMMIT
            return StateBatch(batch.base_offset, batch.max_timestamp, (), batch.producer_id, is_commit)
        if batch.is_transactional:
            producer_id = batch.producer_id
    records = [record for record in batch.records() if record.offset >= log_start_offset]
    if not records:  # compaction may leave a batch with none
        return None
    return StateBatch(
        records[0].offset,
        batch.max_timestamp,
        [StateRecord(record.key, record.value) for record in records],
        producer_id,
    )
