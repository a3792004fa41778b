"""The transaction state machine of a producer and its requests to the coordinators.

With KIP-98 the client registers each partition and group before writing to it, and bumps its epoch only after a
failure. With KIP-890 (`transaction.version` 2) brokers register them implicitly and every EndTxn returns a new epoch.
Brokers tell the two apart by request version, so one transaction never mixes them.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from enum import Enum
from typing import Final

from ottla.client.errors import ClientClosed, CommitOutcomeUnknown, ConnectionLost, TransactionAborted, raise_error
from ottla.client.group.coordinator import TRANSACTION, CoordinatorLink
from ottla.client.group.offsets import (
    HANDLER_GROUP,
    NON_MEMBER,
    GroupMetadata,
    GroupMetadataWithEpochs,
    OffsetAndMetadata,
    with_metadata,
)
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.network.metadata import by_topic
from ottla.client.network.retry import REFUSED_LOGIN
from ottla.client.producer.idempotence import Sequencing
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from ottla.common.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
)
from ottla.common.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from ottla.common.protocol.messages.end_txn import EndTxnRequest, EndTxnResponse
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.common.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
)
from ottla.errors import (
    ClusterAuthorizationFailed,
    InvalidProducerEpoch,
    InvalidProducerIdMapping,
    InvalidTransactionTimeout,
    InvalidTxnState,
    KafkaError,
    OperationNotAttempted,
    ProducerFenced,
    TransactionAbortable,
    TransactionalIdAuthorizationFailed,
    TransactionalIdNotFound,
    UnknownTopicOrPartition,
    UnsupportedVersion,
)
from ottla.model import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, TopicPartition

KIP_98_VERSIONS: Final = {
    ApiKey.PRODUCE: 11,
    ApiKey.ADD_PARTITIONS_TO_TXN: 3,
    ApiKey.TXN_OFFSET_COMMIT: 4,
    ApiKey.END_TXN: 4,
}
KIP_890_VERSIONS: Final = {ApiKey.TXN_OFFSET_COMMIT: 5}  # version 6 needs topic ids
EPOCH_BUMP_FROM: Final = 3
GROUP_METADATA_FROM: Final = 3

FATAL_ERRORS: Final = (ProducerFenced, InvalidProducerIdMapping, TransactionalIdAuthorizationFailed)
_MENDABLE: Final = (*REFUSED_LOGIN, ClusterAuthorizationFailed, TransactionalIdAuthorizationFailed)
"""Errors after which InitProducerId may be sent again."""


type Discard = Callable[[KafkaError], Awaitable[None]]
"""Fails all incomplete batches and waits for the requests in flight."""


class TransactionPhase(Enum):
    """The phase of a transactional producer. Values are used in error messages."""

    READY = "no transaction is open; use `producer.transaction()`"
    OPEN = "a transaction is already open"
    FLUSHING = "the transaction is ending; commit or abort it first"
    COMMITTING = "the outcome of a commit is unknown; call commit_transaction() again or close the producer"
    ABORTING = "the transaction is being aborted"
    FAILED = "the producer has failed"


_WRITABLE: Final = (TransactionPhase.OPEN, TransactionPhase.FLUSHING)


class Sending:
    """Surrounds code that adds records to the open transaction. The commit waits until the `with` block has ended."""

    __slots__ = ("_number", "_transactions")

    def __init__(self, transactions: TransactionManager) -> None:
        self._transactions = transactions

    def __enter__(self) -> int:
        self._number = self._transactions.start_send()
        return self._number

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            self._transactions.fail_send(self._number, error)
        self._transactions.end_send(self._number)


class TransactionManager:
    """The transactions of one producer. `wake` schedules a pass of the sender."""

    def __init__(
        self, cluster: Cluster, transactional_id: str, timeout_ms: int, sequencing: Sequencing, wake: Callable[[], None]
    ) -> None:
        self.state = TransactionPhase.READY
        self.error: KafkaError | None = None
        """Why the transaction can only be aborted or, in state FAILED, why the producer is unusable."""
        self.number = 0
        """Counts transactions, so that a blocked `send` cannot slip into the next one."""
        self._id = transactional_id
        self._timeout_ms = timeout_ms
        self._sequencing = sequencing
        self._wake = wake
        self._lock = asyncio.Lock()
        self._link = CoordinatorLink(cluster, transactional_id, TRANSACTION, before_send=self._check_cluster)
        self._group_link: CoordinatorLink | None = None
        self._producer_id = NO_PRODUCER_ID
        self._epoch = NO_PRODUCER_EPOCH
        self._uses_kip_890 = False
        self._needs_epoch = True
        self._is_started = False
        self._added: set[TopicPartition] = set()
        self._pending: set[TopicPartition] = set()
        self._adding: asyncio.Task[None] | None = None
        self._committing: asyncio.Task[None] | None = None
        self._is_abandoned = False
        """The call that was ending the transaction was cancelled, so the next `begin` ends it."""
        self._is_orphaned = False
        """The transaction's cluster was replaced, so no coordinator knows of it."""
        self._is_commit_requested = False
        self.is_commit_in_doubt = False
        """EndTxn may have committed the transaction. This stays set if the producer fails before it knows."""
        self._owner: asyncio.Task[object] | None = None
        """The task of `transform` that has reserved the producer, until it ends."""
        self._began_at = 0.0
        """The loop time at which the last transaction began."""
        self._is_fenced = False
        """`settle` has found that a newer producer has the id."""
        self._active_sends = 0
        self._send_ended = asyncio.Event()
        self._on_end: list[Callable[[bool], None]] = []
        """Each is called with whether the open transaction has committed, once that is known."""

    # ---- state

    def _require(self, action: str, *states: TransactionPhase) -> None:
        """Raise the producer's fatal error, or `RuntimeError` unless it is in one of `states`."""
        if self.state is TransactionPhase.FAILED:
            self._raise_error()
        if self.state not in states:
            raise RuntimeError(f"cannot {action}: {self.state.value}")

    def reserve(self) -> None:
        """Let only the calling task write. A record or a commit of anyone else would not match its offsets."""
        self.check_unreserved()
        self._owner = asyncio.current_task()

    def check_unreserved(self) -> None:
        """Raise if `transform` is using the producer. Any thread may call this."""
        if (owner := self._owner) is not None and not owner.done() and not owner.cancelling():
            raise RuntimeError("`transform` is using this producer; return a NewRecord, or use another producer")

    def _check_caller(self) -> None:
        if asyncio.current_task() is not self._owner:
            self.check_unreserved()

    @property
    def is_forgotten(self) -> bool:
        """Whether the open transaction could commit, but the application has not tried to end it."""
        return self.state is TransactionPhase.OPEN and self.error is None and not self._is_abandoned

    def start_send(self) -> int:
        """Make the commit wait until `end_send`, and return the transaction's number."""
        number = self.open_number()
        self._active_sends += 1
        return number

    def open_number(self) -> int:
        """Return the number of the open transaction, or raise if there is none. Any thread may call this."""
        if self._owner is not None:
            self.check_unreserved()
        number = self.number
        if self.state is not TransactionPhase.OPEN:
            self._require("send", TransactionPhase.OPEN)
        return number

    def is_open(self, number: int) -> bool:
        """Return whether transaction `number` is the current one, and no commit or abort has begun."""
        return number == self.number and self.state is TransactionPhase.OPEN

    def end_send(self, number: int) -> None:
        if number == self.number:
            self._active_sends -= 1
            self._send_ended.set()

    def fail_send(self, number: int, error: BaseException) -> None:
        """Prevent the commit of transaction `number`, because one of its records never reached a batch.

        This does not apply to an error in the application's own code, such as a serializer: as in Java, the application
        may handle that and still commit. But if it had already requested the commit, the commit fails too.
        """
        if number != self.number or self.state not in _WRITABLE:
            return
        if isinstance(error, KafkaError):
            self.fail(error)
        elif isinstance(error, asyncio.CancelledError):
            self.fail(TransactionAbortable("a send was cancelled"))
        elif self._is_commit_requested:
            failure = TransactionAbortable(f"a send raised {type(error).__name__} while the commit waited for it")
            failure.__cause__ = error
            self.fail(failure)

    def check_writable(self, number: int) -> None:
        """Raise unless a call that started in transaction `number` may still add to it."""
        if self.state not in _WRITABLE or self.error is not None:
            self._require("send", *_WRITABLE)
            self._raise_error()
        if number != self.number:
            raise RuntimeError("cannot send: the transaction ended while this call was waiting")

    def fail(self, error: KafkaError, *, is_fatal: bool = False) -> None:
        """Record an error after which the transaction must not commit."""
        if self.state is not TransactionPhase.FAILED and (is_fatal or isinstance(error, FATAL_ERRORS)):
            self.state, self.error = TransactionPhase.FAILED, error
        self.error = self.error or error
        self._needs_epoch = True  # fences requests that may still be on their way, and resets the sequences
        self._wake()

    def forget_cluster(self) -> None:
        """Let the next transaction begin with an id from the cluster that has replaced this producer's."""
        self._producer_id, self._epoch, self._needs_epoch = NO_PRODUCER_ID, NO_PRODUCER_EPOCH, True
        self._is_orphaned = self.state is not TransactionPhase.READY
        if self.state is TransactionPhase.COMMITTING:
            self.fail(CommitOutcomeUnknown("the cluster was replaced; close the producer"), is_fatal=True)
        elif self._is_orphaned:
            self.fail(TransactionAbortable("the cluster was replaced; abort the transaction and begin another"))

    def _check_cluster(self) -> None:
        """Send nothing for a transaction of a replaced cluster: another producer may have its producer id now."""
        if self._is_orphaned:
            self._raise_error()

    def _raise_error(self) -> None:
        if self.error is not None:
            raise self.error.with_traceback(None)

    def max_version(self, api_key: ApiKey) -> int | None:
        """Return the highest request version of the protocol generation in use, or None if any will do."""
        return (KIP_890_VERSIONS if self._uses_kip_890 else KIP_98_VERSIONS).get(api_key)

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Run one of the application's calls after the earlier ones.

        Its time limit includes that wait and a flush, for as long as no record or offset is acknowledged.
        """
        cluster = self._link.cluster
        try:
            async with cluster.time_limit(progress=cluster.progress), self._lock:
                yield
        except ConnectionLost as error:
            if self.state is not TransactionPhase.COMMITTING:
                raise
            if not self._lock.locked():
                self._drop_overdue_commit()
            raise _outcome_unknown(error) from error

    def _drop_overdue_commit(self) -> None:
        """Give a repeated commit a request and a time limit of its own, unless the earlier one has just succeeded."""
        task = self._committing
        if task is not None and (task.cancel() or task.cancelled() or task.exception() is not None):
            self._committing = None

    # ---- beginning

    async def initialize(self) -> None:
        """Obtain a new epoch if one is needed. The first call fences earlier producers with this id."""
        if not self._needs_epoch:
            return
        connection = await self._link.connection()
        request = InitProducerIdRequest(transactional_id=self._id, transaction_timeout_ms=self._timeout_ms)
        if connection.version_for(ApiKey.INIT_PRODUCER_ID) >= EPOCH_BUMP_FROM:
            request.producer_id, request.producer_epoch = self._producer_id, self._epoch
        try:
            response = await self._link.call(ApiKey.INIT_PRODUCER_ID, request, InitProducerIdResponse)
            if response.error_code == InvalidTransactionTimeout.code:
                raise InvalidTransactionTimeout(
                    f"transaction_timeout_ms is {self._timeout_ms}; lower it to the broker's transaction.max.timeout.ms"
                )
            raise_error(response.error_code)
        except KafkaError as error:
            if not error.retriable and not isinstance(error, _MENDABLE):
                self.fail(error, is_fatal=True)
            raise
        self._uses_kip_890 = _supports_kip_890(connection)
        self._set_epoch(response.producer_id, response.producer_epoch)

    def _set_epoch(self, producer_id: int, epoch: int) -> None:
        self._producer_id, self._epoch = producer_id, epoch
        self._sequencing.identify(producer_id, epoch)
        self._needs_epoch = False

    async def begin(self, discard: Discard) -> None:
        """Open a transaction, after ending an interrupted one. The coordinator learns of it on the first write."""
        self._check_caller()
        async with self._turn():
            if self._is_abandoned and self.state is TransactionPhase.COMMITTING:
                await self._commit()
            if self.state is TransactionPhase.ABORTING or (self._is_abandoned and self.state in _WRITABLE):
                await self._abort(discard)
            self._require("begin a transaction", TransactionPhase.READY)
            await self.initialize()
            self.number += 1
            self._began_at = asyncio.get_running_loop().time()
            self.state = TransactionPhase.OPEN
            self._active_sends, self._is_abandoned, self._is_commit_requested = 0, False, False

    # ---- partitions and offsets

    def admits(self, partition: TopicPartition) -> bool:
        """Return whether a batch may be sent to the partition. If not, start adding it to the transaction."""
        self._is_started = True
        if self._uses_kip_890 or partition in self._added:
            return True
        self._pending.add(partition)
        if self._adding is None or self._adding.done():  # the application may have cancelled it before its first step
            self._adding = asyncio.get_running_loop().create_task(self._add_partitions(), eager_start=False)
            self._adding.add_done_callback(lambda _: self._wake())
        return False

    async def _add_partitions(self) -> None:
        partitions, self._pending = self._pending - self._added, set()
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self._id,
            v3_and_below_producer_id=self._producer_id,
            v3_and_below_producer_epoch=self._epoch,
            v3_and_below_topics=[
                AddPartitionsToTxnTopic(name=name, partitions=numbers) for name, numbers in by_topic(partitions).items()
            ],
        )
        key = ApiKey.ADD_PARTITIONS_TO_TXN
        try:
            response = await self._link.call(
                key, request, AddPartitionsToTxnResponse, self._note_unadded, self.max_version(key)
            )
            raise_error(_add_partitions_error(response))
            self._added |= partitions
        except KafkaError as error:
            self.fail(error)
        finally:
            self._adding = None

    def _note_unadded(self, response: AddPartitionsToTxnResponse) -> int:
        """Return the error to retry. A deleted topic may never come back, so an abort does not wait for it."""
        code = _add_partitions_error(response)
        if code != UnknownTopicOrPartition.code:
            return code
        self._link.cluster.refresh_soon()  # no Produce request is sent, whose error would do this
        return 0 if self.state is TransactionPhase.ABORTING else code

    async def send_offsets(
        self, offsets: Mapping[TopicPartition, int | OffsetAndMetadata], group: GroupMetadata | str
    ) -> None:
        """Add a group's offsets to the transaction. Any failure, even cancellation, prevents its commit."""
        self._check_caller()
        number = self.number
        try:
            async with self._turn():
                self.check_writable(number)
                if offsets:
                    await self._send_offsets(
                        with_metadata(offsets), GroupMetadata(group) if isinstance(group, str) else group
                    )
        except BaseException as error:  # including cancellation while waiting for the lock
            self.fail_send(number, error)
            raise

    async def _send_offsets(self, offsets: Mapping[TopicPartition, OffsetAndMetadata], group: GroupMetadata) -> None:
        if isinstance(group, GroupMetadataWithEpochs):
            offsets = await group.hold_back(offsets, self._on_end.append)
            if group.cluster_id == self._link.cluster.cluster_id:
                offsets = {partition: group.with_epoch(partition, offset) for partition, offset in offsets.items()}
        elif (own := HANDLER_GROUP.get()) is not None and own.group_id == group.group_id:
            offsets = await own.hold_back(offsets, self._on_end.append)
        if not offsets:
            return
        self._is_started = True
        try:
            if not self._uses_kip_890:
                request = AddOffsetsToTxnRequest(
                    transactional_id=self._id,
                    producer_id=self._producer_id,
                    producer_epoch=self._epoch,
                    group_id=group.group_id,
                )
                response = await self._link.call(ApiKey.ADD_OFFSETS_TO_TXN, request, AddOffsetsToTxnResponse)
                raise_error(response.error_code)
            await self._commit_offsets(offsets, group)
        except BaseException as error:
            self.fail(error if isinstance(error, KafkaError) else InvalidTxnState("sending offsets was interrupted"))
            raise

    async def _commit_offsets(self, offsets: Mapping[TopicPartition, OffsetAndMetadata], group: GroupMetadata) -> None:
        if self._group_link is None or self._group_link.key != group.group_id:
            self._group_link = CoordinatorLink(self._link.cluster, group.group_id, before_send=self._check_cluster)
        key = ApiKey.TXN_OFFSET_COMMIT
        connection = await self._group_link.connection()
        member = group.member if connection.version_for(key) >= GROUP_METADATA_FROM else NON_MEMBER
        topics: dict[str, list[TxnOffsetCommitRequestPartition]] = {}
        for partition, committed in offsets.items():
            topics.setdefault(partition.topic, []).append(
                TxnOffsetCommitRequestPartition(
                    partition_index=partition.partition,
                    committed_offset=committed.offset,
                    committed_leader_epoch=committed.leader_epoch,
                    committed_metadata=committed.metadata,
                )
            )
        request = TxnOffsetCommitRequest(
            transactional_id=self._id,
            group_id=group.group_id,
            producer_id=self._producer_id,
            producer_epoch=self._epoch,
            generation_id_or_member_epoch=member.epoch,
            member_id=member.member_id,
            group_instance_id=member.instance_id,
            topics=[TxnOffsetCommitRequestTopic(name=name, partitions=rows) for name, rows in topics.items()],
        )
        retried = _offset_error_of_stage if asyncio.current_task() is self._owner else _offset_commit_error
        response = await self._group_link.call(key, request, TxnOffsetCommitResponse, retried, self.max_version(key))
        raise_error(_offset_commit_error(response))
        self._link.cluster.progress.note()

    # ---- ending

    @asynccontextmanager
    async def _ending(self, action: str, repeated: TransactionPhase) -> AsyncIterator[None]:
        """Hold the lock while the block ends the current transaction. If it is cancelled, the next `begin` does so.

        `repeated` is the phase in which an earlier attempt of the same action may have left the transaction.
        """
        number = self.number
        try:
            if repeated is TransactionPhase.COMMITTING:
                await asyncio.sleep(0)  # records and offsets that are scheduled as tasks belong to this transaction
            async with self._turn():
                self._require(action, *_WRITABLE, repeated)
                if number != self.number:
                    raise RuntimeError(f"cannot {action}: the transaction ended while this call was waiting")
                yield
        except asyncio.CancelledError:
            self._is_abandoned |= number == self.number
            raise

    async def commit(self, flush: Callable[[], Awaitable[None]]) -> None:
        """Flush and commit, or repeat a commit whose outcome is unknown."""
        self._check_caller()
        self._is_commit_requested = True
        async with self._ending("commit", TransactionPhase.COMMITTING):
            if self.state is not TransactionPhase.COMMITTING:
                self.state = TransactionPhase.FLUSHING
                while self._active_sends and self.error is None:
                    self._send_ended.clear()
                    await self._send_ended.wait()
                await flush()
                self._raise_error()
                self.state, self.is_commit_in_doubt = TransactionPhase.COMMITTING, True
            await self._commit()

    async def _commit(self) -> None:
        """Send EndTxn from a task that outlives a cancelled caller, or collect the result of that task."""
        task = self._committing = self._committing or asyncio.create_task(self._end(commit=True))
        await asyncio.wait([task])
        self._committing = None
        error = ClientClosed() if task.cancelled() else task.exception()
        if isinstance(error, KafkaError):
            # A login may be refused on a reconnect, after the coordinator has received an earlier attempt.
            if error.retriable or isinstance(error, (ClientClosed, *REFUSED_LOGIN)):
                raise _outcome_unknown(error) from error
            self.state = TransactionPhase.FLUSHING
            self.fail(error, is_fatal=isinstance(error, InvalidProducerEpoch))
        if error is not None:
            raise error
        self._announce_end(is_committed=True)
        self._reset()

    async def abort(self, discard: Discard) -> None:
        """Drop the incomplete batches and abort."""
        async with self._ending("abort", TransactionPhase.ABORTING):
            await self._abort(discard)

    async def _abort(self, discard: Discard) -> None:
        self.state = TransactionPhase.ABORTING
        self._announce_end(is_committed=False)
        await discard(TransactionAborted())
        if self._adding is not None:
            await asyncio.wait([self._adding])
        self._require("abort", TransactionPhase.ABORTING)
        try:
            await self._end(commit=False)
        except KafkaError as error:
            # With KIP-98, the coordinator has no transaction to abort if the first registration failed. After a commit
            # that has failed, the same error may mean that the transaction has committed after all.
            may_be_unknown = self._needs_epoch and not self._uses_kip_890 and not self.is_commit_in_doubt
            never_began = isinstance(error, InvalidTxnState) and may_be_unknown
            if not never_began and not self._is_orphaned:
                self.fail(error, is_fatal=not error.retriable and not isinstance(error, REFUSED_LOGIN))
                raise
        self._reset()

    async def _end(self, *, commit: bool) -> None:
        if not self._is_started:
            return
        request = EndTxnRequest(
            transactional_id=self._id, producer_id=self._producer_id, producer_epoch=self._epoch, committed=commit
        )
        key = ApiKey.END_TXN
        response = await self._link.call(key, request, EndTxnResponse, at_most=self.max_version(key))
        raise_error(response.error_code)
        if response.producer_id != NO_PRODUCER_ID:
            self._set_epoch(response.producer_id, response.producer_epoch)

    def _announce_end(self, *, is_committed: bool) -> None:
        while self._on_end:
            self._on_end.pop()(is_committed)

    def _reset(self) -> None:
        self.state, self.error, self._is_started, self._is_orphaned = TransactionPhase.READY, None, False, False
        self.is_commit_in_doubt = False
        self._added.clear()
        self._pending.clear()

    # ---- recovery, for a caller that must outlast any outage

    def abandon(self) -> None:
        """Leave the end of the current transaction to `settle` or the next `begin`."""
        self._is_abandoned = True

    @property
    def may_resume(self) -> bool:
        """Whether the fatal error may only mean that the transaction has timed out, or that the id has expired."""
        is_ambiguous = isinstance(self.error, ProducerFenced | InvalidProducerEpoch | InvalidProducerIdMapping)
        return is_ambiguous and not self._is_fenced

    async def settle(self, discard: Discard) -> bool:
        """End a transaction that has failed, and return whether it has committed after all.

        Raises the fatal error of a producer that is fenced. After any other error, call this again.
        """
        async with self._turn():
            try:
                if self.state is TransactionPhase.COMMITTING:
                    await self._commit()
                    return True
                if self.state not in (TransactionPhase.READY, TransactionPhase.FAILED):
                    await self._abort(discard)
            except KafkaError:
                if self.state is not TransactionPhase.FAILED:
                    raise
            if self.state is TransactionPhase.FAILED:
                await self._resume(discard)
            await self.initialize()
            return False

    async def _resume(self, discard: Discard) -> None:
        """Take the id up again, unless another producer has it.

        With KIP-98, a timeout fences a producer just as a successor does. But a successor goes on to a further epoch,
        and the next InitProducerId names the one that the timeout has left, so it fails if one has come meanwhile.
        """
        if not self.may_resume:
            self._raise_error()
        key, request = ApiKey.DESCRIBE_TRANSACTIONS, DescribeTransactionsRequest(transactional_ids=[self._id])
        try:
            response = await self._link.call(key, request, DescribeTransactionsResponse, _description_error)
        except UnsupportedVersion:
            self._is_fenced = True
            self._raise_error()
        (row,) = response.transaction_states
        has_timed_out = (
            (row.producer_id, row.producer_epoch) == (self._producer_id, self._epoch + 1)
            and row.transaction_state in ("PrepareAbort", "CompleteAbort")
            and asyncio.get_running_loop().time() - self._began_at >= self._timeout_ms / 1000
        )
        has_expired = row.error_code == TransactionalIdNotFound.code and not self.is_commit_in_doubt
        if not has_timed_out and not has_expired:
            self._is_fenced = True
            if isinstance(self.error, InvalidProducerEpoch):
                self.error = ProducerFenced(f"a newer producer has the transactional id {self._id!r}")
            self._raise_error()
        await discard(TransactionAborted())
        self._announce_end(is_committed=False)
        self._reset()
        self._producer_id = row.producer_id if has_timed_out else NO_PRODUCER_ID
        self._epoch = row.producer_epoch if has_timed_out else NO_PRODUCER_EPOCH
        self._needs_epoch = True

    async def close(self) -> None:
        """Cancel the background requests."""
        tasks = [task for task in (self._adding, self._committing) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _outcome_unknown(cause: KafkaError) -> CommitOutcomeUnknown:
    return CommitOutcomeUnknown(f"the transaction may or may not be committed: {cause}")


def _supports_kip_890(connection: Connection) -> bool:
    features = connection.api_versions.finalized_features
    return any(feature.name == "transaction.version" and feature.max_version_level >= 2 for feature in features)


def _add_partitions_error(response: AddPartitionsToTxnResponse) -> int:
    """Return the code of the partition that caused a failure; the others report OPERATION_NOT_ATTEMPTED."""
    topics = response.results_by_topic_v3_and_below
    codes = {row.partition_error_code for topic in topics for row in topic.results_by_partition} - {0}
    return min(codes, key=lambda code: code == OperationNotAttempted.code, default=0)


def _description_error(response: DescribeTransactionsResponse) -> int:
    return response.transaction_states[0].error_code


def _offset_commit_error(response: TxnOffsetCommitResponse) -> int:
    return next((row.error_code for topic in response.topics for row in topic.partitions if row.error_code), 0)


def _offset_error_of_stage(response: TxnOffsetCommitResponse) -> int:
    """Hide an unknown topic from the retries, one of which could reach a new topic of the same name."""
    code = _offset_commit_error(response)
    return 0 if code == UnknownTopicOrPartition.code else code
