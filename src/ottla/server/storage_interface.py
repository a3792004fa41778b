"""The interfaces between the broker and its storage engine, and the values that they exchange.

`server/broker/` and `server/storage/` both import this module, and neither imports the other. Every engine guarantees
the following, which `tests/server/engines/` checks:

* Only appends assign offsets. Appends to one partition get increasing offsets in call order.
* `begin_append` is synchronous and writes or copies the batch before it returns, because receive buffers are reused. A
  caller that delays an append must copy the batch.
* A ticket becomes durable or fails exactly once. Its callbacks run on the event loop, never inside `begin_append`.
* The high watermark covers only data that is durable under `ottla.flush.policy`, never decreases while the process
  runs, and advances before the tickets that it covers complete.
* `read` returns unmodified batches below `up_to_offset`. The first is complete and contains the requested offset. As in
  Kafka's Fetch, `max_bytes` may truncate the last; an oversized first batch is returned only with `at_least_one_batch`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, Protocol, final

from mypy_extensions import mypyc_attr

from ottla.common.config.log_config import LogConfig
from ottla.common.config.values import INT64_MAX
from ottla.common.records.validation import ValidatedBatch
from ottla.errors import KafkaError
from ottla.model import (
    NO_LEADER_EPOCH,
    NO_PRODUCER_ID,
    AppendOrigin,
    ProducerIdentity,
    TopicId,
    TopicPartition,
    TxnMarker,
)


@final
class Ticket:
    """The result of an append: the offsets are known at once, `is_durable` or `error` is set later.

    With `is_duplicate`, an idempotent producer resent a batch: nothing was written and the offsets are the original's.
    `log_append_time_ms` is the timestamp that the broker assigned, or -1 under CreateTime.
    """

    __slots__ = (
        "_callbacks",
        "_offload",
        "base_offset",
        "error",
        "is_duplicate",
        "is_durable",
        "last_offset",
        "log_append_time_ms",
        "log_start_offset",
    )

    def __init__(
        self,
        offload: Offload,
        base_offset: int,
        last_offset: int,
        log_append_time_ms: int,
        log_start_offset: int,
        is_durable: bool,
        is_duplicate: bool = False,
    ) -> None:
        self.base_offset = base_offset
        self.last_offset = last_offset
        self.log_append_time_ms = log_append_time_ms
        self.log_start_offset = log_start_offset
        self.is_duplicate = is_duplicate
        self.is_durable = is_durable
        self.error: KafkaError | None = None
        """Why the append failed."""
        self._callbacks: list[Callable[[], None]] | None = None
        self._offload = offload

    def on_done(self, callback: Callable[[], None]) -> None:
        """Call `callback` once on the event loop when the append is durable or has failed; never synchronously."""
        if self.is_durable or self.error is not None:
            self._offload.call_soon(callback)
        elif self._callbacks is None:
            self._callbacks = [callback]
        else:
            self._callbacks.append(callback)

    def settle(self, error: KafkaError | None = None) -> None:
        """Complete the ticket: durable unless `error` is given. The engine calls this once, on the event loop."""
        if error is None:
            self.is_durable = True
        else:
            self.error = error
        callbacks, self._callbacks = self._callbacks, None
        if callbacks is not None:
            for callback in callbacks:
                callback()


class Pending(Exception):
    """An operation must load data first. Repeat the call when `ticket` is durable, or report its error."""

    def __init__(self, ticket: Ticket) -> None:
        super().__init__()
        self.ticket = ticket


class SegmentReplaced(Exception):
    """The cause of a failed `StateStore.load` that compaction or retention overtook. The load can be repeated."""


class FileSpan(Protocol):
    """A leased byte range of a segment file. The file stays open until `release`, even if it is deleted."""

    @property
    def file_descriptor(self) -> int:
        """The file to send from, or -1 if only `read` returns the bytes. Such a span is always resident."""

    @property
    def position(self) -> int: ...

    @property
    def size_bytes(self) -> int: ...

    @property
    def is_resident(self) -> bool:
        """False if a read could block on the disk, so a thread must load it into the page cache first."""

    def read(self) -> bytes:
        """Return the bytes. Blocks if they are not in the page cache."""

    def report_error(self, error: BaseException) -> None:
        """Report a failed read of `file_descriptor`, which the engine would not notice."""

    def release(self) -> None: ...


class AbortedTransaction(NamedTuple):
    """What a read_committed consumer must skip (KIP-98)."""

    producer_id: int
    first_offset: int


@final
class ReadResult:
    """Batches from one partition in offset order, as spans that total `size_bytes`.

    `available_bytes` is the size that the read would have without a byte limit, if larger. `is_behind` means that more
    data follows that needs another read, for example in the next segment. As in Kafka, `aborted_transactions` is None
    if the first batch exceeds the limit.

    If the data must be loaded first, the result is empty and `pending` is a ticket that settles when the read should be
    repeated, or fails with the error to report. The load continues even if nobody waits for it.
    """

    __slots__ = ("aborted_transactions", "available_bytes", "is_behind", "pending", "size_bytes", "spans")

    def __init__(
        self,
        spans: Sequence[bytes | memoryview | FileSpan],
        size_bytes: int,
        aborted_transactions: Sequence[AbortedTransaction] | None = (),
        available_bytes: int = 0,
        is_behind: bool = False,
        pending: Ticket | None = None,
    ) -> None:
        self.spans = spans
        self.size_bytes = size_bytes
        self.aborted_transactions = aborted_transactions
        self.available_bytes = available_bytes
        self.is_behind = is_behind
        self.pending = pending


@final
@mypyc_attr(acyclic=True)
class LogOffsets:
    """The four offsets of a log."""

    __slots__ = ("high_watermark", "last_stable_offset", "log_end_offset", "log_start_offset")

    def __init__(
        self, log_start_offset: int, high_watermark: int, last_stable_offset: int, log_end_offset: int
    ) -> None:
        self.log_start_offset = log_start_offset
        self.high_watermark = high_watermark
        self.last_stable_offset = last_stable_offset
        self.log_end_offset = log_end_offset

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, LogOffsets)
            and self.log_start_offset == other.log_start_offset
            and self.high_watermark == other.high_watermark
            and self.last_stable_offset == other.last_stable_offset
            and self.log_end_offset == other.log_end_offset
        )

    def __hash__(self) -> int:
        return hash((self.log_start_offset, self.high_watermark, self.last_stable_offset, self.log_end_offset))

    def __repr__(self) -> str:
        return (
            f"LogOffsets(log_start_offset={self.log_start_offset}, high_watermark={self.high_watermark},"
            f" last_stable_offset={self.last_stable_offset}, log_end_offset={self.log_end_offset})"
        )


class TimestampOffset(NamedTuple):
    """A ListOffsets result. All fields are -1 if no record matches."""

    timestamp_ms: int
    offset: int
    leader_epoch: int


class EpochEndOffset(NamedTuple):
    """The largest known epoch not above the requested one and its end offset (KIP-279), or -1 and -1."""

    leader_epoch: int
    end_offset: int


class ProducerSummary(NamedTuple):
    """A producer's state in one partition. Unknown fields are -1."""

    producer_id: int
    producer_epoch: int
    last_sequence: int
    last_timestamp_ms: int
    coordinator_epoch: int
    txn_first_offset: int


class FutureLogInfo(NamedTuple):
    """A future log (the target of a move between log directories) and its lag."""

    partition: TopicPartition
    size_bytes: int
    offset_lag: int


class LogDirectoryInfo(NamedTuple):
    """A log directory with its volume's total and free size (-1 if unknown) and its partitions."""

    path: str
    total_bytes: int
    usable_bytes: int
    partitions: Sequence[TopicPartition]
    futures: Sequence[FutureLogInfo] = ()
    """Logs that are moving into this directory."""
    is_cordoned: bool = False
    """True if the directory accepts no new logs."""


@final
@mypyc_attr(acyclic=True)
class ReadLimit:
    """The size and offset limits of a read. With `prefers_span`, even a small result should stay in its file."""

    __slots__ = ("at_least_one_batch", "defers_cold", "lists_aborted", "max_bytes", "prefers_span", "up_to_offset")

    def __init__(self, max_bytes: int, up_to_offset: int, at_least_one_batch: bool, prefers_span: bool = False) -> None:
        self.prefers_span = prefers_span
        self.lists_aborted = True
        """False if the caller ignores the result's `aborted_transactions`."""
        self.defers_cold = False
        """True to get `Pending` instead of waiting for a local disk. Finding that out costs system calls."""
        self.max_bytes = max_bytes
        self.up_to_offset = up_to_offset
        self.at_least_one_batch = at_least_one_batch


type StartOffsetsReply = Callable[[dict[TopicPartition, int]], None]


class RecordLog(Protocol):
    """The logs of all partitions. Any method raises `KafkaStorageError` if a log is corrupt or its disk failed.

    The engine itself reports and repeats a `create` or `delete` that fails in this way.
    """

    def create(self, partition: TopicPartition, topic_id: TopicId, config: LogConfig) -> None:
        """Create an empty log, or use the existing one with the same topic id. Idempotent."""

    def delete(self, partition: TopicPartition) -> None:
        """Remove the log now and delete its files later. Leased spans stay readable."""

    def for_format(self, config: LogConfig) -> RecordLog:
        """Return the logs of topics stored in `config.ottla_format`. For Kafka's format that is this object."""

    def contains(self, partition: TopicPartition) -> bool: ...

    def partitions(self) -> Mapping[TopicPartition, TopicId]:
        """Return every existing partition with its topic id."""

    def configure(self, partition: TopicPartition, config: LogConfig) -> None:
        """Use these settings from the next append on."""

    def offsets(self, partition: TopicPartition) -> LogOffsets: ...

    def read_start_offsets(self, partitions: Sequence[TopicPartition], done: StartOffsetsReply) -> None:
        """Read the stored log start offsets of logs that this broker cannot open or does not lead. Never raises.

        `done` may be called at once. If a cluster's database fails, it gets no offsets, or is not called.
        """

    def begin_append(
        self,
        partition: TopicPartition,
        batch: bytearray | memoryview,
        leader_epoch: int,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        log_append_time_ms: int = -1,
    ) -> Ticket:
        """Append one validated v2 batch, stamping its base offset and leader epoch in place.

        Raises:
            OutOfOrderSequenceNumber: Or another producer-state error, such as `InvalidProducerEpoch`.
            RecordListTooLarge: The batch is larger than a segment.
            KafkaStorageError: The write failed.
        """

    def begin_appends(
        self, partition: TopicPartition, batches: Sequence[ValidatedBatch], leader_epoch: int
    ) -> Sequence[Ticket]:
        """Append the longest prefix of `batches` that can share one write.

        Returns:
            One ticket per appended batch, possibly none. Pass the remaining batches to `begin_append`.

        Raises:
            KafkaStorageError: The write failed; no batch was appended.
        """

    def append_marker(self, partition: TopicPartition, marker: TxnMarker, leader_epoch: int) -> Ticket:
        """Append a commit or abort marker.

        Raises:
            InvalidProducerEpoch: The marker belongs to an earlier transaction of the producer.
            TransactionCoordinatorFenced: A later coordinator has written a marker for the producer.
            KafkaStorageError: The write failed.
        """

    def read(self, partition: TopicPartition, offset: int, limit: ReadLimit) -> ReadResult:
        """Read from the batch that contains `offset`. The result is empty at or above `limit.up_to_offset`.

        Raises:
            OffsetOutOfRange: `offset` is below the log start offset or above the log end offset.
            Pending: With `limit.defers_cold`, data is being loaded from the disk.
        """

    def aborted_transactions(
        self, partition: TopicPartition, first_offset: int, up_to_offset: int
    ) -> Sequence[AbortedTransaction]: ...

    def offset_for_timestamp(self, partition: TopicPartition, timestamp_ms: int) -> TimestampOffset | None:
        """Find the first record at or after a timestamp. Also accepts the special timestamps in `ottla.model`.

        Raises:
            Pending: Data must be loaded first, or a long search has paused.
        """

    def end_offset_for_epoch(self, partition: TopicPartition, leader_epoch: int) -> EpochEndOffset: ...

    def latest_leader_epoch(self, partition: TopicPartition) -> int | None:
        """Return the latest leader epoch in the log, or None if nothing was ever appended."""

    def delete_records(self, partition: TopicPartition, before_offset: int) -> int:
        """Advance the log start offset and return it.

        Raises:
            OffsetOutOfRange: `before_offset` is above the high watermark.
            Pending: The new offset is not durable yet. It may already be in effect.
        """

    def size_bytes(self, partition: TopicPartition) -> int: ...

    def producers(self, partition: TopicPartition) -> Iterable[ProducerSummary]:
        """Return the state of the partition's active producers. It is built on demand, since there may be millions."""

    def find_producer(self, partition: TopicPartition, producer_id: int) -> ProducerSummary | None:
        """Return one producer's state, including appends that are not durable yet."""

    def on_advance(self, callback: Callable[[TopicPartition], None]) -> None:
        """Call `callback` on the event loop after a high watermark, last stable offset or log start offset changes.

        Fetch sessions rely on this: they do not read an idle partition again until it is reported.
        """


class SharedLog(RecordLog, Protocol):
    """Logs in storage that several brokers share.

    `create`, `configure` and `delete` only track which partitions exist. Access to records raises `NotLeaderOrFollower`
    except between the completion of `lead` and the call of `resign`.
    """

    def lead(self, partition: TopicPartition, leader_epoch: int) -> Ticket:
        """Load a partition that was assigned to this broker. Outages delay the ticket.

        It fails with `NotLeaderOrFollower` if the partition is lost meanwhile, or `KafkaStorageError` if it is corrupt.
        """

    def resign(self, partition: TopicPartition) -> Ticket:
        """Stop serving a partition. The ticket completes once this broker will commit nothing more to it."""

    def backpressure(self) -> Ticket | None:
        """Return a ticket that producers must wait for while too much is uncommitted, otherwise None."""


ALL_FINISHED: Final = INT64_MAX
"""The finished offset of a partition without required groups. No record is protected."""


class PlannedDeletion(Protocol):
    """What an engine means to delete from the start of one log, before it knows where the groups stand."""

    def deletable_before(self, protected_from: int) -> int:
        """Return the offset below which the engine would delete, or 0 if it would delete nothing.

        The required groups still need the records from the offset `protected_from` on. For example, take two segments
        that are older than `retention.ms`, with the offsets 0 to 9 and 10 to 19. The result is 20 for `ALL_FINISHED`,
        10 for the offset 15, and 0 for the offset 5.
        """


@final
class FixedDeletion:
    """A `PlannedDeletion` whose end has already been chosen, by a size cap or by a trim."""

    __slots__ = ("_end_offset",)

    def __init__(self, end_offset: int) -> None:
        self._end_offset = end_offset

    def deletable_before(self, protected_from: int) -> int:
        return self._end_offset


NO_DELETION: Final = FixedDeletion(0)
"""For a review that is only to look up the groups' positions."""


class DeletionReview(Protocol):
    """Where the groups stand in the partitions of some planned deletions."""

    def finished_offset(self, name: TopicPartition) -> int:
        """Return the offset below which all required groups have finished.

        Ask immediately before deleting, because the result falls if a group has been reset since the review began.
        """

    def slowest_groups(self, name: TopicPartition) -> Sequence[str]:
        """Return the required groups whose position is the `finished_offset`."""

    def note_deleted(self, name: TopicPartition, offsets: range, cause: str) -> None:
        """Count the deleted records that groups had not read. `cause` names the setting or request that deleted."""


class RetentionGuard(Protocol):
    """What retention and the size caps consult before they delete, since an engine knows nothing of groups.

    The broker implements it in `server/broker/unread/`, whose `__init__.py` gives the steps of a deletion.
    """

    def review(
        self, deletions: Mapping[TopicPartition, PlannedDeletion], done: Callable[[DeletionReview], None]
    ) -> None:
        """Look up the groups' positions, and call `done` within seconds, possibly at once.

        This never fails. A required group whose position cannot be found out has finished nothing.
        """

    def report(self) -> None:
        """Warn of the losses and backlogs that reviews have found. Call it after each pass over the logs."""


UNLIMITED_BYTES: Final = 1 << 60
type SpaceGuard = Callable[[TopicPartition, LogConfig, int], int]
"""Takes a batch's partition, its topic's settings and its size, and raises `OutOfSpace` to refuse the batch.

Otherwise it returns how many more bytes, for any partitions, may be accepted before it must be asked again.
"""


@final
class Space:
    """The one place where clients' records are refused for lack of space.

    The broker calls `admit` before it appends a client's batch. It does not for commits, markers and other state, so
    that consumers can go on and free the space. The engine adds the guards: the size cap and the disk's reserve.
    While space is plentiful they are rarely asked, and an append costs only an addition and a comparison.
    """

    __slots__ = ("_ask_at_bytes", "_guards", "accepted_bytes")

    def __init__(self) -> None:
        self.accepted_bytes = 0
        """The total size of the admitted batches, including those that then failed."""
        self._ask_at_bytes = 0
        self._guards: list[SpaceGuard] = []

    def add_guard(self, guard: SpaceGuard) -> None:
        """The new guard is asked before the earlier ones, so the first one sees only batches that all others accept."""
        self._guards.insert(0, guard)
        self.ask_guards_again()

    def remove_guard(self, guard: SpaceGuard) -> None:
        self._guards.remove(guard)

    def ask_guards_again(self) -> None:
        """Withdraw what the guards have allowed, so that they are asked about the next batch."""
        self._ask_at_bytes = 0

    def admit_without_asking(self, size_bytes: int) -> bool:
        """Accept batches of this total size if the guards have already allowed that much."""
        accepted_bytes = self.accepted_bytes + size_bytes
        if accepted_bytes > self._ask_at_bytes:
            return False
        self.accepted_bytes = accepted_bytes
        return True

    def admit(self, partition: TopicPartition, config: LogConfig, size_bytes: int) -> None:
        """Accept a batch, or raise `OutOfSpace`."""
        accepted_bytes = self.accepted_bytes + size_bytes
        if accepted_bytes > self._ask_at_bytes:
            self.ask_guards_again()  # also after a refusal, or smaller batches would pass the refused one
            allowed_bytes = UNLIMITED_BYTES
            for guard in self._guards:
                allowed_bytes = min(allowed_bytes, guard(partition, config, size_bytes))
            self._ask_at_bytes = accepted_bytes + allowed_bytes
        self.accepted_bytes = accepted_bytes


class LogDirectories(Protocol):
    """The space for the logs, and the operations behind DescribeLogDirs and AlterReplicaLogDirs."""

    @property
    def space(self) -> Space: ...

    def describe_directories(self) -> Sequence[LogDirectoryInfo]:
        """Describe every log directory. Never raises: unknown sizes are -1."""

    def move_to_directory(self, partition: TopicPartition, path: str) -> None:
        """Move a log to another directory in the background. A log that does not exist yet is created there.

        Raises:
            LogDirNotFound: `path` is not in `log.dirs`.
            InvalidReplicaAssignment: The directory is cordoned.
            InvalidTopicException: The topic name is too long for a future log.
            KafkaStorageError: The move could not be started.
        """

    def on_moved(self, callback: Callable[[TopicPartition, bytes], None]) -> None:
        """Call `callback` with the partition and its new directory id whenever a log has moved."""


class Shard(NamedTuple):
    """One partition of an internal topic that stores coordinator state."""

    topic: str
    partition: int


class StateRecord(NamedTuple):
    """One record of a state log. A None `value` is a tombstone; `key` is None in logs without keys."""

    key: bytes | None
    value: bytes | None


class StateBatch(NamedTuple):
    """A stored batch of state records."""

    base_offset: int
    timestamp_ms: int
    records: Sequence[StateRecord]
    producer_id: int = NO_PRODUCER_ID
    """The producer whose transaction contains the records; `NO_PRODUCER_ID` outside transactions."""
    is_commit: bool | None = None
    """Set only for a transaction marker, which has no records."""
    leader_epoch: int = NO_LEADER_EPOCH
    """The epoch in which a coordinator appended the records."""


class StateStore(Protocol):
    """The durable log behind each of the broker's state machines."""

    def load(self, shard: Shard) -> Iterator[StateBatch]:
        """Yield the latest snapshot and all later batches. Control batches are skipped, except transaction markers.

        Batches that compaction could remove may be skipped too. Meanwhile an empty batch is yielded now and then, so
        that the caller can pause.
        """

    def append(self, shard: Shard, records: Sequence[StateRecord], epoch: int) -> Ticket:
        """Append the records as one batch. Raises `KafkaStorageError`."""

    def snapshot(self, shard: Shard, records: Iterator[StateRecord]) -> None:
        """Store the complete state as of the log end, so that earlier records can be deleted."""


class CoordinatorStore(StateStore, Protocol):
    """The state store of coordinators, whose partitions can take part in transactions."""

    def append_transactional(
        self, shard: Shard, records: Sequence[StateRecord], epoch: int, producer: ProducerIdentity
    ) -> Ticket:
        """Like `append`, within the producer's transaction. Also raises `InvalidProducerEpoch`."""

    def append_marker(self, shard: Shard, marker: TxnMarker, epoch: int) -> Ticket:
        """Append a commit or abort marker. Raises as `RecordLog.append_marker`."""


class BrokerEndpoint(NamedTuple):
    """A broker as Metadata shows it."""

    node_id: int
    host: str
    port: int
    rack: str | None


class Membership(Protocol):
    """Locates brokers and partition leaders. A coordinator is the leader of its internal topic's partition."""

    @property
    def node_id(self) -> int: ...

    @property
    def controller_id(self) -> int:
        """The broker to which clients send admin requests. Any would do, but all brokers should name the same."""

    def leader_for(self, partition: TopicPartition) -> int:
        """Node id of the partition's leader, -1 when there is none."""

    def brokers(self, listener_name: str, *, fenced: bool = False) -> Sequence[BrokerEndpoint]:
        """The live brokers, or with `fenced` those that are registered and may return."""


class Syncable(Protocol):
    """An open file that can be flushed to disk."""

    @property
    def sync_descriptor(self) -> int:
        """The descriptor for an asynchronous fsync by the kernel, or -1 if `sync` must be called."""

    def sync(self) -> None:
        """Block until the file's data and size would survive a power loss. Raises `OSError`."""


type Sync = tuple[Syncable, Callable[[BaseException | None], None]]
"""A file to sync, and a callback that receives the error or None on the event loop."""


class Offload(Protocol):
    """Runs an engine's blocking work (fsync, cold reads) off the event loop.

    The server uses threads. Tests use an implementation that they step manually.
    """

    def submit(self, work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """Run `work` off the loop, then call `done` on the loop with its exception or None.

        Wrap work that clients wait for in `waits.AwaitedWork`, so that it is an outage if it hangs.
        """

    def sync(self, syncs: Sequence[Sync]) -> None:
        """Sync open files off the loop and call each file's callback."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run `callback` on the loop after the current callbacks."""

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Run `callback` on the loop after a short delay, which does not depend on the broker's clock."""
