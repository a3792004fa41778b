"""The connections of one client to the brokers of a cluster, and the time limit of its calls.

The client returns to the bootstrap addresses when no known broker is reachable (KIP-899). A broker that changes its
address gets a new connection. Only a bootstrap address decides which cluster the client belongs to. If an advertised
address leads to a different cluster, that broker counts as unreachable.

Connections are opened by tasks that callers share. A caller that gives up leaves the attempt running, so that it still
finds out which address is silent.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from typing import Any, Final, TypeVar

from ottla.client.cluster_settings import DEFAULT_API_TIMEOUT_MS, ClusterSettings
from ottla.client.connection import Connection, ConnectionSettings, Dialer, ExpectedBroker, format_address
from ottla.client.countdown import Countdown
from ottla.client.errors import ClientClosed, ClusterUnreachable, ConnectionLost
from ottla.client.logs import client_logger
from ottla.client.loop_guard import LoopGuard
from ottla.client.metadata import BrokerAddress, parse_bootstrap
from ottla.client.retry import REFUSED_LOGIN, Backoff
from ottla.config.values import ConfigError
from ottla.errors import KafkaError, LeaderNotAvailable, NetworkException

T = TypeVar("T")

SHORT_BACKOFF_MS: Final = 2
"""The first retry delay for conditions that normally pass within milliseconds, such as a topic being created."""
METADATA_SOURCES: Final = 3
"""Repeated refreshes are spread over this many brokers, since one may have stale metadata."""
GRACE_SECONDS: Final = 1.0
"""How long a call may outlast `api_timeout_ms`. Retries that get responses then end first, with a precise error."""
USE_BOOTSTRAP_ADVICE: Final = (
    "for a forwarded or remapped port, pass --use-bootstrap-address or set ClusterSettings.use_bootstrap_address"
)

_log = client_logger("ottla.client.cluster")


class ConnectionPool:
    """The part of `Cluster` that knows brokers, but no topics."""

    def __init__(self, bootstrap: str | Iterable[str], settings: ClusterSettings) -> None:
        self.settings = settings
        self.cluster_id: str | None = None
        self.brokers: dict[int, BrokerAddress] = {}
        self.on_disconnected: Callable[[], None] = lambda: None
        """Called when a connection to a known broker is lost."""
        self.api_timeout_ms = self.settings.api_timeout_ms
        addresses = bootstrap.split(",") if isinstance(bootstrap, str) else list(bootstrap)
        _check_security(addresses, self.settings.connection)
        self._bootstrap = parse_bootstrap(addresses)
        self._connections: dict[tuple[int, str], Connection] = {}
        self._bootstrap_connection: Connection | None = None
        self._entrance = self._bootstrap[0]
        """The bootstrap address that responded last."""
        self._brokers_check_identity = False
        self._reached: set[str] = set()
        self._warned: set[str] = set()
        self._opening: dict[tuple[int, str], asyncio.Task[Connection]] = {}
        self.loop_guard = LoopGuard()
        self._is_closed = False
        self.generation = 0
        """Rises with each `close`. A pending call compares it, so that it ends although the cluster was reopened."""
        self._bootstrapping: asyncio.Task[Connection] | None = None
        self._short_backoff = Backoff(SHORT_BACKOFF_MS, self.settings.retry_backoff_max_ms)
        self._retry_backoff = Backoff(self.settings.retry_backoff_ms, self.settings.retry_backoff_max_ms)
        self._dialer = Dialer(
            self.settings.connection,
            Backoff(self.settings.reconnect_backoff_ms, self.settings.reconnect_backoff_max_ms),
        )

    # ---- lifecycle

    def reopen(self) -> None:
        """After `close`, let new calls reconnect, on any event loop."""
        if self._is_closed:
            self._is_closed = False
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

    async def _close(self, other_tasks: Iterable[asyncio.Task[None]]) -> None:
        self._is_closed = True
        self.generation += 1
        tasks = [*self._opening.values(), *filter(None, [self._bootstrapping]), *other_tasks]
        self._bootstrapping = None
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
        async with self.time_limit():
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
        mark_seen(task)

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
        async with self.time_limit():
            return await self._open_any()

    async def _open_any(self) -> Connection:
        generation = self.generation
        failures: dict[str, str] = {}
        shuffled = random.sample(sorted(self.brokers.values()), len(self.brokers))
        for node_id, *_ in sorted(shuffled, key=lambda broker: self._dialer.rank(str(broker))):
            if (opened := self.open_connection_to(node_id)) is not None:
                return opened
            try:
                return await self._join(self._open_soon((node_id, "")))
            except ConnectionLost as error:
                failures[error.address] = error.reason
            except KafkaError as error:
                failures[f"broker {node_id}"] = str(error)
            self.check_generation(generation)
        if self._bootstrap_connection is not None and self._bootstrap_connection.is_open:
            return self._bootstrap_connection
        if self._bootstrapping is None or self._bootstrapping.done():
            self._bootstrapping = asyncio.get_running_loop().create_task(self._connect_to_bootstrap(failures))
            self._bootstrapping.add_done_callback(mark_seen)
        connection = await self._join(self._bootstrapping)
        self.check_generation(generation)
        return connection

    async def _connect_to_bootstrap(self, failures: dict[str, str]) -> Connection:
        """Connect to a bootstrap address, trying those that have failed last. A refused login is raised unchanged."""
        refusal: KafkaError | None = None
        for host, port in sorted(self._bootstrap, key=lambda address: self._dialer.rank(format_address(*address))):
            try:
                connection = await self._dialer.connect(host, port, tries_all=True)
            except ConnectionLost as error:
                failures[error.address] = error.reason
            except REFUSED_LOGIN as error:
                refusal = error
            except KafkaError as error:
                failures[format_address(host, port)] = str(error)
            else:
                self._bootstrap_connection, self._entrance = connection, (host, port)
                connection.on_lost = self._avoid_if_silent
                self._brokers_check_identity = connection.checks_identity
                return connection
        raise refusal or ClusterUnreachable(failures)

    def _update_brokers(self, brokers: Mapping[int, BrokerAddress]) -> None:
        for (node_id, channel), connection in list(self._connections.items()):
            old, new = self.brokers.get(node_id), brokers.get(node_id)
            if new is None or (old is not None and (old.host, old.port) != (new.host, new.port)):
                del self._connections[node_id, channel]
                connection.abandon()
        self.brokers = dict(brokers)
        if len(brokers) > 1:
            self.api_timeout_ms = max(self.api_timeout_ms, self.settings.failover_timeout_ms)

    def _connect_to_another_broker(self) -> None:
        """Open a further source of metadata in the background, because the last refreshes have not helped."""
        others = [node_id for node_id in sorted(self.brokers) if self.open_connection_to(node_id) is None]
        if len(self.brokers) > 1 and others and len(self.brokers) - len(others) < METADATA_SOURCES:
            self._open_soon((random.choice(others), ""))

    # ---- time limits and backoff

    def deadline(self) -> float:
        """Return the loop time at which a call that starts now stops retrying."""
        return asyncio.get_running_loop().time() + self.api_timeout_ms / 1000

    @property
    def call_seconds(self) -> float:
        """How long a call may take if the cluster does not respond."""
        if not self.api_timeout_ms:  # a single attempt, in which the connection limits each wait
            return math.inf
        least_ms = self.settings.min_call_timeout_ms
        if self.api_timeout_ms == DEFAULT_API_TIMEOUT_MS:  # as in Java, it yields to a longer request timeout
            least_ms = max(least_ms, self.settings.connection.request_timeout_ms)
        return max(self.api_timeout_ms / 1000 + GRACE_SECONDS, least_ms / 1000)

    @asynccontextmanager
    async def time_limit(self, seconds: float | None = None) -> AsyncIterator[float]:
        """Interrupt a call with `ConnectionLost` after `seconds`, by default `call_seconds`, whatever it waits for.

        Every loop that retries a request runs in such a block, which yields the deadline for its retries. A deadline
        alone is not enough: it is checked between attempts, and an attempt may last a whole request timeout.
        """
        seconds = self.call_seconds if seconds is None else seconds
        if math.isinf(seconds):
            yield self.deadline()
            return
        try:
            async with asyncio.timeout(None) as timeout:
                with Countdown(seconds, lambda: timeout.reschedule(0)):
                    yield self.deadline()
        except TimeoutError:
            if not timeout.expired():
                raise
            raise _no_response(self._awaited_addresses(), seconds) from None

    def watch(
        self, connection: Connection, held_seconds: float, report: Callable[[ConnectionLost], None]
    ) -> AbstractContextManager[None]:
        """Call `report` if the broker stays silent for `call_seconds` after it has held a request for `held_seconds`.

        Unlike `time_limit`, this lets a background request go on, because its response may be large or throttled.
        """
        if self.call_seconds * 1000 >= connection.request_timeout_ms:  # the request times out first
            return nullcontext()
        since, seconds = asyncio.get_running_loop().time(), self.call_seconds + held_seconds

        def expire() -> None:
            if connection.has_been_silent(since):
                report(_no_response(connection.address, seconds))

        return Countdown(seconds, expire)

    def _awaited_addresses(self) -> str:
        """Name the brokers that owe a response or a connection, or else the bootstrap address."""
        awaited = {one.address for one in self._connections.values() if one.is_open and one.in_flight}
        awaited |= {str(self.brokers[node_id]) for node_id, _ in self._opening if node_id in self.brokers}
        return ", ".join(sorted(awaited)) or format_address(*self._entrance)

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


def _no_response(address: str, seconds: float) -> ConnectionLost:
    """Return the error of a call that has reached its time limit."""
    return ConnectionLost(address, f"no response within {seconds:g} s; see default.api.timeout.ms", seconds)


def _check_security(addresses: Iterable[str], settings: ConnectionSettings) -> None:
    """Reject an address such as SSL://host if the connection would silently use plaintext."""
    for address in addresses:
        if address.strip().upper().startswith(("SSL://", "SASL_SSL://")) and settings.ssl is None:
            raise ConfigError(f"{address} requires TLS; set security.protocol or ConnectionSettings.ssl")


def mark_seen(task: asyncio.Task[Any]) -> None:
    """Keep asyncio from logging the error of a shared task. Its callers may have given up, and later ones retry."""
    if not task.cancelled():
        task.exception()
