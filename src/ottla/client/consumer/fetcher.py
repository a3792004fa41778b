"""Prefetches records from partition leaders, or preferred replicas (KIP-392), into the `FetchBuffer`.

Each broker has at most one Fetch in flight, on a dedicated connection. The next Fetch waits until none of the broker's
partitions has `max_partition_fetch_bytes` buffered. Fetching without the full partition would make it wait for the long
poll of the idle ones.

A broker returns a batch above that limit only for the first partition that has records (KIP-74). A request therefore
names last the partitions that were served last. Within a fetch session the broker rotates them itself.

Nothing here is a coroutine function, because cancelling a compiled one emits a `DeprecationWarning`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from itertools import count
from typing import Any, Final

from ottla.client.consumer.fetch_buffer import FetchBuffer, FetchedPartition
from ottla.client.consumer.fetch_errors import FetchErrors
from ottla.client.consumer.fetch_settings import FetchSettings
from ottla.client.consumer.offset_fetcher import OffsetFetcher
from ottla.client.consumer.open_transactions import OpenTransactions
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.network.metadata import BrokerAddress
from ottla.client.network.time_limits import Countdown
from ottla.client.requests.fetch_session import (
    FULL_EPOCH,
    TOPIC_IDS_FROM,
    FetchPosition,
    FetchSessionHandler,
    SessionRequest,
    forgotten_rows,
    topic_rows,
)
from ottla.client.requests.list_offsets import OffsetAndTimestamp
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import outage_from
from ottla.common.config.offset_reset import OffsetReset
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.flat.fetch import new_fetch_request
from ottla.common.protocol.messages.fetch import FetchRequest, FetchResponse, PartitionData
from ottla.common.records.batch import RecordBatch
from ottla.common.records.reading import Aborted, Batches, split_readable
from ottla.errors import (
    FetchSessionIdNotFound,
    FetchSessionTopicIdError,
    InvalidFetchSessionEpoch,
    KafkaError,
    MessageTooLarge,
    ReplicaNotAvailable,
    error_for_code,
)
from ottla.model import NO_LEADER_EPOCH, ZERO_TOPIC_ID, IsolationLevel, TopicId, TopicPartition

FETCH_CHANNEL: Final = "fetch"
OTHER_TOPIC_SECONDS: Final = 1.0
"""How often the metadata is refreshed while it has another topic id than the group's assignment."""
WITHOUT_RACK_SECONDS: Final = 15.0
"""After a follower fails, fetches name no rack for this long. The leader would otherwise name that follower again."""
STALLED_FETCHES: Final = 100
"""A warning is logged if this many responses have no records at all, although a partition is not at its end."""

_log = client_logger(__name__)


class PartitionFetch:
    """One partition's part of a Fetch request. It is repeated until the partition moves on."""

    __slots__ = ("discard_count", "is_at_follower", "is_idle", "node_id", "position", "state")

    def __init__(self, state: PartitionState, position: FetchPosition, node_id: int) -> None:
        self.state = state
        self.position = position
        self.node_id = node_id
        self.discard_count = state.discard_count
        self.is_at_follower = state.preferred_replica is not None
        self.is_idle = False
        """Whether a response has shown that the log ends at this position. Later ones that omit it need no check."""

    @property
    def is_current(self) -> bool:
        """False if the partition has moved on, by a seek or through another broker. The response must be ignored."""
        return self._is_undisturbed and self.state.fetch_offset == self.position.offset

    @property
    def has_only_advanced(self) -> bool:
        """True if the partition has moved on only by fetching, so that its broker and its epoch need no new check."""
        return self._is_undisturbed and self.state.topic_id == self.position.topic_id

    @property
    def _is_undisturbed(self) -> bool:
        """Whether the partition has had neither a seek nor a new leader epoch since this fetch was planned."""
        return self.state.discard_count == self.discard_count and self.state.leader_epoch == self.position.leader_epoch

    @property
    def lacks_high_watermark(self) -> bool:
        """True if the known high watermark is missing or below the fetched offset, and thus outdated."""
        return self.state.high_watermark < self.position.offset and self.is_current


type Attempts = dict[TopicPartition, PartitionFetch]
"""The partitions of one Fetch request."""


class Fetcher:
    """The fetch loop of one consumer, driven by `kick`."""

    def __init__(
        self,
        cluster: Cluster,
        subscription: Subscription,
        settings: FetchSettings,
        reset: OffsetReset,
        buffer: FetchBuffer,
        on_retry: Callable[[KafkaError], object] | None,
    ) -> None:
        self._cluster = cluster
        self._loop_guard = cluster.loop_guard
        self._subscription = subscription
        self._settings = settings
        self._max_partition_bytes = max(settings.max_partition_fetch_bytes, 1)
        self._buffer = buffer
        self._errors = FetchErrors(cluster, reset, buffer, on_retry)
        self.offsets = OffsetFetcher(cluster, subscription, settings.isolation_level, reset, buffer, self._errors)
        self.open_transactions = OpenTransactions(cluster, settings.isolation_level)
        self._sessions: defaultdict[int, tuple[Connection | None, FetchSessionHandler]] = defaultdict(
            lambda: (None, FetchSessionHandler())
        )
        self._fetching: set[int] = set()
        """The brokers that owe a response, or to which a task of `_connecting` opens the connection for a fetch."""
        self._connecting: dict[int, asyncio.Task[Connection]] = {}
        self._finding_positions: dict[int, asyncio.Task[None]] = {}
        """By leader, so that a frozen broker delays only its own partitions."""
        self._wake_timer: asyncio.TimerHandle | None = None
        self._is_kicked = False
        self._is_closed = False
        self._awaits_drain = False
        self._without_rack_until = 0.0
        self._attempts: dict[PartitionState, PartitionFetch] = {}
        """Kept so that idle partitions cost little. They are valid for the assignment and metadata in `_basis`."""
        self._basis: tuple[object, ...] = ()
        self._turns = count(1)
        self._last_turn: dict[TopicPartition, int] = {}
        """Orders the partitions by when they last got records."""
        self.responded_at: float | None = None
        """The loop time of the last Fetch response, or of the last lookup that `note_end` was given."""
        self.overdue_seconds = 0.0
        """The longest time by which a Fetch has outlasted its long poll. A view reads this, and resets it."""

    def close(self) -> Awaitable[object]:
        """Stop fetching. Brokers evict the unused fetch sessions themselves."""
        self._is_closed = True
        if self._wake_timer is not None:
            self._wake_timer.cancel()
        tasks: list[asyncio.Task[Any]] = [*self._connecting.values(), *self._finding_positions.values()]
        for task in tasks:
            task.cancel()
        return asyncio.gather(*tasks, return_exceptions=True)

    @property
    def is_held_back(self) -> bool:
        """Whether unread records or a pause delay the fetches, so that the known ends of the logs become outdated."""
        return self._awaits_drain or any(state.is_paused for state in self._subscription.states.values())

    def note_end(self, state: PartitionState, end: OffsetAndTimestamp | KafkaError) -> None:
        """Update a partition's status with the result of a lookup."""
        if isinstance(end, KafkaError):
            state.read_outage = outage_from(end).after(state.read_outage)
            self._cluster.refresh_soon()  # the leader may have moved, and no fetch would find that out
            return
        self.responded_at = now = self._loop_guard.now()
        state.looked_up_end = end.offset
        is_fetched = state.retry_at > now or self.offsets.leader_of(state) in self._fetching
        if state.is_paused or not is_fetched:  # otherwise the fetches decide, which may fail although lookups work
            state.read_outage = None

    # ---- scheduling

    def kick_soon(self) -> None:
        """Schedule `kick`, so that consecutive seeks cause one fetch."""
        if not self._is_kicked:
            self._is_kicked = True
            self._loop_guard.running_loop().call_soon(self.kick)

    def on_drained(self) -> None:
        """Call `kick` if a fetch or a validation waits for the application to read buffered records.

        `kick` visits every partition, so calling it for each drained one would take quadratic time.
        """
        if self._awaits_drain:
            self.kick_soon()

    def kick(self) -> None:
        """Start pending offset lookups, and a fetch from each idle broker if the buffer has space."""
        self._is_kicked = False
        if self._is_closed or self._buffer.has_ended:
            return
        try:
            self._start_due_requests()
        except Exception as error:  # the event loop would only log it, and polls would wait for ever
            self._buffer.fail(error)

    def _start_due_requests(self) -> None:
        now = self._loop_guard.now()
        self._check_basis()
        self._awaits_drain = False
        due: dict[int, Attempts] = {}
        full: set[int] = set()
        next_retry: float | None = None
        buffered_bytes = 0
        for state in self._subscription.states.values():
            buffered_bytes += 0 if state.is_paused else state.buffered_bytes
            if state.retry_at > now:
                next_retry = state.retry_at if next_retry is None else min(next_retry, state.retry_at)
                continue
            attempt = self._attempt_for(state, now)
            if attempt is None or attempt.node_id in self._fetching:
                continue
            if state.buffered_bytes >= self._max_partition_bytes:
                full.add(attempt.node_id)
            else:
                due.setdefault(attempt.node_id, {})[state.partition] = attempt
        if next_retry is not None:
            self._wake_at(next_retry)
        has_space = buffered_bytes < self._settings.max_buffered_bytes
        if full or not has_space:
            self._awaits_drain = True
        for node_id, attempts in due.items():
            if has_space and node_id not in full:
                self._fetch(node_id, attempts)

    def _attempt_for(self, state: PartitionState, now: float) -> PartitionFetch | None:
        """Return a partition's part of the next Fetch, or None if it cannot be fetched now."""
        known = None if state.is_paused else self._attempts.get(state)
        if known is not None and known.is_current:
            return known
        if known is not None and known.has_only_advanced:
            return self._new_attempt(state, known.node_id, state.topic_id)
        source = self._checked_source(state, now)
        if source is None or source in self._fetching or state.is_paused or not state.has_position:
            return None
        state.leader_epoch = self._cluster.leader_epoch_of(state.partition)
        return self._new_attempt(state, source, self._cluster.topics[state.partition.topic].topic_id)

    def _checked_source(self, state: PartitionState, now: float) -> int | None:
        """Return the broker to fetch from, or None while the position has to be looked up or validated."""
        source = self._source_of(state, now)
        if source is not None and not self._follow_topic(state, now):
            self._awaits_drain = True
        elif state.reset_timestamp_ms is not None or source is None:
            self._find_positions(self.offsets.leader_of(state))
        elif self.offsets.must_validate(state):
            if state.is_drained:
                self._find_positions(self.offsets.leader_of(state))
            self._awaits_drain = True
        else:
            return source
        return None

    def _check_basis(self) -> None:
        basis = (self._subscription.states, dict(self._cluster.brokers), dict(self._cluster.topics))
        if basis != self._basis:  # quick while the items are the same objects
            self._attempts.clear()
        self._basis = basis

    def _follow_topic(self, state: PartitionState, now: float) -> bool:
        """Restart in a recreated topic. Return False while the position belongs to another topic of that name."""
        topic_id = self._cluster.topics[state.partition.topic].topic_id
        if topic_id in (state.topic_id, ZERO_TOPIC_ID):
            return True
        if state.is_pinned:
            if state.has_position:  # either the group will revoke the partition, or the metadata is stale
                state.retry_at = now + OTHER_TOPIC_SECONDS
                self._cluster.refresh_soon()
                self.kick_soon()
            return not state.has_position
        if state.topic_id == ZERO_TOPIC_ID or not state.has_position:
            state.topic_id = topic_id
        elif state.is_drained:
            self._errors.restart(state, topic_id)
        return state.topic_id == topic_id

    def _wake_at(self, when: float) -> None:
        if self._wake_timer is not None:
            self._wake_timer.cancel()
        self._wake_timer = self._loop_guard.running_loop().call_at(when, self.kick)

    def _source_of(self, state: PartitionState, now: float) -> int | None:
        """Return the preferred replica or the leader, or None if the leader is unknown."""
        leader = self._cluster.leader_of(state.partition)
        replica = state.preferred_replica
        if leader is None or replica is None:
            return leader
        if now < state.preferred_until and replica in self._cluster.brokers:
            return replica
        state.preferred_replica = None
        return leader

    def _new_attempt(self, state: PartitionState, node_id: int, topic_id: TopicId) -> PartitionFetch:
        max_bytes = self._settings.max_partition_fetch_bytes
        position = FetchPosition(topic_id, state.fetch_offset, state.leader_epoch, max_bytes)
        attempt = PartitionFetch(state, position, node_id)
        if not attempt.is_at_follower:  # a preferred replica expires
            self._attempts[state] = attempt
        return attempt

    def _find_positions(self, leader: int) -> None:
        if leader not in self._finding_positions:
            task = self._loop_guard.running_loop().create_task(self.offsets.find_positions(leader))
            task.add_done_callback(partial(self._on_positions, leader))
            self._finding_positions[leader] = task

    def _on_positions(self, leader: int, task: asyncio.Task[None]) -> None:
        del self._finding_positions[leader]
        if not task.cancelled() and (error := task.exception()) is not None:
            self._buffer.fail(error)
        self.kick()

    # ---- fetching

    def _fetch(self, node_id: int, attempts: Attempts) -> None:
        """Send one Fetch. Only a new connection needs a task, which would cost each fetch three turns of the loop."""
        self._fetching.add(node_id)
        connection = self._cluster.open_connection_to(node_id, FETCH_CHANNEL)
        if connection is None:
            task = self._loop_guard.running_loop().create_task(self._cluster.connection_to(node_id, FETCH_CHANNEL))
            self._connecting[node_id] = task
            task.add_done_callback(partial(self._on_connection, node_id, attempts))
        else:
            self._send(node_id, connection, attempts)

    def _on_connection(self, node_id: int, attempts: Attempts, task: asyncio.Task[Connection]) -> None:
        del self._connecting[node_id]
        if task.cancelled():  # by `close`, or by an application that cancels all tasks
            self._fetching.remove(node_id)
            self.kick_soon()
            return
        error = task.exception()
        if self._is_closed:
            return
        if error is None:
            self._send(node_id, task.result(), attempts)
        elif isinstance(error, KafkaError):
            self._fail(node_id, attempts, error)
        else:
            self._buffer.fail(error)

    def _send(self, node_id: int, connection: Connection, attempts: Attempts) -> None:
        session = self._session(node_id, connection)
        plan = session.plan({partition: attempt.position for partition, attempt in attempts.items()})
        if plan.session_epoch == FULL_EPOCH:
            plan.positions.sort(key=self._turn_of)
        wait_ms = self._settings.fetch_max_wait_ms
        watch = self._cluster.watch(connection, wait_ms / 1000, partial(self._report, attempts))
        due_at = self._loop_guard.now() + wait_ms / 1000
        receive = partial(self._on_response, node_id, session, attempts, watch, due_at)
        try:
            version = _version(connection, session.topic_names)
            timeout_ms = connection.request_timeout_ms + wait_ms
            connection.submit(ApiKey.FETCH, self._request(plan, version), version, receive, timeout_ms)
        except Exception as error:
            self._loop_guard.running_loop().call_soon(receive, error)  # not at once, because it ends with a `kick`

    def _turn_of(self, row: tuple[TopicPartition, FetchPosition]) -> int:
        return self._last_turn.get(row[0], 0)

    def _on_response(
        self,
        node_id: int,
        session: FetchSessionHandler,
        attempts: Attempts,
        watch: Countdown | None,
        due_at: float,
        response: Message | Exception,
    ) -> None:
        """Apply a response to the partitions that have not moved on since the request, and fetch again."""
        if watch is not None:
            watch.cancel()
        if self._is_closed:
            return
        try:
            if isinstance(response, Exception):
                raise response
            assert isinstance(response, FetchResponse)
            self.responded_at = now = self._loop_guard.now()
            self.overdue_seconds = max(self.overdue_seconds, now - due_at)
            if not self._is_session_rejected(session, response):
                self._handle_response(response, session, attempts)
            self._fetching.remove(node_id)
            self.kick()
        except KafkaError as error:
            self._fail(node_id, attempts, error)
        except Exception as error:  # raised into the connection, it would leave polls waiting
            self._buffer.fail(error)

    def _fail(self, node_id: int, attempts: Attempts, error: KafkaError) -> None:
        self._cluster.refresh_soon()
        for attempt in attempts.values():
            if attempt.is_at_follower:
                self._leave_follower(attempt.state)
        self._report(attempts, error)
        self._fetching.discard(node_id)
        self.kick_soon()

    def _report(self, attempts: Attempts, error: KafkaError) -> None:
        for attempt in attempts.values():
            if attempt.is_current and not self._is_closed:
                self._errors.fail(attempt.state, error)

    def _session(self, node_id: int, connection: Connection) -> FetchSessionHandler:
        """Return the connection's session. A new connection gets a new session, since the broker may have restarted."""
        known, session = self._sessions[node_id]
        if known is not connection:
            session = FetchSessionHandler()
            self._sessions[node_id] = (connection, session)
        return session

    def _request(self, plan: SessionRequest, version: int) -> FetchRequest:
        settings = self._settings
        names_rack = settings.client_rack and self._loop_guard.now() >= self._without_rack_until
        return new_fetch_request(
            max_wait_ms=settings.fetch_max_wait_ms,
            min_bytes=settings.fetch_min_bytes,
            max_bytes=settings.fetch_max_bytes,
            isolation_level=settings.isolation_level,
            session_id=plan.session_id,
            session_epoch=plan.session_epoch,
            topics=topic_rows(plan),
            forgotten_topics_data=forgotten_rows(plan, by_name=version < TOPIC_IDS_FROM),
            rack_id=settings.client_rack if names_rack else "",
        )

    def _is_session_rejected(self, session: FetchSessionHandler, response: FetchResponse) -> bool:
        """Update the session. Return True if the broker rejected it and a full fetch is needed."""
        error = error_for_code(response.error_code)
        if error is None:
            session.accept(response.session_id)
            return False
        if isinstance(error, FetchSessionIdNotFound | InvalidFetchSessionEpoch | FetchSessionTopicIdError):
            session.reset(is_forgotten=isinstance(error, FetchSessionIdNotFound))
            return True
        session.reset()
        raise error

    def _handle_response(self, response: FetchResponse, session: FetchSessionHandler, attempts: Attempts) -> None:
        rows: dict[TopicPartition, PartitionData] = {}
        for topic in response.responses:
            name = topic.topic or session.topic_names.get(TopicId(topic.topic_id), "")
            for row in topic.partitions:
                partition = TopicPartition(name, row.partition_index)
                attempt = None if partition in rows else attempts.get(partition)
                rows[partition] = row
                if attempt is not None and attempt.is_current:
                    attempt.is_idle = False
                    self._handle_partition(attempt, row, response)
        is_empty = not response.throttle_time_ms and not any(row.records for row in rows.values())
        for attempt in [one for one in attempts.values() if not one.is_idle and one.is_current]:
            found = rows.get(attempt.state.partition)
            # A session reports each high watermark only once, and a seek or a rebalance may have discarded it.
            if found is None and attempt.lacks_high_watermark:
                session.reset()
            if found is None or (not found.error_code and found.preferred_read_replica < 0):
                self._handle_no_records(attempt, is_response_empty=is_empty)

    def _handle_no_records(self, attempt: PartitionFetch, *, is_response_empty: bool) -> None:
        """Only the end offset shows whether there is more: a broker may return nothing, as after a slow remote read."""
        state, offset = attempt.state, attempt.position.offset
        state.read_outage = None
        if state.epochs.latest < 0 and offset == state.bare_offset:
            # No record has come since the seek, but the broker has accepted the offset in this epoch.
            state.epochs.add(offset, attempt.position.leader_epoch)
        is_committed = self._settings.isolation_level is IsolationLevel.READ_COMMITTED
        end = state.last_stable_offset if is_committed and state.last_stable_offset >= 0 else state.high_watermark
        attempt.is_idle = offset == state.high_watermark
        if not attempt.is_idle:
            self.open_transactions.note_no_records(state)
        if is_response_empty and offset < end:
            if not state.empty_fetches:
                state.empty_since = self._loop_guard.now()
            state.empty_fetches += 1
            if state.empty_fetches == STALLED_FETCHES:
                _log.warning("%s", describe_stall(state, end))

    def _handle_partition(self, attempt: PartitionFetch, row: PartitionData, response: FetchResponse) -> None:
        state = attempt.state
        error = error_for_code(row.error_code)
        replica = row.preferred_read_replica
        is_replica_unknown = replica >= 0 and replica not in self._cluster.brokers
        if error is None and is_replica_unknown:
            error = ReplicaNotAvailable(f"the preferred replica, broker {replica}, is not in the cluster's metadata")
        if error is not None:
            if attempt.is_at_follower or is_replica_unknown:
                self._leave_follower(state)
            if not self._learn_leader(attempt, row, response):  # a new leader is tried at once
                self._errors.take(state, error, is_from_follower=attempt.is_at_follower)
            return
        if replica >= 0:
            age_seconds = self._cluster.settings.metadata_max_age_ms / 1000
            state.preferred_replica = replica
            self._attempts.pop(state, None)
            state.preferred_until = self._loop_guard.now() + age_seconds
        state.read_outage = None
        state.high_watermark = row.high_watermark
        state.last_stable_offset = row.last_stable_offset
        state.looked_up_end = -1
        state.log_start_offset = max(state.log_start_offset, row.log_start_offset)
        assert row.records is None or isinstance(row.records, memoryview)
        if row.records:
            self._buffer_records(state, row, row.records)  # ends a run of failures only if a batch is readable
        else:
            state.failures = 0

    def _leave_follower(self, state: PartitionState) -> None:
        state.preferred_replica = None
        self._without_rack_until = self._loop_guard.now() + WITHOUT_RACK_SECONDS

    def _buffer_records(self, state: PartitionState, row: PartitionData, records: memoryview) -> None:
        batches, problem = split_readable(records, with_legacy=True)
        if not batches and problem is not None:  # after valid batches, the next fetch starts at the bad one
            self._errors.take(
                state, type(problem.error)(f"{state.partition} at offset {state.fetch_offset}: {problem.error}")
            )
            return
        if not batches:  # only brokers before 0.10.1 cut a batch that is larger than the limit
            self._errors.take(
                state, MessageTooLarge(f"{state.partition}: the batch at {state.fetch_offset} is too large")
            )
            return
        aborted = None
        if self._settings.isolation_level is IsolationLevel.READ_COMMITTED:
            aborted = Aborted([(entry.producer_id, entry.first_offset) for entry in row.aborted_transactions or ()])
        fetched = FetchedPartition(state, batches, aborted=aborted, check_crcs=self._settings.check_crcs)
        for batch in batches:
            state.buffered_bytes += batch.size_in_bytes
        state.failures = state.empty_fetches = 0
        _advance_fetch_offset(state, batches)
        self._last_turn[state.partition] = next(self._turns)
        self._buffer.add(fetched)

    def _learn_leader(self, attempt: PartitionFetch, row: PartitionData, response: FetchResponse) -> bool:
        """Apply the response's leader hint (KIP-951). Return whether the leader changed."""
        addresses = [BrokerAddress(one.node_id, one.host, one.port, one.rack) for one in response.node_endpoints]
        leader = row.current_leader
        return self._cluster.learn_leader(
            attempt.state.partition, leader.leader_id, leader.leader_epoch, addresses, attempt.position.topic_id
        )


def _version(connection: Connection, topic_names: Mapping[TopicId, str]) -> int:
    """Return the highest usable Fetch version."""
    version = connection.version_for(ApiKey.FETCH)
    if version >= TOPIC_IDS_FROM and ZERO_TOPIC_ID in topic_names:
        return connection.version_for(ApiKey.FETCH, at_most=TOPIC_IDS_FROM - 1)
    return version


def describe_stall(state: PartitionState, end: int) -> str:
    """Return the message for a partition that has had `STALLED_FETCHES` empty responses."""
    return (
        f"{state.partition}: the broker keeps returning no records at offset {state.fetch_offset}, although the "
        f"partition ends at {end}; if it uses tiered storage, raise its remote.fetch.max.wait.ms; "
        "if Kafka before 4.1 has compacted the last records away, seek to the end"
    )


def _advance_fetch_offset(state: PartitionState, batches: Batches) -> None:
    """Move the fetch offset past these batches, and note where their leader epochs begin."""
    latest = state.epochs.latest
    for batch in batches:
        if (next_offset := batch.next_offset) > state.fetch_offset:
            epoch = batch.partition_leader_epoch if isinstance(batch, RecordBatch) else NO_LEADER_EPOCH
            if epoch != latest:
                latest = epoch
                state.epochs.add(state.fetch_offset, epoch)
            state.fetch_offset = next_offset
