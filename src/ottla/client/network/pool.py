"""The connections of one client to the brokers of a cluster.

The client returns to the bootstrap addresses when no known broker is reachable (KIP-899). A broker that changes its
address gets a new connection. Only a bootstrap address decides which cluster the client belongs to. If an advertised
address leads to a different cluster, that broker counts as unreachable.

Connections are opened by tasks that callers share. A caller that gives up leaves the attempt running, so that it still
finds out which address is silent. Nothing here retries or limits the time of a call.

A broker that has vanished fails no request before its timeout. `silent_brokers.py` finds that out sooner.
"""

import asyncio
import math
import random
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from ottla.client.errors import ClusterUnreachable, ConnectionLost
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.connection import SILENT_SECONDS, Connection
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.dialer import Dialer, fetch_brokers
from ottla.client.network.lifetime import Lifetime, mark_seen
from ottla.client.network.metadata import BrokerAddress, parse_bootstrap
from ottla.client.network.negotiation import ExpectedBroker
from ottla.client.network.retry import REFUSED_LOGIN, Backoff
from ottla.client.network.silent_brokers import CHANNEL, SilentBrokers
from ottla.client.runtime.logs import client_logger
from ottla.common.config.values import ConfigError
from ottla.common.system.addresses import format_address
from ottla.errors import KafkaError, LeaderNotAvailable

METADATA_SOURCES: Final = 3
"""Repeated refreshes are spread over this many brokers, since one may have stale metadata."""
UNKNOWN_NODE: Final = -1
"""Stands for the broker behind a bootstrap address that no broker advertises, such as a load balancer's."""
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
        self._dials: dict[tuple[int, str], asyncio.Timeout] = {}
        """Interrupts each attempt to connect to a known broker."""
        self._silent_dials: set[tuple[int, str]] = set()
        self._silent_brokers = SilentBrokers(self)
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
        connections = [one for (_, channel), one in self._connections.items() if channel != CHANNEL]
        awaited = {one.address for one in connections if one.is_open and one.in_flight}
        opening = [node_id for node_id, channel in self._opening if channel != CHANNEL]
        awaited |= {str(self.brokers[node_id]) for node_id in opening if node_id in self.brokers}
        return ", ".join(sorted(awaited)) or self.entrance

    def throttled_until(self) -> float:
        """Return the latest loop time until which a quota has held calls back. Throttled fetches delay no call."""
        general = [one for (_, channel), one in self._connections.items() if not channel]
        connections = filter(None, [*general, self._bootstrap_connection])
        return max((one.muted_until for one in connections if one.is_open), default=-math.inf)

    async def close(self) -> None:
        """Close all connections, and give up opening others."""
        tasks = [*self._opening.values(), *filter(None, [self._bootstrapping]), *self._silent_brokers.stop()]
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
        connection = await self._dial_while_listed(key, broker)
        # A metadata refresh may have moved the broker just as the dial ended. `update_brokers` could not close this
        # connection then, so it would stay in the pool and lead to the old address.
        now_at = self.brokers.get(node_id)
        if now_at is None or (now_at.host, now_at.port, self.cluster_id) != (broker.host, broker.port, cluster_id):
            connection.abandon()
            raise ConnectionLost(str(broker), _unlisted(node_id))
        connection.on_lost = lambda lost: self._forget(key, lost)
        connection.on_silent = self._silent_brokers.watch
        self._connections[key] = connection
        return connection

    async def _dial_while_listed(self, key: tuple[int, str], broker: BrokerAddress) -> Connection:
        """Like `_dial`, but `update_brokers` ends the attempt if the broker leaves, as its host may be gone."""
        loop = asyncio.get_running_loop()
        began_at = loop.time()
        timer = loop.call_at(began_at + SILENT_SECONDS, self._note_silent_dial, key)
        try:
            async with asyncio.timeout(None) as self._dials[key]:
                return await self._dial(broker)
        except TimeoutError:
            if not self._dials[key].expired():
                raise
            raise ConnectionLost(str(broker), _unlisted(broker.node_id), loop.time() - began_at) from None
        finally:
            timer.cancel()
            self._dials.pop(key, None)
            self._silent_dials.discard(key)

    def _note_silent_dial(self, key: tuple[int, str]) -> None:
        self._silent_dials.add(key)
        self._silent_brokers.watch()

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

    def note_failure(self, connection: Connection) -> None:
        """Try this connection's address last from now on."""
        connection.on_failure()
        self._dialer.note_failure(connection.address)

    # ---- silent brokers

    def silent_nodes(self) -> set[int]:
        """Return the brokers for whose response or connection the client has waited for some seconds."""
        keys = [*self._silent_dials, *(key for key, one in self._connections.items() if one.is_silent)]
        nodes = {node_id for node_id, channel in keys if channel != CHANNEL}
        if self._bootstrap_connection is not None and self._bootstrap_connection.is_silent:
            nodes.add(self._node_at(self._bootstrap_connection.address))
        return nodes

    def give_up_on_unlisted(self, listed: Mapping[int, BrokerAddress]) -> None:
        """If another broker's list lacks a silent broker, end the requests to that broker, and adopt the list."""
        silent = self.silent_nodes()
        suspects = self.brokers.keys() if UNKNOWN_NODE in silent else self.brokers.keys() & silent
        gone = {node_id for node_id in suspects if not _is_listed(self.brokers[node_id], listed)}
        if not gone:
            return
        for (node_id, _), connection in list(self._connections.items()):
            if node_id in gone:
                connection.give_up(_unlisted(node_id))
        if self._bootstrap_connection is not None and self._may_lead_to(self._bootstrap_connection, gone):
            self._bootstrap_connection.give_up(_unlisted(min(gone)))
        self.update_brokers(listed)

    def _node_at(self, address: str) -> int:
        return next((node_id for node_id, broker in self.brokers.items() if str(broker) == address), UNKNOWN_NODE)

    def _may_lead_to(self, bootstrap: Connection, gone: set[int]) -> bool:
        """Return whether to close the bootstrap connection, because these brokers have left.

        If its broker is unknown, a request that may still get its response is spared.
        """
        node_id = self._node_at(bootstrap.address)
        if node_id == UNKNOWN_NODE:
            return bootstrap.is_silent or not bootstrap.in_flight
        return node_id in gone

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
        """Connect to a bootstrap address, trying those that have failed last. A refused login is raised unchanged.

        One of several addresses must also give metadata: a cluster's broker that has lost its database still accepts
        connections. If no address does, all may share a passing outage. The caller then gets a connection to one of
        those that were reached, and retries within its own limits.
        """
        refusal: KafkaError | None = None
        ranked = sorted(self._bootstrap, key=lambda address: self._dialer.rank(format_address(*address)))
        attempts = deque((host, port, len(ranked) > 1) for host, port in ranked)
        while attempts:
            host, port, needs_metadata = attempts.popleft()
            try:
                connection = await self._dialer.connect(host, port, tries_all=True)
            except ConnectionLost as error:
                failures[error.address] = error.reason
            except REFUSED_LOGIN as error:
                refusal = error
            except KafkaError as error:
                failures[format_address(host, port)] = str(error)
            else:
                if needs_metadata and not await self._gives_metadata(connection):
                    attempts.append((host, port, False))
                    continue
                self._bootstrap_connection, self._entrance = connection, (host, port)
                connection.on_lost = self._avoid_if_silent
                connection.on_silent = self._silent_brokers.watch
                self._brokers_check_identity = connection.checks_identity
                return connection
        raise refusal or ClusterUnreachable(failures)

    async def _gives_metadata(self, connection: Connection) -> bool:
        """Return whether a new connection is of use. Otherwise it is closed."""
        try:
            await fetch_brokers(connection, self._settings.connection.connect_timeout_ms)
        except KafkaError:
            self.note_failure(connection)
            await connection.close()
            return False
        except BaseException:
            connection.abandon()
            raise
        return True

    # ---- changes of the cluster

    def drop_bootstrap_connection(self) -> None:
        if self._bootstrap_connection is not None:
            self._bootstrap_connection.abandon()
        self._bootstrap_connection = None

    def update_brokers(self, brokers: Mapping[int, BrokerAddress]) -> None:
        """Replace the known brokers, and close the connections to those that have left or moved."""
        gone = {node_id for node_id, broker in self.brokers.items() if not _is_listed(broker, brokers)}
        for key in [key for key in self._connections if key[0] in gone]:
            self._connections.pop(key).abandon()
        for (node_id, _), interruption in self._dials.items():
            if node_id in gone and not interruption.expired():
                interruption.reschedule(0)
        bootstrap = self._bootstrap_connection
        has_others = len(gone) < len(self.brokers)  # otherwise only the bootstrap connection tells where they are
        if gone and has_others and bootstrap is not None and self._may_lead_to(bootstrap, gone):
            self.drop_bootstrap_connection()
        self.brokers = dict(brokers)

    def connect_to_another_broker(self) -> None:
        """Open a further source of metadata in the background, because the last refreshes have not helped."""
        others = [node_id for node_id in sorted(self.brokers) if self.open_connection_to(node_id) is None]
        connected_count = len(self.brokers) - len(others)
        if len(self.brokers) > 1 and others and connected_count < METADATA_SOURCES:
            self._open_soon((random.choice(others), ""))


def _is_listed(broker: BrokerAddress, listed: Mapping[int, BrokerAddress]) -> bool:
    found = listed.get(broker.node_id)
    return found is not None and (found.host, found.port) == (broker.host, broker.port)


def _unlisted(node_id: int) -> str:
    return f"broker {node_id} has left the cluster or changed its address"


def _check_security(addresses: Iterable[str], settings: ConnectionSettings) -> None:
    """Reject an address such as SSL://host if the connection would silently use plaintext."""
    for address in addresses:
        if address.strip().upper().startswith(("SSL://", "SASL_SSL://")) and settings.ssl is None:
            raise ConfigError(f"{address} requires TLS; set security.protocol or ConnectionSettings.ssl")
