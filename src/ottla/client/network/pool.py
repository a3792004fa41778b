"""The connections of one client to the brokers of a cluster.

The client returns to the bootstrap addresses when no known broker is reachable (KIP-899). A broker that changes its
address gets a new connection. Only a bootstrap address decides which cluster the client belongs to. If an advertised
address leads to a different cluster, that broker counts as unreachable.

Connections are opened by tasks that callers share. A caller that gives up leaves the attempt running, so that it still
finds out which address is silent. Nothing here retries or limits the time of a call.
"""

import asyncio
import math
import random
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from ottla.client.errors import ClusterUnreachable, ConnectionLost
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.connection import Connection
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.dialer import Dialer
from ottla.client.network.lifetime import Lifetime, mark_seen
from ottla.client.network.metadata import BrokerAddress, parse_bootstrap
from ottla.client.network.negotiation import ExpectedBroker
from ottla.client.network.retry import REFUSED_LOGIN, Backoff
from ottla.client.runtime.logs import client_logger
from ottla.config.values import ConfigError
from ottla.errors import KafkaError, LeaderNotAvailable
from ottla.system.addresses import format_address

METADATA_SOURCES: Final = 3
"""Repeated refreshes are spread over this many brokers, since one may have stale metadata."""
USE_BOOTSTRAP_ADVICE: Final = (
    "for a forwarded or remapped port, pass --use-bootstrap-address or set ClusterSettings.use_bootstrap_address"
)

_log = client_logger(__name__)


class ConnectionPool:
    """Knows brokers, but no topics. Its owner keeps `cluster_id` and the brokers current."""

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        settings: ClusterSettings,
        lifetime: Lifetime,
        on_disconnected: Callable[[], None],
    ) -> None:
        """`on_disconnected` is called when a connection to a known broker is lost."""
        self.cluster_id: str | None = None
        self.brokers: dict[int, BrokerAddress] = {}
        addresses = bootstrap.split(",") if isinstance(bootstrap, str) else list(bootstrap)
        _check_security(addresses, settings.connection)
        self._bootstrap = parse_bootstrap(addresses)
        self._settings = settings
        self._lifetime = lifetime
        self._on_disconnected = on_disconnected
        self._connections: dict[tuple[int, str], Connection] = {}
        """By node id and channel. The channel is empty, except for a connection reserved for long requests."""
        self._bootstrap_connection: Connection | None = None
        self._entrance = self._bootstrap[0]
        self._brokers_check_identity = False
        self._reached: set[str] = set()
        """The addresses of the brokers to which a connection has ever succeeded."""
        self._warned: set[str] = set()
        """The badly advertised addresses that have been logged."""
        self._opening: dict[tuple[int, str], asyncio.Task[Connection]] = {}
        self._bootstrapping: asyncio.Task[Connection] | None = None
        backoff = Backoff(settings.reconnect_backoff_ms, settings.reconnect_backoff_max_ms)
        self._dialer = Dialer(settings.connection, backoff)

    @property
    def entrance(self) -> str:
        """The bootstrap address that responded last."""
        return format_address(*self._entrance)

    @property
    def is_connected(self) -> bool:
        return any(one is not None and one.is_open for one in (self._bootstrap_connection, *self._connections.values()))

    def awaited_addresses(self) -> str:
        """Name the brokers that owe a response or a connection, or else the bootstrap address."""
        awaited = {one.address for one in self._connections.values() if one.is_open and one.in_flight}
        awaited |= {str(self.brokers[node_id]) for node_id, _ in self._opening if node_id in self.brokers}
        return ", ".join(sorted(awaited)) or self.entrance

    def throttled_until(self) -> float:
        """Return the latest loop time until which a quota has held calls back. Throttled fetches delay no call."""
        general = [one for (_, channel), one in self._connections.items() if not channel]
        connections = filter(None, [*general, self._bootstrap_connection])
        return max((one.muted_until for one in connections if one.is_open), default=-math.inf)

    async def close(self) -> None:
        """Close all connections, and give up opening others."""
        tasks = [*self._opening.values(), *filter(None, [self._bootstrapping])]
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

    # ---- a given broker

    def open_connection_to(self, node_id: int, channel: str = "") -> Connection | None:
        """Return the connection to a broker if it is already open, and has not been idle for too long."""
        connection = self._connections.get((node_id, channel))
        return connection if connection is not None and connection.check_usable() else None

    async def connect_to(self, node_id: int, channel: str = "") -> Connection:
        """Open a connection to a broker. Raises `ConnectionLost`, or `LeaderNotAvailable` for an unknown node id."""
        return await self._lifetime.join(self._open_soon((node_id, channel)))

    def _open_soon(self, key: tuple[int, str]) -> asyncio.Task[Connection]:
        task = self._opening.get(key)
        if task is None:
            task = asyncio.get_running_loop().create_task(self._open(key), eager_start=False)
            self._opening[key] = task
            task.add_done_callback(lambda done: self._opened(key, done))
        return task

    async def _open(self, key: tuple[int, str]) -> Connection:
        node_id, _ = key
        broker = self.brokers.get(node_id)
        if broker is None:
            raise LeaderNotAvailable(f"broker {node_id} is not in the cluster's metadata")
        cluster_id = self.cluster_id
        connection = await self._dial(broker)
        # A metadata refresh during the dial may have moved the broker. `update_brokers` could not close this connection
        # then, so it would stay in the pool and lead to the old address.
        now_at = self.brokers.get(node_id)
        if now_at is None or (now_at.host, now_at.port, self.cluster_id) != (broker.host, broker.port, cluster_id):
            connection.abandon()
            raise ConnectionLost(str(broker), f"broker {node_id} changed its address")
        connection.on_lost = lambda lost: self._forget(key, lost)
        self._connections[key] = connection
        return connection

    async def _dial(self, broker: BrokerAddress) -> Connection:
        identity = (
            ExpectedBroker(self.cluster_id, broker.node_id, self._brokers_check_identity) if self.cluster_id else None
        )
        is_redirected = self._settings.use_bootstrap_address and len(self.brokers) == 1
        host, port = self._entrance if is_redirected else (broker.host, broker.port)
        try:
            connection = await self._dialer.connect(host, port, identity)
        except ConnectionLost as error:
            is_up = self._bootstrap_connection is not None and self._bootstrap_connection.is_open
            is_unproven_address = (host, port) != self._entrance and str(broker) not in self._reached
            if is_up and len(self.brokers) == 1 and is_unproven_address:
                raise self._badly_advertised(error) from error
            if self._settings.use_bootstrap_address and not is_redirected:
                reason = f"{error.reason}; use_bootstrap_address has no effect with {len(self.brokers)} brokers"
                raise ConnectionLost(error.address, reason) from error
            raise
        self._reached.add(connection.address)
        return connection

    def _badly_advertised(self, error: ConnectionLost) -> ConnectionLost:
        """Return the error for a single broker that responds at the bootstrap address, but not at its advertised one.

        The advice is also logged, because callers retry for a long time before they raise the error.
        """
        reason = f"{error.reason}; the broker at {self.entrance} advertises this address; {USE_BOOTSTRAP_ADVICE}"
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
            self._on_disconnected()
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

    # ---- any broker

    def _general_connections(self) -> list[Connection]:
        """Return the open connections to known brokers, except those reserved for long requests."""
        return [one for (_, channel), one in self._connections.items() if not channel and one.check_usable()]

    def least_busy_connection(self) -> Connection | None:
        """Return the open connection with the fewest requests in flight, if there is any."""
        usable = self._general_connections()
        random.shuffle(usable)  # so that one broker with stale metadata is not asked again and again
        bootstrap = self._bootstrap_connection
        # In a larger cluster it is a last resort: after its timeout, nobody would know which broker to avoid.
        if bootstrap is not None and bootstrap.check_usable() and (not usable or len(self.brokers) < 2):
            usable.append(bootstrap)
        return min(usable, key=lambda connection: connection.in_flight, default=None)

    async def connect_to_any(self) -> Connection:
        """Connect to a known broker, or else to a bootstrap address. Raises `ClusterUnreachable`."""
        generation = self._lifetime.generation
        failures: dict[str, str] = {}
        shuffled = random.sample(sorted(self.brokers.values()), len(self.brokers))
        for node_id, *_ in sorted(shuffled, key=lambda broker: self._dialer.rank(str(broker))):
            if (opened := self.open_connection_to(node_id)) is not None:
                return opened
            try:
                return await self.connect_to(node_id)
            except ConnectionLost as error:
                failures[error.address] = error.reason
            except KafkaError as error:
                failures[f"broker {node_id}"] = str(error)
            self._lifetime.check_generation(generation)
        if self._bootstrap_connection is not None and self._bootstrap_connection.is_open:
            return self._bootstrap_connection
        if self._bootstrapping is None or self._bootstrapping.done():
            self._bootstrapping = asyncio.get_running_loop().create_task(self._connect_to_bootstrap(failures))
            self._bootstrapping.add_done_callback(mark_seen)
        connection = await self._lifetime.join(self._bootstrapping)
        self._lifetime.check_generation(generation)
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

    # ---- changes of the cluster

    def drop_bootstrap_connection(self) -> None:
        if self._bootstrap_connection is not None:
            self._bootstrap_connection.abandon()
        self._bootstrap_connection = None

    def update_brokers(self, brokers: Mapping[int, BrokerAddress]) -> None:
        """Replace the known brokers, and close the connections to those that have left or moved."""
        for (node_id, channel), connection in list(self._connections.items()):
            old, new = self.brokers.get(node_id), brokers.get(node_id)
            if new is None or (old is not None and (old.host, old.port) != (new.host, new.port)):
                del self._connections[node_id, channel]
                connection.abandon()
        self.brokers = dict(brokers)

    def connect_to_another_broker(self) -> None:
        """Open a further source of metadata in the background, because the last refreshes have not helped."""
        others = [node_id for node_id in sorted(self.brokers) if self.open_connection_to(node_id) is None]
        connected_count = len(self.brokers) - len(others)
        if len(self.brokers) > 1 and others and connected_count < METADATA_SOURCES:
            self._open_soon((random.choice(others), ""))


def _check_security(addresses: Iterable[str], settings: ConnectionSettings) -> None:
    """Reject an address such as SSL://host if the connection would silently use plaintext."""
    for address in addresses:
        if address.strip().upper().startswith(("SSL://", "SASL_SSL://")) and settings.ssl is None:
            raise ConfigError(f"{address} requires TLS; set security.protocol or ConnectionSettings.ssl")
