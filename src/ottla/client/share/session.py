"""A share session with one broker: a numbered sequence of fetches and acknowledgements on one connection.

The broker releases the session's records when that connection closes. It applies the acknowledgements in a fetch at
once, but confirms them only in the response, which waits for records. So only those of `process`, for which no caller
waits, join a fetch.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ottla.client.errors import ClientClosed, about_partition, raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage, outage_from
from ottla.client.share.fetch_plan import BUSY_WAIT_MS, IDLE_WAIT_MS, FetchPlan, SessionFacts, plan_fetch
from ottla.client.share.group_setup import GroupSetup, Verdict
from ottla.client.share.locks import Locks, RecordLock
from ottla.client.share.membership import PartitionId
from ottla.client.share.records import read_acquired
from ottla.common.clock import real_monotonic
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.share_acknowledge import (
    AcknowledgementBatch,
    AcknowledgePartition,
    AcknowledgeTopic,
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
)
from ottla.common.protocol.messages.share_fetch import AcknowledgementBatch as FetchAcknowledgementBatch
from ottla.common.protocol.messages.share_fetch import (
    FetchPartition,
    FetchTopic,
    ForgottenTopic,
    PartitionData,
    ShareFetchRequest,
    ShareFetchResponse,
)
from ottla.common.records.excerpts import Excerpts
from ottla.errors import (
    InvalidRecordState,
    KafkaError,
    NetworkException,
    NotLeaderOrFollower,
    UnsupportedVersion,
    error_for_code,
)
from ottla.model import AcknowledgeType, TopicId, TopicPartition

_log = client_logger(__name__)


CHANNEL: Final = "share"
OPEN_EPOCH: Final = 0
CLOSE_EPOCH: Final = -1
INT32_MAX: Final = 2**31 - 1
RECORD_LIMIT_MODE: Final = 1
RENEW_FROM_VERSION: Final = 2
MAX_BYTES: Final = 50 << 20
OVERDUE_SECONDS: Final = 1.0
"""This long after it was due to answer, a broker no longer counts when a worker's places are divided."""
SETUP_PAUSE_SECONDS: Final = 0.1


@dataclass(slots=True, eq=False)
class PendingAcknowledgement:
    """One call's offsets in one partition. `done` receives the error or None."""

    partition: PartitionId
    kind: AcknowledgeType
    offsets: Sequence[range]
    may_join_fetch: bool = False
    done: asyncio.Future[KafkaError | None] = field(default_factory=asyncio.Future)
    is_isolated: bool = False
    """Sent alone, because the broker rejects all of a partition's acknowledgements if one is invalid."""


class ShareSessionHandler:
    """Fetches from one broker on demand, and sends it acknowledgements. `sessions` are all those of its member."""

    def __init__(
        self,
        cluster: Cluster,
        node_id: int,
        group_id: str,
        member_id: str,
        locks: Locks,
        sessions: Iterable[ShareSessionHandler],
        setup: GroupSetup,
    ) -> None:
        self.outage: Outage | None = None
        """The failures since the broker last served a fetch."""
        self.partitions: set[PartitionId] = set()
        """The partitions to fetch from."""
        self.changed = asyncio.Event()
        self._cluster = cluster
        self._node_id = node_id
        self._group_id = group_id
        self._member_id = member_id
        self._locks = locks
        self._connection: Connection | None = None
        self._epoch = OPEN_EPOCH
        self._in_session: set[PartitionId] = set()
        self._setup = setup
        self._prepared: set[PartitionId] = set()
        """The partitions that `setup` has checked on this connection. A restarted Kafka may have lost a position."""
        self._unjudged: list[RecordLock] = []
        """The jobs of the latest fetch whose transactions may have been aborted."""
        self._queue: list[PendingAcknowledgement] = []
        self._excerpts = Excerpts()
        self._failures = 0
        self._backoff: asyncio.TimerHandle | None = None
        self._is_closing = False
        self._sessions = sessions
        self._is_idle = self._had_records = False
        self._fetched_at, self._overdue_at = -math.inf, math.inf
        self._reserved = 0

    def acknowledge(self, acknowledgement: PendingAcknowledgement) -> None:
        self._queue.append(acknowledgement)
        self.changed.set()

    def close(self) -> None:
        """Make `run` send the queued acknowledgements, close the session and return."""
        self._is_closing = True
        self.changed.set()

    def check_connection(self) -> None:
        """Drop the session's locks if its connection has closed. An idle connection is kept while it holds any."""
        if self._connection is None:
            return
        # Closing a connection releases its locks, so one that holds locks is kept however long it has been idle.
        is_needed = self._queue or self._locks.has_any_at(self._node_id)
        if not (self._connection.is_open if is_needed else self._connection.check_usable()):
            self._reset(NetworkException(f"the connection to broker {self._node_id} was lost"))

    async def run(self) -> None:
        try:
            while self._queue or not self._is_closing:
                try:
                    await self._step()
                except KafkaError as error:
                    self._reset(error)
                    self._back_off(error)
            self.check_connection()
            if self._epoch != OPEN_EPOCH:
                self._epoch = CLOSE_EPOCH
                with suppress(KafkaError):
                    await self._send_acknowledgements([])
        finally:
            self._reset(ClientClosed())

    async def _step(self) -> None:
        self.check_connection()
        plan = self._plan()
        self._overdue_at = real_monotonic() + plan.max_wait_ms / 1000 + OVERDUE_SECONDS
        if self._queue and not (plan.max_records and all(map(self._may_join_fetch, self._queue))):
            await self._acknowledge()
        elif plan.max_records:
            await self._fetch(plan)
        elif not self._is_closing:
            self.changed.clear()
            self._is_idle = True
            await self.changed.wait()
            self._is_idle = False

    def _may_join_fetch(self, one: PendingAcknowledgement) -> bool:
        """Naming a partition in a fetch would also add it to the session."""
        return one.may_join_fetch and not one.is_isolated and one.partition in self.partitions

    def _plan(self) -> FetchPlan:
        locks = self._locks
        max_wait_ms = BUSY_WAIT_MS if locks else IDLE_WAIT_MS
        wanted = locks.wanted if self.partitions and self._backoff is None else 0
        if not wanted or not locks.has_worker:
            return FetchPlan(wanted, max_wait_ms)
        others = [one.facts() for one in self._sessions if one is not self and one.partitions and one.is_healthy]
        return plan_fetch(wanted, self._fetched_at, others, max_wait_ms)

    @property
    def is_healthy(self) -> bool:
        """False while the session backs off, or a request or a connection is overdue."""
        return self._backoff is None and (self._is_idle or real_monotonic() < self._overdue_at)

    def facts(self) -> SessionFacts:
        return SessionFacts(self._reserved, self._is_idle, self._fetched_at, self._had_records)

    def _reset(self, error: KafkaError) -> None:
        if self._connection is not None:
            self._connection.abandon()
        self._connection, self._epoch, self._in_session = None, OPEN_EPOCH, set()
        self._prepared, self._unjudged = set(), []
        self._locks.drop(lambda lock: lock.node_id == self._node_id)
        while self._queue:
            self._queue.pop().done.set_result(error)

    def _back_off(self, error: KafkaError) -> None:
        self._failures += 1
        self._had_records = False
        self.outage = outage_from(error).after(self.outage)
        if not error.retriable:
            self._locks.report(error)
        elif self._failures > 4 and self._failures.bit_count() == 1:
            _log.warning("share group %s cannot fetch, retrying: %s", self._group_id, error)
        self._cluster.refresh_soon()
        self._pause_fetching(self._cluster.retry_delay_seconds(self._failures))

    def _pause_fetching(self, seconds: float) -> None:
        self._backoff = asyncio.get_running_loop().call_later(seconds, self._end_backoff)

    def _end_backoff(self) -> None:
        self._backoff = None
        self.changed.set()

    def _take_epoch(self) -> int:
        epoch, self._epoch = self._epoch, self._epoch % INT32_MAX + 1
        return epoch

    async def _fetch(self, plan: FetchPlan) -> None:
        if self._connection is None:
            self._connection = await self._cluster.connection_to(self._node_id, CHANNEL)
            return  # the demand may have changed
        if self._locks.has_worker and self._connection.version_for(ApiKey.SHARE_ACKNOWLEDGE) < RENEW_FROM_VERSION:
            # It would also hand out whole batches, whose jobs would use up their attempts while they wait.
            raise UnsupportedVersion(f"broker {self._node_id} cannot renew locks; `process` needs Kafka 4.2 or later")
        if not (self._setup.is_ready_at(self._node_id) or self.partitions <= self._prepared):
            await self._prepare(self.partitions - self._prepared)
            return
        added, removed = self.partitions - self._in_session, self._in_session - self.partitions
        if added or removed:  # free the batches of partitions that have moved
            self._excerpts = Excerpts()
        self._in_session = set(self.partitions)
        sent_at = self._fetched_at = real_monotonic()
        # A fetch that outlasted the polls would lock records that nobody is waiting for.
        deadline = min(sent_at + plan.max_wait_ms / 1000, max(self._locks.deadlines, default=math.inf))
        carried = list(self._queue)
        request = ShareFetchRequest(
            group_id=self._group_id,
            member_id=self._member_id,
            share_session_epoch=self._take_epoch(),
            max_wait_ms=max(1, math.ceil((deadline - sent_at) * 1000)),
            min_bytes=1,
            max_bytes=MAX_BYTES,
            max_records=min(plan.max_records, INT32_MAX),
            batch_size=min(plan.max_records, INT32_MAX),
            share_acquire_mode=RECORD_LIMIT_MODE,
            topics=_fetch_topics(added, carried),
            forgotten_topics_data=[ForgottenTopic(topic_id=one, partitions=rest) for one, rest in _by_topic(removed)],
        )
        timeout_ms = self._connection.request_timeout_ms + request.max_wait_ms
        self._locks.fetch_deadlines.append(deadline)
        self._reserved = plan.max_records
        try:
            response = await self._connection.call(ApiKey.SHARE_FETCH, request, ShareFetchResponse, timeout_ms)
        finally:
            self._reserved = 0
            self._locks.fetch_deadlines.remove(deadline)
            self._locks.changed.set()
        raise_error(response.error_code, response.error_message)
        if carried:
            self._settle(carried, _acknowledge_errors(response))
        errors = [
            error
            for topic in response.responses
            for row in topic.partitions
            if (error := self._receive(TopicId(topic.topic_id), row, sent_at, response.acquisition_lock_timeout_ms))
        ]
        self._had_records = any(row.acquired_records for topic in response.responses for row in topic.partitions)
        if self._had_records or not errors:
            self._failures, self.outage = 0, None
            if errors:
                self._cluster.refresh_soon()
        else:
            self._back_off(min(errors, key=lambda error: error.retriable))
        if self._unjudged:
            await self._judge_transactional_jobs()

    async def _prepare(self, partitions: set[PartitionId]) -> None:
        """Have the group set up for new partitions. A failure leaves the session and its locks as they are."""
        try:
            is_safe = await self._setup.prepare(self._node_id, [self._named(partition) for partition in partitions])
        except KafkaError as error:
            self._back_off(error)
            return
        if is_safe:
            self._prepared |= partitions
        else:
            self._pause_fetching(SETUP_PAUSE_SECONDS)

    async def _judge_transactional_jobs(self) -> None:
        locks, self._unjudged = self._unjudged, []
        verdicts = await self._setup.judge(self._node_id, [lock.record for lock in locks])
        for lock, verdict in zip(locks, verdicts, strict=True):
            offsets = [range(lock.record.offset, lock.record.offset + 1)]
            if verdict is Verdict.RUN:
                self._locks.add(lock)
            elif verdict is Verdict.DISCARD:
                self.acknowledge(PendingAcknowledgement(lock.partition, AcknowledgeType.ACCEPT, offsets))
            else:
                self.acknowledge(PendingAcknowledgement(lock.partition, AcknowledgeType.RELEASE, offsets))
                self._locks.report(self._setup.transaction_error(self._named(lock.partition)))

    def _named(self, partition: PartitionId) -> TopicPartition:
        topic_id, number = partition
        return TopicPartition(self._cluster.topic_name(topic_id) or "", number)

    def _receive(self, topic_id: TopicId, row: PartitionData, sent_at: float, lock_ms: int) -> KafkaError | None:
        partition = topic_id, row.partition_index
        named = self._named(partition)
        error = error_for_code(row.error_code, row.error_message)
        if isinstance(error, NotLeaderOrFollower):
            self._locks.drop(lambda lock: (lock.node_id, lock.partition) == (self._node_id, partition))
        if row.acquired_records and self._connection is not None:
            acquired = read_acquired(named.topic, row, self._excerpts)
            doubtful = acquired.transactional if self._setup.may_get_aborted_jobs else ()
            for record in acquired.records:
                lock = RecordLock(record, self._node_id, partition, sent_at, lock_ms / 1000)
                if doubtful and any(record.offset in offsets for offsets in doubtful):
                    self._unjudged.append(lock)
                else:
                    self._locks.add(lock)
            if acquired.gaps:
                self.acknowledge(PendingAcknowledgement(partition, AcknowledgeType.GAP, acquired.gaps))
            if acquired.error is not None:
                self.acknowledge(PendingAcknowledgement(partition, AcknowledgeType.RELEASE, acquired.corrupt))
                self._locks.report(about_partition(named, acquired.error))
        return None if error is None else about_partition(named, error)

    async def _acknowledge(self) -> None:
        """Send the queue's head. A renewal goes alone, since a later entry may settle the same offsets."""
        alone = (i for i, one in enumerate(self._queue) if one.is_isolated or one.kind is AcknowledgeType.RENEW)
        sent = self._queue[: next(alone, len(self._queue)) or 1]
        self._settle(sent, await self._send_acknowledgements(sent))

    def _settle(self, sent: Sequence[PendingAcknowledgement], errors: Mapping[PartitionId, KafkaError | None]) -> None:
        """Pass the outcomes to those who wait for them, and keep in the queue what must be sent again."""
        for one in sent:
            error = errors.get(one.partition)
            if isinstance(error, InvalidRecordState) and len(sent) > 1:
                one.is_isolated = True
            elif not one.done.done():
                one.done.set_result(error)
        self._queue = [one for one in self._queue if not one.done.done()]

    async def _send_acknowledgements(
        self, sent: Sequence[PendingAcknowledgement]
    ) -> dict[PartitionId, KafkaError | None]:
        assert self._connection is not None
        is_renewal = any(one.kind is AcknowledgeType.RENEW for one in sent)
        if is_renewal and self._connection.version_for(ApiKey.SHARE_ACKNOWLEDGE) < RENEW_FROM_VERSION:
            return {sent[0].partition: UnsupportedVersion("the broker cannot renew locks; that needs Kafka 4.2")}
        request = ShareAcknowledgeRequest(
            group_id=self._group_id,
            member_id=self._member_id,
            share_session_epoch=self._take_epoch(),
            is_renew_ack=is_renewal,
            topics=acknowledge_topics(sent),
        )
        return errors_of(await self._connection.call(ApiKey.SHARE_ACKNOWLEDGE, request, ShareAcknowledgeResponse))


def errors_of(response: ShareAcknowledgeResponse) -> dict[PartitionId, KafkaError | None]:
    """Return each partition's error, or raise that of the whole request."""
    raise_error(response.error_code, response.error_message)
    return {
        (TopicId(topic.topic_id), row.partition_index): error_for_code(row.error_code, row.error_message)
        for topic in response.responses
        for row in topic.partitions
    }


def _by_topic(partitions: Iterable[PartitionId]) -> Iterable[tuple[TopicId, list[int]]]:
    topics: defaultdict[TopicId, list[int]] = defaultdict(list)
    for topic_id, number in partitions:
        topics[topic_id].append(number)
    return topics.items()


def _batches_of[BatchT: (AcknowledgementBatch, FetchAcknowledgementBatch)](
    acknowledgements: Sequence[PendingAcknowledgement], kind_of_batch: type[BatchT]
) -> dict[PartitionId, list[BatchT]]:
    """Order the offsets and merge neighbours of one kind."""
    spans = sorted((one.partition, span.start, span[-1], one.kind) for one in acknowledgements for span in one.offsets)
    batches: defaultdict[PartitionId, list[BatchT]] = defaultdict(list)
    for partition, first, last, kind in spans:
        rows = batches[partition]
        if rows and rows[-1].last_offset + 1 == first and rows[-1].acknowledge_types == [kind]:
            rows[-1].last_offset = last
        else:
            rows.append(kind_of_batch(first_offset=first, last_offset=last, acknowledge_types=[int(kind)]))
    return batches


def acknowledge_topics(acknowledgements: Sequence[PendingAcknowledgement]) -> list[AcknowledgeTopic]:
    batches = _batches_of(acknowledgements, AcknowledgementBatch)
    return [
        AcknowledgeTopic(
            topic_id=topic_id,
            partitions=[
                AcknowledgePartition(partition_index=number, acknowledgement_batches=batches[topic_id, number])
                for number in numbers
            ],
        )
        for topic_id, numbers in _by_topic(batches)
    ]


def _fetch_topics(added: set[PartitionId], acknowledgements: Sequence[PendingAcknowledgement]) -> list[FetchTopic]:
    batches = _batches_of(acknowledgements, FetchAcknowledgementBatch)
    return [
        FetchTopic(
            topic_id=topic_id,
            partitions=[
                FetchPartition(partition_index=number, acknowledgement_batches=batches.get((topic_id, number), []))
                for number in numbers
            ],
        )
        for topic_id, numbers in _by_topic(added.union(batches) if batches else added)
    ]


def _acknowledge_errors(response: ShareFetchResponse) -> dict[PartitionId, KafkaError | None]:
    return {
        (TopicId(topic.topic_id), row.partition_index): error_for_code(
            row.acknowledge_error_code, row.acknowledge_error_message
        )
        for topic in response.responses
        for row in topic.partitions
    }
