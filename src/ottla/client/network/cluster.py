"""The client's view of a cluster: cached metadata, and requests that follow it.

The connections are in `pool.py`, and the limits of a call in `time_limits.py`.
Metadata is refreshed on demand and periodically. The client returns to the bootstrap addresses when a broker requests
it, or after a long time without metadata (KIP-1102).
"""

import asyncio
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from ottla.client.errors import ClusterUnreachable
from ottla.client.network.auto_creation import AutoCreation
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.connection import Connection
from ottla.client.network.lifetime import Lifetime, mark_seen
from ottla.client.network.metadata import (
    BrokerAddress,
    PartitionInfo,
    TopicInfo,
    discard_epochs,
    listed_brokers,
    newest_epochs,
    topic_info,
)
from ottla.client.network.pool import ConnectionPool
from ottla.client.network.retry import Reaction, reaction_to
from ottla.client.network.sasl_hint import call_with_sasl_hint
from ottla.client.network.time_limits import Progress, TimeLimits
from ottla.client.runtime.logs import client_logger
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponseTopic,
)
from ottla.common.protocol.primitives import EncodeError
from ottla.errors import (
    KafkaError,
    NetworkException,
    RebootstrapRequired,
    UnknownTopicOrPartition,
    error_for_code,
)
from ottla.model import NO_LEADER_EPOCH, ZERO_TOPIC_ID, TopicId, TopicPartition

MAX_STRING_BYTES: Final = 32_767
MIN_REFRESH_MS: Final = 100
"""If a refresh is still running when the next periodic one is due, that one is postponed by at least this long."""
NEW_TOPIC_MS: Final = 1_000
"""How long a topic that must exist is looked for among several brokers. A new one does not reach them all at once."""
USUAL_REPEATS: Final = 3
"""Starting and joining a group take this many refreshes in quick succession."""
RELIABLE_EPOCHS_FROM: Final = 9
"""Brokers with an older version of Metadata may report stale leader epochs, so the Java client discards them too."""

_log = client_logger(__name__)


class Cluster:
    """Routes the requests of one producer, consumer or admin client to brokers."""

    def __init__(
        self, bootstrap: str | Iterable[str], settings: ClusterSettings | None = None, *, creates_topics: bool = False
    ) -> None:
        """`creates_topics` is the default of `allow_auto_create_topics` for this kind of client."""
        self.settings = settings or ClusterSettings()
        self._lifetime = lifetime = Lifetime()
        self._pool = pool = ConnectionPool(bootstrap, self.settings, lifetime, lambda: self.on_disconnected())  # noqa: PLW0108
        self.limits = limits = TimeLimits(self.settings, pool, lifetime)
        self.progress = Progress()
        """When the cluster last stored this client's records or offsets, for which other calls may be queued."""

        # What the rest of the client needs from these parts. They document each method.
        self.loop_guard = lifetime.loop_guard
        self.check_loop = lifetime.loop_guard.check
        self.check_open = lifetime.check_open
        self.check_generation = lifetime.check_generation
        self.reopen = lifetime.reopen
        self.open_connection_to = pool.open_connection_to
        self.deadline = limits.deadline
        self.time_limit = limits.time_limit
        self.watch = limits.watch
        self.pause = limits.pause
        self.retry_delay_seconds = limits.retry_delay_seconds

        allowed = self.settings.allow_auto_create_topics
        self._creates_topics = creates_topics if allowed is None else allowed
        self.auto_creation = AutoCreation(self.connection_to)
        self.controller_id = -1
        self.topics: dict[str, TopicInfo] = {}
        self.topic_errors: dict[str, KafkaError] = {}
        self.idle_topics: Callable[[float], Iterable[str]] = lambda now: ()
        """Takes the loop time and returns the topics that are no longer used. Refreshes omit them until a lookup."""
        self.on_replaced: Callable[[], None] = lambda: None
        """Called when the bootstrap address turns out to lead to a new cluster."""
        self.on_disconnected: Callable[[], None] = lambda: None
        """Called when a connection to a known broker is lost."""
        self._names: dict[TopicId, str] = {}
        self._wanted: set[str] = set()
        self._refreshing: asyncio.Task[None] | None = None
        self._age_timer: asyncio.TimerHandle | None = None
        self._refreshing_since: float | None = None
        self._refreshed_at = -math.inf
        self._repeats = 0
        """How many refreshes in a row have followed the previous one within a retry's backoff."""
        self._lookups: dict[str, asyncio.Task[None]] = {}
        self._next_lookup: list[str] = []

    @property
    def cluster_id(self) -> str | None:
        return self._pool.cluster_id

    @property
    def brokers(self) -> Mapping[int, BrokerAddress]:
        return self._pool.brokers

    @property
    def api_timeout_ms(self) -> int:
        return self.limits.api_timeout_ms

    # ---- lifecycle

    @property
    def is_closed(self) -> bool:
        return self._lifetime.is_closed

    @property
    def generation(self) -> int:
        """The argument for a later `check_generation`."""
        return self._lifetime.generation

    @property
    def entrance(self) -> str:
        """The bootstrap address that responded last."""
        return self._pool.entrance

    @property
    def is_connected(self) -> bool:
        return self._pool.is_connected

    async def start(self) -> None:
        """Fetch the initial metadata. Raises `ClusterUnreachable` if no bootstrap address responds."""
        self.reopen()
        if not self.is_connected:
            self.check_open()
            # Each address gets its `connect_timeout_ms`, however short the limit of a call is.
            await self._pool.connect_to_any()
        await self.refresh()

    async def close(self) -> None:
        """Close all connections and stop background tasks. Pending calls raise `ClientClosed`."""
        self.check_loop()
        if self._age_timer is not None:
            self._age_timer.cancel()
        tasks = [*self._lookups.values(), *filter(None, [self._refreshing])]
        self._lookups.clear()
        self._next_lookup = []
        self._lifetime.close()
        for task in tasks:
            task.cancel()
        await self._pool.close()
        await asyncio.gather(*tasks, return_exceptions=True)

    # ---- requests

    async def connection_to(self, node_id: int, channel: str = "") -> Connection:
        """Return a connection to a broker, opening it if necessary.

        `channel` selects a separate connection for long requests such as fetches. Raises `ConnectionLost`, or
        `LeaderNotAvailable` for an unknown node id.
        """
        self.check_open()
        if (connection := self.open_connection_to(node_id, channel)) is not None:
            return connection
        async with self.time_limit():
            return await self._pool.connect_to(node_id, channel)

    async def any_connection(self) -> Connection:
        """Return a connection to any broker, preferring the least busy open one.

        Raises `ClusterUnreachable` if neither a known broker nor a bootstrap address is reachable.
        """
        self.check_open()
        if (connection := self._pool.least_busy_connection()) is not None:
            return connection
        async with self.time_limit():
            return await self._pool.connect_to_any()

    def _rebootstrap(self) -> None:
        """Forget brokers and topics; the next request goes through a bootstrap address."""
        self._pool.drop_bootstrap_connection()
        self._forget_metadata()

    def _forget_metadata(self) -> None:
        self._update_brokers({})
        self.topics.clear()
        self._names.clear()

    def _update_brokers(self, brokers: Mapping[int, BrokerAddress]) -> None:
        self._pool.update_brokers(brokers)
        if len(brokers) > 1:
            self.limits.allow_for_failover()

    async def call[M: Message](
        self, api_key: ApiKey, request: Message, response_type: type[M], node_id: int | None = None
    ) -> M:
        """Send a request to a broker (any if `node_id` is None), retrying on connection failures.

        Error codes in the response are left to the caller. Raises `ConnectionLost`, `ClusterUnreachable` or
        `UnsupportedVersion`.
        """
        generation = self.generation
        attempt = 0
        async with self.time_limit() as deadline:
            while True:
                connection = None
                try:
                    connection = await (self.any_connection() if node_id is None else self.connection_to(node_id))
                    response = await call_with_sasl_hint(
                        connection, self.settings.connection, api_key, request, response_type
                    )
                except KafkaError as error:
                    self.check_generation(generation)
                    attempt += 1
                    if api_key == ApiKey.METADATA and connection is not None:
                        self._pool.note_failure(connection)  # it accepts connections, and would be chosen again
                    if isinstance(error, ClusterUnreachable) or reaction_to(error) is Reaction.GIVE_UP:
                        raise
                    await self.pause(attempt, deadline, error)
                    if node_id is not None:
                        with suppress(KafkaError):
                            await self.refresh()
                        if node_id not in self.brokers:
                            raise
                else:
                    if (
                        isinstance(response, MetadataResponse)
                        and connection.version_for(api_key) < RELIABLE_EPOCHS_FROM
                    ):
                        discard_epochs(response)
                    return response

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
        return info.leader if info is not None and info.leader in self._pool.brokers else None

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
            await self._lifetime.join(task)

    def _schedule_lookup(self, name: str) -> asyncio.Task[None]:
        if self._next_lookup:
            task = self._lookups[self._next_lookup[0]]
        else:
            task = asyncio.get_running_loop().create_task(self._look_up(), eager_start=False)
            task.add_done_callback(self._end_lookup)
        self._next_lookup.append(name)
        self._lookups[name] = task
        return task

    def _end_lookup(self, task: asyncio.Task[None]) -> None:
        mark_seen(task)
        if self._next_lookup and self._lookups[self._next_lookup[0]] is task:  # cancelled before its first step
            while self._next_lookup:
                del self._lookups[self._next_lookup.pop()]

    async def _look_up(self) -> None:
        names, self._next_lookup = self._next_lookup, []
        try:
            await self._fetch_topics(names)
        finally:
            for name in names:
                self._lookups.pop(name, None)
        if self._age_timer is None:
            self._schedule_refresh()

    def refresh_soon(self) -> asyncio.Task[None]:
        """Return the running background refresh, starting one if there is none."""
        task = self._refreshing
        if task is None or task.done():
            task = self._refreshing = asyncio.get_running_loop().create_task(self._refresh(), eager_start=False)
            task.add_done_callback(mark_seen)
        return task

    async def refresh(self) -> None:
        """Refresh the brokers and all topics in use. Raises `KafkaError`."""
        self.check_open()
        task = self._refreshing
        async with self.time_limit():
            if task is not None and not task.done():
                generation = self.generation
                await asyncio.wait([task])  # it may not include the caller's topics
                self.check_generation(generation)
            await self._lifetime.join(self.refresh_soon())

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
            self._pool.connect_to_another_broker()
        await self._fetch_topics(sorted(self._wanted))
        self._refreshing_since, self._refreshed_at = None, loop.time()

    async def _fetch_topics(self, names: Sequence[str]) -> None:
        """Cache the metadata of these topics. Missing ones are created if the client and the broker allow it."""
        if self._creates_topics and self.auto_creation.has_any_of(names):
            response = await self.ask_metadata(names)
            self.update(response)
            if not any(row.error_code for row in response.topics):
                return
            if not await self.auto_creation.create_missing(response):
                return
        self.update(await self.ask_metadata(names, allow_auto_create=self._creates_topics))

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
        attempt = 0
        async with self.time_limit() as deadline:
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
                    self._pool.entrance,
                    response.cluster_id,
                    self.cluster_id,
                )
                self._forget_metadata()
                self.on_replaced()
            self._pool.cluster_id = response.cluster_id
        self.controller_id = response.controller_id
        if response.brokers:  # a broker that is just starting may know none
            self._update_brokers(listed_brokers(response))
        for row in response.topics:
            self._update_topic(row)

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
