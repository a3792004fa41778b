"""`Partition`: one log and its leader's state.

It checks leader epochs, validates batches and limits reads by isolation level. The engine stores the bytes, assigns
offsets and detects duplicates; `fetch/` handles waiting.
"""

from collections.abc import Sequence
from concurrent.futures import Future
from typing import Final

from ottla.common.config.log_config import LogConfig
from ottla.common.records.validation import ProduceRules, ValidatedBatch, validate_produced
from ottla.errors import (
    FencedLeaderEpoch,
    KafkaError,
    KafkaStorageError,
    NotLeaderOrFollower,
    OffsetOutOfRange,
    PolicyViolation,
    UnknownLeaderEpoch,
)
from ottla.model import (
    EARLIEST_LOCAL_TIMESTAMP,
    EARLIEST_PENDING_UPLOAD_TIMESTAMP,
    EARLIEST_TIMESTAMP,
    LATEST_TIERED_TIMESTAMP,
    LATEST_TIMESTAMP,
    NO_LEADER_EPOCH,
    NO_OFFSET,
    NO_TIMESTAMP_MS,
    AppendOrigin,
    IsolationLevel,
    TopicId,
    TopicPartition,
    TxnMarker,
)
from ottla.server.broker.mirror_state import MirrorState, refuse_write
from ottla.server.broker.runtime.lease import Lease
from ottla.server.storage_interface import (
    AbortedTransaction,
    EpochEndOffset,
    FileSpan,
    LogOffsets,
    ProducerSummary,
    ReadLimit,
    RecordLog,
    Ticket,
    TimestampOffset,
)

NO_OFFSETS = LogOffsets(NO_OFFSET, NO_OFFSET, NO_OFFSET, NO_OFFSET)
NO_LEADER = -1
_UNCOMMITTED: Final = IsolationLevel.READ_UNCOMMITTED
NOT_FOUND = TimestampOffset(NO_TIMESTAMP_MS, NO_OFFSET, NO_LEADER_EPOCH)


class PartitionRead:
    """The result of fetching one partition: spans to send, or an error.

    `available_bytes`, `is_behind` and `pending` come from `ReadResult`.

    `aborted_transactions` is None except under
    read_committed. The owner must send the spans, which releases them, or call `release`.
    """

    __slots__ = (
        "aborted_transactions",
        "available_bytes",
        "diverging_epoch",
        "error",
        "is_behind",
        "is_caught_up",
        "is_unknown",
        "leader_epoch",
        "leader_id",
        "offsets",
        "pending",
        "size_bytes",
        "source",
        "spans",
    )

    def __init__(self, offsets: LogOffsets, error: KafkaError | None = None) -> None:
        self.offsets = offsets
        self.error = error
        self.spans: Sequence[bytes | memoryview | FileSpan] = ()
        self.size_bytes = 0
        self.available_bytes = 0
        self.is_behind = False
        self.is_caught_up = False
        """True if there is nothing to read until the partition's offsets change."""
        self.pending: Ticket | None = None
        self.source: Partition | None = None
        """The partition that was read; None after an error."""
        self.aborted_transactions: Sequence[AbortedTransaction] | None = None
        self.diverging_epoch: EpochEndOffset | None = None
        self.is_unknown = False
        """True when there is no such partition."""
        self.leader_id = NO_LEADER
        self.leader_epoch = NO_LEADER_EPOCH
        """The current leader, reported with leadership errors."""

    def release(self) -> None:
        """Release the spans without sending them."""
        for span in self.spans:
            if not isinstance(span, (bytes, memoryview)):
                span.release()
        self.spans = ()


def take_bytes(read: PartitionRead) -> bytes:
    """Return the bytes that were read and release their spans. Raises `KafkaStorageError`."""
    try:
        return b"".join(span if isinstance(span, (bytes, memoryview)) else span.read() for span in read.spans)
    except OSError as error:
        raise KafkaStorageError(f"a log cannot be read: {error.strerror}") from error
    finally:
        read.release()


def unknown_read(error: KafkaError) -> PartitionRead:
    """Return the result for a partition that cannot be resolved."""
    read = PartitionRead(NO_OFFSETS, error)
    read.is_unknown = True
    read.aborted_transactions = ()
    return read


class Partition:
    """One partition. `Leadership` maintains whether this broker leads it."""

    __slots__ = (
        "_log",
        "config",
        "fetched_bytes",
        "is_epoch_written",
        "is_led",
        "leader_epoch",
        "leader_id",
        "lease",
        "load_error",
        "mirror",
        "produced_bytes",
        "produced_records",
        "rules",
        "topic_id",
        "topic_partition",
    )

    def __init__(
        self, topic_partition: TopicPartition, topic_id: TopicId, log: RecordLog, config: LogConfig, leader_epoch: int
    ) -> None:
        self.topic_partition = topic_partition
        self.topic_id = topic_id
        self.leader_epoch = leader_epoch
        self.is_epoch_written = False
        """False until the epoch is in the metadata log; startup increments it in memory only."""
        self.is_led = True
        self.leader_id = NO_LEADER
        """Where clients are redirected while the partition is not led."""
        self.lease: Lease | None = None
        self.load_error: KafkaError | None = None
        self.produced_records = 0
        self.produced_bytes = 0
        self.fetched_bytes = 0
        self._log = log
        self.config = config
        self.rules = ProduceRules.from_config(config)
        self.mirror: MirrorState | None = None
        """Set while the topic is a mirror, which only `server/broker/mirror.py` may write to."""
        self._follow_mark()

    def configure(self, config: LogConfig) -> None:
        """Apply a new topic configuration to the partition and its log."""
        self.config = config
        self.rules = ProduceRules.from_config(config)
        self._follow_mark()
        self._log.configure(self.topic_partition, config)

    def _follow_mark(self) -> None:
        if self.config.ottla_mirror:
            self.mirror = mirror = self.mirror or MirrorState()
            mirror.follow(self.config.ottla_mirror)
        else:
            self.mirror = None

    def check_not_mirrored(self) -> None:
        """Raise `PolicyViolation` if the topic is a mirror."""
        if self.mirror is not None:
            raise refuse_write(self.topic_partition.topic)

    def check_leader(self) -> None:
        """Raise `NotLeaderOrFollower` unless this broker may serve the partition now, or why it failed to load."""
        lease = self.lease
        if lease is not None and not (self.is_led and lease.is_valid()):
            raise NotLeaderOrFollower() if self.load_error is None else self.load_error.with_traceback(None)

    def check_leader_epoch(self, current_leader_epoch: int) -> None:
        """Raise `FencedLeaderEpoch` or `UnknownLeaderEpoch` if the client's epoch differs (KIP-320)."""
        if current_leader_epoch == NO_LEADER_EPOCH or current_leader_epoch == self.leader_epoch:
            return
        if current_leader_epoch < self.leader_epoch:
            raise FencedLeaderEpoch
        raise UnknownLeaderEpoch

    def append(
        self,
        records: memoryview,
        now_ms: int,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        *,
        is_zstd_allowed: bool = True,
        inflate_limit: int | None = None,
        compressed: Future[ValidatedBatch] | None = None,
    ) -> Ticket:
        """Validate and append one batch. `records` is stamped in place and not retained.

        `inflate_limit` lowers the topic's limit on the decompressed size. `compressed` is what `Broker.compress` has
        made of `records`, and takes the place of their validation.

        Raises a `KafkaError` for a rejected batch: `RecordValidationFailed` if individual records are invalid.
        """
        if self.mirror is not None:
            raise refuse_write(self.topic_partition.topic)
        if compressed is None:
            batch = validate_produced(
                records, self.rules, now_ms, is_zstd_allowed=is_zstd_allowed, inflate_limit=inflate_limit
            )
        else:
            batch = compressed.result()
            batch.renew_append_time(now_ms)
        ticket = self._log.begin_append(
            self.topic_partition,
            batch.buffer,
            self.leader_epoch,
            origin,
            int(batch.log_append_time_ms),
        )
        if not ticket.is_duplicate:
            self._count(batch)
        return ticket

    def append_together(
        self, batches: Sequence[memoryview], now_ms: int, *, inflate_limit: int | None = None
    ) -> Sequence[Ticket]:
        """Append the longest valid prefix of `batches` that can share one write, and return its tickets.

        Nothing is appended if this raises. Pass the remaining batches to `append`, which validates them again. Do not
        use this for LogAppendTime topics, whose validation modifies the batch.
        """
        if self.mirror is not None:
            return ()
        valid: list[ValidatedBatch] = []
        for records in batches:
            try:
                valid.append(validate_produced(records, self.rules, now_ms, inflate_limit=inflate_limit))
            except KafkaError:
                break
        tickets = self._log.begin_appends(self.topic_partition, valid, self.leader_epoch)
        for index in range(len(tickets)):
            self._count(valid[index])
        return tickets

    def append_copy(self, batch: memoryview, record_count: int) -> Ticket:
        """Append a batch of a mirror's source as it is, at the log end. Raises as `RecordLog.begin_append`."""
        ticket = self._log.begin_append(self.topic_partition, batch, self.leader_epoch, AppendOrigin.REPLICATION)
        self.produced_records += record_count
        self.produced_bytes += len(batch)
        return ticket

    def advance_log_start(self, offset: int) -> None:
        """Follow the log start offset of a mirror's source. Raises as `RecordLog.delete_records`."""
        self._log.delete_records(self.topic_partition, offset)

    def _count(self, batch: ValidatedBatch) -> None:
        self.produced_records += int(batch.count)
        self.produced_bytes += len(batch.buffer)

    def append_marker(self, marker: TxnMarker) -> Ticket:
        """Append a commit or abort marker. Raises as `RecordLog.append_marker`."""
        return self._log.append_marker(self.topic_partition, marker, self.leader_epoch)

    def find_producer(self, producer_id: int) -> ProducerSummary | None:
        return self._log.find_producer(self.topic_partition, producer_id)

    def size_bytes(self) -> int:
        return self._log.size_bytes(self.topic_partition)

    def offsets(self) -> LogOffsets:
        return self._log.offsets(self.topic_partition)

    def read(
        self,
        offset: int,
        max_bytes: int,
        isolation: IsolationLevel,
        *,
        at_least_one_batch: bool,
        prefers_span: bool = False,
        defers_cold: bool = False,
    ) -> PartitionRead:
        """Read whole batches from the one that holds `offset`, as far as `isolation` allows.

        A negative `max_bytes` counts as 0. Raises as `RecordLog.read`.
        """
        offsets = self._log.offsets(self.topic_partition)
        read = PartitionRead(offsets)
        is_committed_only = isolation is not _UNCOMMITTED
        end = offsets.last_stable_offset if is_committed_only else offsets.high_watermark
        read.source = self
        if is_committed_only:
            read.aborted_transactions = ()
        if offset == end:
            read.is_caught_up = True
            return read
        limit = ReadLimit(max(max_bytes, 0), end, at_least_one_batch, prefers_span)
        limit.lists_aborted, limit.defers_cold = is_committed_only, defers_cold
        result = self._log.read(self.topic_partition, offset, limit)
        read.is_caught_up = offset > end
        read.spans = result.spans
        read.size_bytes = result.size_bytes
        read.available_bytes = result.available_bytes
        read.is_behind = result.is_behind
        read.pending = result.pending
        if is_committed_only:
            read.aborted_transactions = result.aborted_transactions
        return read

    def find_divergence(self, last_fetched_epoch: int, offset: int) -> EpochEndOffset | None:
        """Return where this log diverges from the fetcher's, or None if it does not (KIP-595).

        Raises `OffsetOutOfRange` if that cannot be determined.
        """
        known = self.end_offset_for_epoch(last_fetched_epoch)
        if known.end_offset == NO_OFFSET or known.leader_epoch == NO_LEADER_EPOCH:
            raise OffsetOutOfRange(f"no end offset is known for epoch {last_fetched_epoch} of {self.topic_partition}")
        if offset < self.offsets().log_start_offset:
            raise OffsetOutOfRange
        if known.leader_epoch < last_fetched_epoch or known.end_offset < offset:
            return known
        return None

    def delete_records(self, before_offset: int) -> int:
        """Delete the records below an offset and return the new log start offset.

        Raises `PolicyViolation` for a mirror or if cleanup.policy is only `compact`, and otherwise as
        `RecordLog.delete_records`.
        """
        self.check_not_mirrored()
        if self.config.cleanup_policy == {"compact"}:
            raise PolicyViolation("cannot delete records: the topic's cleanup.policy does not include delete")
        return self._log.delete_records(self.topic_partition, before_offset)

    def offset_for_timestamp(self, timestamp_ms: int, isolation: IsolationLevel | None) -> TimestampOffset:
        """Return the offset for a time or one of `model`'s special timestamps, or `NOT_FOUND`.

        `isolation` limits what a consumer sees; None searches the whole log.
        """
        offsets = self.offsets()
        if isolation is None:
            end = offsets.log_end_offset
        else:
            end = offsets.high_watermark if isolation == IsolationLevel.READ_UNCOMMITTED else offsets.last_stable_offset
        if timestamp_ms == LATEST_TIMESTAMP:
            return TimestampOffset(NO_TIMESTAMP_MS, end, self.leader_epoch)
        if timestamp_ms in (LATEST_TIERED_TIMESTAMP, EARLIEST_PENDING_UPLOAD_TIMESTAMP):
            return NOT_FOUND  # no tiered storage
        found = self._log.offset_for_timestamp(self.topic_partition, timestamp_ms)
        if found is None:
            return NOT_FOUND
        if timestamp_ms in (EARLIEST_TIMESTAMP, EARLIEST_LOCAL_TIMESTAMP):
            if self._log.latest_leader_epoch(self.topic_partition) is None:
                return found._replace(leader_epoch=self.leader_epoch)
            return found
        return found if found.offset < end else NOT_FOUND

    def end_offset_for_epoch(self, leader_epoch: int) -> EpochEndOffset:
        """Return the largest epoch up to `leader_epoch` and its end offset, or (-1, -1) (KIP-279).

        The current epoch is persisted at its first append. Until then it starts and ends at the log end offset, which
        matches the response of Kafka, where it is persisted immediately.
        """
        recorded = self._log.latest_leader_epoch(self.topic_partition)
        if recorded == self.leader_epoch or not NO_LEADER_EPOCH != leader_epoch <= self.leader_epoch:
            return self._log.end_offset_for_epoch(self.topic_partition, leader_epoch)
        if recorded is None or leader_epoch == self.leader_epoch:
            return EpochEndOffset(leader_epoch, self.offsets().log_end_offset)
        return self._log.end_offset_for_epoch(self.topic_partition, min(leader_epoch, recorded))
