"""The local `StateStore` for internal topics such as `__consumer_offsets` and `__transaction_state`.

Each append is one batch. Compaction takes the place of snapshots, so a load checks the whole log, but decodes only the
batches that `live_batches` finds. A corrupt log is not loaded at all, because the latest value of any key could be
missing. `__cluster_metadata` has its own store in `kraft`.
"""

from collections.abc import Generator, Iterator, Sequence
from typing import Final, Protocol

from ottla.common.clock import Clock
from ottla.common.records.batch import BATCH_LENGTH_AT, LOG_OVERHEAD_BYTES, RecordBatch
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from ottla.common.records.control import ControlType, marker_of
from ottla.common.records.legacy import LegacyBatch, split_any
from ottla.errors import CorruptMessage, KafkaError, KafkaStorageError
from ottla.model import (
    NO_LEADER_EPOCH,
    NO_OFFSET,
    NO_PRODUCER_ID,
    NO_TIMESTAMP_MS,
    OFFSETS_TOPIC,
    AppendOrigin,
    ProducerIdentity,
    TopicPartition,
    TxnMarker,
)
from ottla.server.storage.live_batches import LiveBatches
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment
from ottla.server.storage_interface import Offload, RecordLog, SegmentReplaced, Shard, StateBatch, StateRecord, Ticket

LOAD_BYTES: Final = 1024 * 1024
"""How much is read at once while loading (Kafka's `offsets.load.buffer.size` is 5 MB)."""

_PAUSE: Final = StateBatch(NO_OFFSET, NO_TIMESTAMP_MS, ())

type _Range = tuple[Segment, int, int]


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
        """Yield a shard's batches in offset order, as `StateStore.load` describes. A missing log is empty.

        Raises `KafkaStorageError`, with file and position for a corrupt batch. A load that is suspended also fails if
        compaction replaces a segment that it still needs, and must then be repeated.
        """
        partition = TopicPartition(shard.topic, shard.partition)
        if self._logs.is_unused(partition):  # opening would create its files, for all 50 shards of a new topic at once
            return
        reader = _SegmentReader()
        try:
            log = self._logs.log(partition)
            ranges = [(segment, 0, segment.size_bytes) for segment in log.segments]
            if log.config.is_compacted and sum(end for _, _, end in ranges) > LOAD_BYTES:
                ranges = yield from reader.find_live(log, ranges)
            else:  # deleted records, such as pruned share state, stay in their segment until all of it is obsolete
                ranges = [(segment, segment.position_from(log.log_start_offset), end) for segment, _, end in ranges]
            for segment, start, end in ranges:
                for batch in reader.batches(log, segment, start, end):
                    loaded = _state_batch(batch, log.log_start_offset)
                    if loaded is not None:
                        yield loaded
        except SegmentReplaced as error:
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

    def find_live(self, log: PartitionLog, whole: list[_Range]) -> Generator[StateBatch, None, list[_Range]]:
        """Narrow whole segments down to the ranges that must be decoded. Raises as `batches`."""
        live = LiveBatches()
        for segment, _, end in whole:
            self._path, self._position = segment.file.path, 0
            chunk_bytes = LOAD_BYTES
            while self._position < end:
                data = self._read(log, segment, min(chunk_bytes, end - self._position))
                taken = live.take(data)
                if taken < 0:
                    return whole
                self._position += taken
                chunk_bytes = LOAD_BYTES if taken else self._full_batch_size(data, segment)
                yield _PAUSE
            if segment.has_torn_end:
                return whole
        found, segments, base = [], iter(whole), 0
        segment, _, size = next(segments)
        for start, end in live.ranges():
            while end > base + size:  # a range may span segments
                if start < base + size:
                    found.append((segment, max(start - base, 0), size))
                base += size
                segment, _, size = next(segments)
            found.append((segment, max(start - base, 0), end - base))
        return found

    def batches(self, log: PartitionLog, segment: Segment, start: int, end: int) -> Iterator[RecordBatch | LegacyBatch]:
        """Yield a range's batches. Raises `CorruptMessage` for an incomplete one, `SegmentReplaced`, `OSError`."""
        self._path, self._position = segment.file.path, start
        chunk_bytes = LOAD_BYTES
        while self._position < end:
            data = self._read(log, segment, min(chunk_bytes, end - self._position))
            begin = self._position
            for batch in split_any(data):
                yield batch
                self._position += int(batch.size_in_bytes)
            chunk_bytes = LOAD_BYTES if self._position > begin else self._full_batch_size(data, segment)
        if segment.has_torn_end:
            raise CorruptMessage("incomplete batch")

    def _read(self, log: PartitionLog, segment: Segment, size_bytes: int) -> bytes:
        if segment not in log.segments:  # its path names another file or none
            raise SegmentReplaced
        return segment.file.get().pread(size_bytes, self._position)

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
    producer_id, leader_epoch = NO_PRODUCER_ID, NO_LEADER_EPOCH
    if isinstance(batch, RecordBatch):
        leader_epoch = batch.partition_leader_epoch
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
        leader_epoch=leader_epoch,
    )
