"""The client's view of a cluster: cached metadata and connections to brokers.

Metadata is refreshed on demand and periodically. The client returns to the bootstrap addresses when no known broker is
reachable (KIP-899), when a broker requests it, or after a long time without metadata (KIP-1102). A broker that changes
its address gets a new connection.

Only a bootstrap address decides which cluster the client belongs to. If an advertised address leads to a different
cluster, that broker counts as unreachable.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, TypeVar

from ottla.client.connection import Connection, ConnectionSettings, Dialer, ExpectedBroker, format_address
from ottla.client.errors import ClientClosed, ClusterUnreachable, ConnectionLost
from ottla.client.logs import client_logger
from ottla.client.loop_guard import LoopGuard
from ottla.client.metadata import (
    BrokerAddress,
    PartitionInfo,
    TopicInfo,
    discard_epochs,
    newest_epochs,
    parse_bootstrap,
    topic_info,
)
from ottla.client.retry import REFUSED_LOGIN, Backoff, Reaction, reaction_to
from ottla.client.validation import NON_NEGATIVE, check_settings
from ottla.config.values import ConfigError
from ottla.errors import (
    KafkaError,
    LeaderNotAvailable,
    NetworkException,
    RebootstrapRequired,
    UnknownTopicOrPartition,
    error_for_code,
)
from ottla.model import NO_LEADER_EPOCH, ZERO_TOPIC_ID, TopicId, TopicPartition
from ottla.protocol.apis import ApiKey
from ottla.protocol.codec import Message
from ottla.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseTopic,
)
from ottla.protocol.primitives import EncodeError

M = TypeVar("M", bound=Message)
T = TypeVar("T")

MAX_STRING_BYTES: Final = 32_767
SHORT_BACKOFF_MS: Final = 2
"""The first retry delay for conditions that normally pass within milliseconds, such as a topic being created."""
MIN_REFRESH_MS: Final = 100
"""If a refresh is still running when the next periodic one is due, that one is postponed by at least this long."""
NEW_TOPIC_MS: Final = 1_000
"""How long a topic that must exist is looked for among several brokers. A new one does not reach them all at once."""
USUAL_REPEATS: Final = 3
"""Starting and joining a group take this many refreshes in quick succession."""
METADATA_SOURCES: Final = 3
"""Further repeated refreshes are spread over this many brokers, since one may have stale metadata."""
RELIABLE_EPOCHS_FROM: Final = 9
"""Brokers with an older version of Metadata may report stale leader epochs, so the Java client discards them too."""
USE_BOOTSTRAP_ADVICE: Final = (
    "for a forwarded or remapped port, pass --use-bootstrap-address or set ClusterSettings.use_bootstrap_address"
)

_log = client_logger(__name__)


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """Connection, retry and metadata settings, with the names and defaults of Kafka's clients.

    Attributes:
        connection: Client id, timeouts and security.
        retry_backoff_ms: The delay before the first retry. It doubles with each failure.
        retry_backoff_max_ms: The longest delay between retries.
        reconnect_backoff_ms: The delay before the first reconnect. It doubles with each failure.
        reconnect_backoff_max_ms: The longest delay between reconnects.
        metadata_max_age_ms: The interval of periodic metadata refreshes.
        metadata_recovery_rebootstrap_trigger_ms: Bootstrap again after this long without a Metadata response.
        api_timeout_ms: How long a call retries (Kafka's default.api.timeout.ms).
        allow_auto_create_topics: Whether looking up a missing topic may create it. By default only a producer does.
        failover_timeout_ms: Replaces a shorter `api_timeout_ms` in a cluster of several brokers, where another broker
            may take over. Not a Kafka setting.
        use_bootstrap_address: If the cluster has a single broker, ignore the address that it advertises and keep using
            the bootstrap address, as a forwarded or remapped port requires. Not a Kafka setting.
    """

    connection: ConnectionSettings = field(default_factory=ConnectionSettings)
    retry_backoff_ms: int = 100
    retry_backoff_max_ms: int = 1_000
    reconnect_backoff_ms: int = 50
    reconnect_backoff_max_ms: int = 1_000
    metadata_max_age_ms: int = 300_000
    metadata_recovery_rebootstrap_trigger_ms: int = 300_000
    api_timeout_ms: int = 60_000
    allow_auto_create_topics: bool | None = None
    failover_timeout_ms: int = 0
    use_bootstrap_address: bool = False

    def __post_init__(self) -> None:
        check_settings(
            self,
            retry_backoff_ms=NON_NEGATIVE,
            retry_backoff_max_ms=NON_NEGATIVE,
            reconnect_backoff_ms=NON_NEGATIVE,
            reconnect_backoff_max_ms=NON_NEGATIVE,
            metadata_max_age_ms=NON_NEGATIVE,
            metadata_recovery_rebootstrap_trigger_ms=NON_NEGATIVE,
            api_timeout_ms=NON_NEGATIVE,
            failover_timeout_ms=NON_NEGATIVE,
        )


class Cluster:
    """Routes the requests of one producer, consumer or admin client to brokers."""

    def __init__(
        self, bootstrap: str | Iterable[str], settings: ClusterSettings | None = None, *, creates_topics: bool = False
    ) -> None:
        """`creates_topics` is the default of `allow_auto_create_topics` for this kind of client."""
        self.settings = settings or ClusterSettings()
        allowed = self.settings.allow_auto_create_topics
        self._creates_topics = creates_topics if allowed is None else allowed
        self.cluster_id: str | None = None
        self.controller_id = -1
        self.brokers: dict[int, BrokerAddress] = {}
        self.topics: dict[str, TopicInfo] = {}
        self.topic_errors: dict[str, KafkaError] = {}
        self.idle_topics: Callable[[float], Iterable[str]] = lambda now: ()
        """Takes the loop time and returns the topics that are no longer used. Refreshes omit them until a lookup."""
        self.on_replaced: Callable[[], None] = lambda: None
        """Called when the bootstrap address turns out to lead to a new cluster."""
        self.on_disconnected: Callable[[], None] = lambda: None
        """Called when a connection to a known broker is lost."""
        self.api_timeout_ms = self.settings.api_timeout_ms
        addresses = bootstrap.split(",") if isinstance(bootstrap, str) else list(bootstrap)
        _check_security(addresses, self.settings.connection)
        self._bootstrap = parse_bootstrap(addresses)
        self._names: dict[TopicId, str] = {}
        self._wanted: set[str] = set()
        self._connections: dict[tuple[int, str], Connection] = {}
        self._bootstrap_connection: Connection | None = None
        self._entrance = self._bootstrap[0]
        """The bootstrap address that responded last."""
        self._brokers_check_identity = False
        self._reached: set[str] = set()
        self._warned: set[str] = set()
        self._opening: dict[tuple[int, str], asyncio.Task[Connection]] = {}
        self._refreshing: asyncio.Task[None] | None = None
        self._age_timer: asyncio.TimerHandle | None = None
        self._refreshing_since: float | None = None
        self._refreshed_at = -math.inf
        self._repeats = 0
        """How many refreshes in a row have followed the previous one within a retry's backoff."""
        self.loop_guard = LoopGuard()
        self._is_closed = False
        self.generation = 0
        """Rises with each `close`. A pending call compares it, so that it ends although the cluster was reopened."""
        self._bootstrap_lock = asyncio.Lock()
        self._lookups: dict[str, asyncio.Task[None]] = {}
        self._next_lookup: list[str] = []
        self._short_backoff = Backoff(SHORT_BACKOFF_MS, self.settings.retry_backoff_max_ms)
        self._retry_backoff = Backoff(self.settings.retry_backoff_ms, self.settings.retry_backoff_max_ms)
        self._dialer = Dialer(
            self.settings.connection,
            Backoff(self.settings.reconnect_backoff_ms, self.settings.reconnect_backoff_max_ms),
        )

    # ---- lifecycle

    async def start(self) -> None:
        """Fetch the initial metadata. Raises `ClusterUnreachable` if no bootstrap address responds."""
        self.reopen()
        await self.refresh()

    def reopen(self) -> None:
        """After `close`, let new calls reconnect, on any event loop."""
        if self._is_closed:
            self._is_closed, self._bootstrap_lock = False, asyncio.Lock()
            self.loop_guard.reset()

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    @property
    def is_connected(self) -> bool:
        return any(one is not None and one.is_open for one in (self._bootstrap_connection, *self._connections.values()))

    def check_loop(self) -> None:
        """Raise `RuntimeError` on any event loop but the first, where a call would wait forever."""
        self.loop_guard.check()

    def check_open(self) -> None:
        """Raise `ClientClosed` after `close`, or `RuntimeError` on another event loop."""
        if self._is_closed:
            raise ClientClosed
        self.check_loop()

    def check_generation(self, generation: int) -> None:
        """Raise `ClientClosed` if the cluster was closed since `generation` was read."""
        if generation != self.generation:
            raise ClientClosed

    async def _join(self, task: asyncio.Task[T]) -> T:
        """Await a task that several callers share.

        Cancelling a caller does not cancel the task. If `close` cancels the task, callers get `ClientClosed`.
        """
        generation = self.generation
        await asyncio.wait([task])
        if task.cancelled():
            self.check_generation(generation)
            raise (
                ClientClosed if self._is_closed else NetworkException("the application cancelled a task of the client")
            )
        return task.result()

    async def close(self) -> None:
        """Close all connections and stop background tasks. Pending calls raise `ClientClosed`."""
        self.check_loop()
        self._is_closed = True
        self.generation += 1
        if self._age_timer is not None:
            self._age_timer.cancel()
        tasks: list[asyncio.Task[Connection] | asyncio.Task[None]] = [*self._opening.values(), *self._lookups.values()]
        self._lookups.clear()
        self._next_lookup = []
        if self._refreshing is not None:
            tasks.append(self._refreshing)
        for task in tasks:
            task.cancel()
        connections = [*self._connections.values()]
        if self._bootstrap_connection is not None:
            connections.append(self._bootstrap_connection)
        self._connections.clear()
        try:
            await asyncio.gather(*tasks, *(connection.close() for connection in connections), return_exceptions=True)
        finally:
            for connection in connections:
                if connection.is_open:  # cancelled before its `close` began
                    connection.abandon()

    # ---- connections

    def open_connection_to(self, node_id: int, channel: str = "") -> Connection | None:
        """Return the connection to a broker if it is already open, and has not been idle for too long."""
        connection = self._connections.get((node_id, channel))
        return connection if connection is not None and connection.check_usable() else None

    async def connection_to(self, node_id: int, channel: str = "") -> Connection:
        """Return a connection to a broker, opening it if necessary.

        `channel` selects a separate connection for long requests such as fetches. Raises `ConnectionLost`, or
        `LeaderNotAvailable` for an unknown node id.
        """
        self.check_open()
        connection = self.open_connection_to(node_id, channel)
        if connection is not None:
            return connection
        return await self._join(self._open_soon((node_id, channel)))

    def _open_soon(self, key: tuple[int, str]) -> asyncio.Task[Connection]:
        task = self._opening.get(key)
        if task is None:
            task = asyncio.get_running_loop().create_task(self._open(key))
            self._opening[key] = task
            task.add_done_callback(lambda done: self._opened(key, done))
        return task

    async def _open(self, key: tuple[int, str]) -> Connection:
        broker = self.brokers.get(key[0])
        if broker is None:
            raise LeaderNotAvailable(f"broker {key[0]} is not in the cluster's metadata")
        cluster_id = self.cluster_id
        connection = await self._connect_to(broker)
        now_at = self.brokers.get(key[0])
        if now_at is None or (now_at.host, now_at.port, self.cluster_id) != (broker.host, broker.port, cluster_id):
            connection.abandon()
            raise ConnectionLost(str(broker), f"broker {key[0]} changed its address")
        connection.on_lost = lambda lost: self._forget(key, lost)
        self._connections[key] = connection
        return connection

    async def _connect_to(self, broker: BrokerAddress) -> Connection:
        identity = (
            ExpectedBroker(self.cluster_id, broker.node_id, self._brokers_check_identity) if self.cluster_id else None
        )
        is_redirected = self.settings.use_bootstrap_address and len(self.brokers) == 1
        host, port = self._entrance if is_redirected else (broker.host, broker.port)
        try:
            connection = await self._dialer.connect(host, port, identity)
        except ConnectionLost as error:
            is_up = self._bootstrap_connection is not None and self._bootstrap_connection.is_open
            if is_up and len(self.brokers) == 1 and (host, port) != self._entrance and str(broker) not in self._reached:
                raise self._badly_advertised(error) from error
            if self.settings.use_bootstrap_address and not is_redirected:
                reason = f"{error.reason}; use_bootstrap_address has no effect with {len(self.brokers)} brokers"
                raise ConnectionLost(error.address, reason) from error
            raise
        self._reached.add(connection.address)
        return connection

    def _badly_advertised(self, error: ConnectionLost) -> ConnectionLost:
        """Return the error for a single broker that responds at the bootstrap address, but not at its advertised one.

        The advice is also logged, because callers retry for a long time before they raise the error.
        """
        entrance = format_address(*self._entrance)
        reason = f"{error.reason}; the broker at {entrance} advertises this address; {USE_BOOTSTRAP_ADVICE}"
        if error.address not in self._warned:
            self._warned.add(error.address)
            _log.warning("%s: %s", error.address, reason)
        return ConnectionLost(error.address, reason)

    def _opened(self, key: tuple[int, str], task: asyncio.Task[Connection]) -> None:
        del self._opening[key]
        if not task.cancelled():
            task.exception()  # mark it as retrieved: the caller may have been cancelled

    def _forget(self, key: tuple[int, str], lost: Connection) -> None:
        if self._connections.get(key) is lost:
            del self._connections[key]
            self.on_disconnected()
        self._avoid_if_silent(lost)

    def _avoid_if_silent(self, lost: Connection) -> None:
        """After a request timeout, keep the requests that any broker can serve away from this broker.

        A frozen broker keeps its other connections open, so each would cost a further timeout. The bootstrap connection
        may lead to that broker under another name. Connections that have had a response meanwhile are kept.
        """
        if lost.silent_since is None or len(self.brokers) < 2:
            return
        self._dialer.note_failure(lost.address)
        same_broker = [one for one in self._general_connections() if one.address == lost.address]
        for other in (*same_broker, self._bootstrap_connection):
            if other is not None and other.responded_at <= lost.silent_since:
                other.abandon()

    def _general_connections(self) -> list[Connection]:
        """Return the open connections to known brokers, except those reserved for long requests."""
        return [one for (_, channel), one in self._connections.items() if not channel and one.check_usable()]

    async def any_connection(self) -> Connection:
        """Return a connection to any broker, preferring the least busy open one.

        Raises `ClusterUnreachable` if neither a known broker nor a bootstrap address is reachable.
        """
        self.check_open()
        usable = self._general_connections()
        random.shuffle(usable)  # so that one broker with stale metadata is not asked again and again
        bootstrap = self._bootstrap_connection
        # In a larger cluster it is a last resort: after its timeout, nobody would know which broker to avoid.
        if bootstrap is not None and bootstrap.check_usable() and (not usable or len(self.brokers) < 2):
            usable.append(bootstrap)
        if usable:
            return min(usable, key=lambda connection: connection.in_flight)
        generation = self.generation
        failures: dict[str, str] = {}
        shuffled = random.sample(sorted(self.brokers.values()), len(self.brokers))
        for node_id, *_ in sorted(shuffled, key=lambda broker: self._dialer.rank(str(broker))):
            try:
                return await self.connection_to(node_id)
            except ConnectionLost as error:
                failures[error.address] = error.reason
            except KafkaError as error:
                failures[f"broker {node_id}"] = str(error)
            self.check_generation(generation)
        async with self._bootstrap_lock:
            self.check_generation(generation)
            connection = self._bootstrap_connection
            if connection is None or not connection.is_open:
                connection = await self._connect_to_bootstrap(failures)
        if generation != self.generation:
            connection.abandon()
            raise ClientClosed
        return connection

    def _rebootstrap(self) -> None:
        """Forget brokers and topics; the next request goes through a bootstrap address."""
        if self._bootstrap_connection is not None:
            self._bootstrap_connection.abandon()
        self._bootstrap_connection = None
        self._forget_metadata()

    def _forget_metadata(self) -> None:
        self._update_brokers({})
        self.topics.clear()
        self._names.clear()

    async def _connect_to_bootstrap(self, failures: dict[str, str]) -> Connection:
        """Connect to a bootstrap address, trying those that have failed last. A refused login is raised unchanged."""
        refusal: KafkaError | None = None
        for host, port in sorted(self._bootstrap, key=lambda address: self._dialer.rank(format_address(*address))):
            try:
                self._bootstrap_connection = await self._dialer.connect(host, port)
            except ConnectionLost as error:
                failures[error.address] = error.reason
            except REFUSED_LOGIN as error:
                refusal = error
            except KafkaError as error:
                failures[format_address(host, port)] = str(error)
            else:
                self._entrance = host, port
                self._bootstrap_connection.on_lost = self._avoid_if_silent
                self._brokers_check_identity = self._bootstrap_connection.checks_identity
                return self._bootstrap_connection
        raise refusal or ClusterUnreachable(failures)

    async def call(self, api_key: ApiKey, request: Message, response_type: type[M], node_id: int | None = None) -> M:
        """Send a request to a broker (any if `node_id` is None), retrying on connection failures.

        Error codes in the response are left to the caller. Raises `ConnectionLost`, `ClusterUnreachable` or
        `UnsupportedVersion`.
        """
        generation = self.generation
        deadline = self.deadline()
        attempt = 0
        while True:
            try:
                connection = await (self.any_connection() if node_id is None else self.connection_to(node_id))
                response = await connection.call(api_key, request, response_type)
            except KafkaError as error:
                self.check_generation(generation)
                attempt += 1
                if isinstance(error, ClusterUnreachable) or reaction_to(error) is Reaction.GIVE_UP:
                    raise
                await self.pause(attempt, deadline, error)
                if node_id is not None:
                    with suppress(KafkaError):
                        await self.refresh()
                    if node_id not in self.brokers:
                        raise
            else:
                if isinstance(response, MetadataResponse) and connection.version_for(api_key) < RELIABLE_EPOCHS_FROM:
                    discard_epochs(response)
                return response

    # ---- backoff

    def deadline(self) -> float:
        """Return the loop time at which a call that starts now stops retrying."""
        return asyncio.get_running_loop().time() + self.api_timeout_ms / 1000

    async def pause(self, attempt: int, deadline: float, error: KafkaError, *, is_brief: bool = False) -> None:
        """Back off after `attempt` failures, or raise `error` if that would pass `deadline`."""
        self.check_open()
        seconds = (self._short_backoff if is_brief else self._retry_backoff).delay_seconds(attempt, random.random)
        if asyncio.get_running_loop().time() + seconds > deadline:
            raise error
        generation = self.generation
        await asyncio.sleep(seconds)
        self.check_generation(generation)

    def retry_delay_seconds(self, attempt: int) -> float:
        """Return the backoff after `attempt` failures."""
        return self._retry_backoff.delay_seconds(attempt, random.random)

    # ---- metadata

    def partition_info(self, partition: TopicPartition) -> PartitionInfo | None:
        """Return a partition's cached metadata, or None."""
        topic = self.topics.get(partition.topic)
        if topic is None or not 0 <= partition.partition < len(topic.partitions):
            return None
        return topic.partitions[partition.partition]

    def leader_of(self, partition: TopicPartition) -> int | None:
        """Return the leader's node id from cached metadata, or None."""
        info = self.partition_info(partition)
        return info.leader if info is not None and info.leader in self.brokers else None

    def leader_epoch_of(self, partition: TopicPartition) -> int:
        """Return the cached leader epoch, or -1 if the partition is unknown or the cluster reports no epochs."""
        info = self.partition_info(partition)
        return NO_LEADER_EPOCH if info is None else info.leader_epoch

    def topic_name(self, topic_id: TopicId) -> str | None:
        """Return the cached name of a topic id."""
        return self._names.get(topic_id)

    def want(self, topics: Iterable[str]) -> None:
        """Include these topics in future refreshes. Raises `EncodeError` for a name that would make them all fail."""
        for name in topics:
            if name not in self._wanted and (size := len(name.encode())) > MAX_STRING_BYTES:
                raise EncodeError(f"a topic name of {size} bytes exceeds the limit of {MAX_STRING_BYTES}")
            self._wanted.add(name)

    async def topic(self, name: str, patience_ms: float | None = None) -> TopicInfo:
        """Return a topic's metadata, fetching it if necessary.

        Raises the topic's error after `patience_ms` (default: `api_timeout_ms`), or at once if it is not retriable.
        """
        loop = asyncio.get_running_loop()
        patience = self.settings.api_timeout_ms if patience_ms is None else patience_ms
        deadline = loop.time() + patience / 1000
        attempt = 0
        self.want([name])
        while (topic := self.topics.get(name)) is None or not topic.partitions:
            if attempt:
                error = self.topic_errors.get(name) or UnknownTopicOrPartition(f"topic {name!r} does not exist")
                if reaction_to(error) is Reaction.GIVE_UP:
                    raise error
                await self.pause(attempt, deadline, error, is_brief=True)
            attempt += 1
            try:
                await self.load_topics([name])
            except NetworkException as lost:
                if not self.brokers:
                    raise
                self.topic_errors[name] = lost  # a cluster that was reachable before may be restarting
        return topic

    async def require_topics(self, names: Iterable[str], patience_ms: int | None = 0) -> list[TopicInfo]:
        """Like `topic` for several topics, with one request for all that are not cached."""
        unique = dict.fromkeys(names)
        await self.load_topics(unique)
        if patience_ms == 0 and len(self.brokers) > 1:
            patience_ms = NEW_TOPIC_MS
        return [await self.topic(name, patience_ms) for name in unique]

    async def require_partitions(self, partitions: Sequence[TopicPartition]) -> None:
        """Raise `UnknownTopicOrPartition` unless all of them exist."""
        names = [partition.topic for partition in partitions]
        await self.require_topics(names)
        if any(partition.partition >= len(self.topics[partition.topic].partitions) for partition in partitions):
            await self.refresh()  # the topic may have grown
            await self.require_topics(names)
        for partition in partitions:
            count = len(self.topics[partition.topic].partitions)
            if not 0 <= partition.partition < count:
                raise UnknownTopicOrPartition(f"{partition} does not exist; the topic has {count} partitions")

    async def load_topics(self, names: Iterable[str]) -> None:
        """Fetch the topics that are not cached. Concurrent calls share a request.

        A full refresh for each new topic would make the total cost quadratic.
        """
        self.check_open()
        tasks: set[asyncio.Task[None]] = set()
        for name in names:
            self.want([name])
            if name not in self.topics or not self.topics[name].partitions:
                tasks.add(self._lookups.get(name) or self._schedule_lookup(name))
        for task in tasks:
            await self._join(task)

    def _schedule_lookup(self, name: str) -> asyncio.Task[None]:
        if self._next_lookup:
            task = self._lookups[self._next_lookup[0]]
        else:
            task = asyncio.get_running_loop().create_task(self._look_up())
            task.add_done_callback(self._end_lookup)
        self._next_lookup.append(name)
        self._lookups[name] = task
        return task

    def _end_lookup(self, task: asyncio.Task[None]) -> None:
        _mark_seen(task)
        if self._next_lookup and self._lookups[self._next_lookup[0]] is task:  # cancelled before its first step
            while self._next_lookup:
                del self._lookups[self._next_lookup.pop()]

    async def _look_up(self) -> None:
        names, self._next_lookup = self._next_lookup, []
        try:
            self.update(await self.ask_metadata(names, allow_auto_create=self._creates_topics))
        finally:
            for name in names:
                self._lookups.pop(name, None)
        if self._age_timer is None:
            self._schedule_refresh()

    def refresh_soon(self) -> asyncio.Task[None]:
        """Return the running background refresh, starting one if there is none."""
        task = self._refreshing
        if task is None or task.done():
            task = self._refreshing = asyncio.get_running_loop().create_task(self._refresh())
            task.add_done_callback(_mark_seen)
        return task

    async def refresh(self) -> None:
        """Refresh the brokers and all topics in use. Raises `KafkaError`."""
        self.check_open()
        task = self._refreshing
        if task is not None and not task.done():
            generation = self.generation
            await asyncio.wait([task])  # it may not include the caller's topics
            self.check_generation(generation)
        await self._join(self.refresh_soon())

    async def _refresh(self) -> None:
        loop = asyncio.get_running_loop()
        if self._refreshing_since is None:
            self._refreshing_since = loop.time()
        elif loop.time() - self._refreshing_since >= self.settings.metadata_recovery_rebootstrap_trigger_ms / 1000:
            self._refreshing_since = loop.time()
            self._rebootstrap()
        self.check_open()
        self._schedule_refresh()  # before the request, so that a failure does not end periodic refreshes
        for name in self.idle_topics(loop.time()):
            self._wanted.discard(name)
            self.topics.pop(name, None)
        is_repeated = loop.time() - self._refreshed_at <= 2 * self.settings.retry_backoff_max_ms / 1000
        self._repeats = self._repeats + 1 if is_repeated else 0
        if self._repeats > USUAL_REPEATS:
            self._connect_to_another_broker()
        names = sorted(self._wanted)
        self.update(await self.ask_metadata(names, allow_auto_create=self._creates_topics))
        self._refreshing_since, self._refreshed_at = None, loop.time()

    def _connect_to_another_broker(self) -> None:
        """Open a further source of metadata in the background, because the last refreshes have not helped."""
        others = [node_id for node_id in sorted(self.brokers) if self.open_connection_to(node_id) is None]
        if len(self.brokers) > 1 and others and len(self.brokers) - len(others) < METADATA_SOURCES:
            self._open_soon((random.choice(others), ""))

    def _schedule_refresh(self) -> None:
        loop = asyncio.get_running_loop()
        if self._age_timer is not None:
            self._age_timer.cancel()
        self._age_timer = loop.call_later(self.settings.metadata_max_age_ms / 1000, self._refresh_aged)

    def _refresh_aged(self) -> None:
        if self._refreshing is None or self._refreshing.done():
            self.refresh_soon()
        else:  # the timer is set when a refresh starts, so without a new timer no periodic refresh would follow
            seconds = max(self.settings.metadata_max_age_ms, MIN_REFRESH_MS) / 1000
            self._age_timer = asyncio.get_running_loop().call_later(seconds, self._refresh_aged)

    async def ask_metadata(self, names: Sequence[str] | None, *, allow_auto_create: bool = False) -> MetadataResponse:
        """Fetch metadata for these topics (all if None) without caching it."""
        topics = None if names is None else [MetadataRequestTopic(name=name) for name in names]
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=allow_auto_create)
        deadline = self.deadline()
        attempt = 0
        while True:
            response = await self.call(ApiKey.METADATA, request, MetadataResponse)
            error = error_for_code(response.error_code)
            if error is None:
                return response
            if not isinstance(error, RebootstrapRequired):
                raise error
            self._rebootstrap()
            attempt += 1
            await self.pause(attempt, deadline, error)

    def update(self, response: MetadataResponse) -> None:
        """Replace the cached brokers, and the cached topics that the response names."""
        if response.cluster_id is not None:
            if self.cluster_id not in (None, response.cluster_id):
                _log.warning(
                    "%s now leads to cluster %s instead of %s; continuing with the new one; "
                    "check the address unless the cluster was replaced on purpose",
                    format_address(*self._entrance),
                    response.cluster_id,
                    self.cluster_id,
                )
                self._forget_metadata()
                self.on_replaced()
            self.cluster_id = response.cluster_id
        self.controller_id = response.controller_id
        if response.brokers:  # a broker that is just starting may know none
            self._update_brokers(
                {row.node_id: BrokerAddress(row.node_id, row.host, row.port, row.rack) for row in response.brokers}
            )
        for row in response.topics:
            self._update_topic(row)

    def _update_brokers(self, brokers: Mapping[int, BrokerAddress]) -> None:
        for (node_id, channel), connection in list(self._connections.items()):
            old, new = self.brokers.get(node_id), brokers.get(node_id)
            if new is None or (old is not None and (old.host, old.port) != (new.host, new.port)):
                del self._connections[node_id, channel]
                connection.abandon()
        self.brokers = dict(brokers)
        if len(brokers) > 1:
            self.api_timeout_ms = max(self.api_timeout_ms, self.settings.failover_timeout_ms)

    def learn_leader(
        self,
        partition: TopicPartition,
        leader: int,
        leader_epoch: int,
        addresses: Iterable[BrokerAddress],
        topic_id: TopicId | None = None,
    ) -> bool:
        """Apply the leader hint of an error response (KIP-951). Return False if it is stale or has no address.

        `topic_id` is that of the request. A deleted topic's epoch would make its successor's metadata look stale.
        """
        topic = self.topics.get(partition.topic)
        if topic is None or leader < 0 or partition.partition >= len(topic.partitions):
            return False
        known = topic.partitions[partition.partition]
        if leader_epoch <= known.leader_epoch or topic_id not in (None, topic.topic_id):
            return False
        hinted = {address.node_id: address for address in addresses}
        if leader not in self.brokers and leader not in hinted:
            return False
        self._update_brokers({**self.brokers, **hinted})
        partitions = list(topic.partitions)
        partitions[partition.partition] = known._replace(leader=leader, leader_epoch=leader_epoch)
        self.topics[partition.topic] = topic._replace(partitions=tuple(partitions))
        return True

    def _update_topic(self, row: MetadataResponseTopic) -> None:
        name = row.name
        if name is None:
            return
        error = error_for_code(row.error_code)
        if error is not None and not row.partitions:
            self.topic_errors[name] = type(error)(f"topic {name!r}: {error.sentence}")
            self.topics.pop(name, None)
            return
        self.topic_errors.pop(name, None)
        old = self.topics.get(name)
        topic = topic_info(row)
        if old is not None and old.topic_id == topic.topic_id != ZERO_TOPIC_ID:
            # A response with fewer partitions or lower epochs is stale. Without ids it may describe a new topic.
            omitted = old.partitions[len(topic.partitions) :]
            topic = topic._replace(partitions=(*newest_epochs(old.partitions, topic.partitions), *omitted))
        self.topics[name] = topic
        if topic.topic_id != ZERO_TOPIC_ID:
            self._names[topic.topic_id] = name


def _check_security(addresses: Iterable[str], settings: ConnectionSettings) -> None:
    """Reject an address such as SSL://host if the connection would silently use plaintext."""
    for address in addresses:
        if address.strip().upper().startswith(("SSL://", "SASL_SSL://")) and settings.ssl is None:
            raise ConfigError(f"{address} requires TLS; set security.protocol or ConnectionSettings.ssl")


def _mark_seen(task: asyncio.Task[None]) -> None:
    if not task.cancelled():
        task.exception()  # callers that need the metadata retry
