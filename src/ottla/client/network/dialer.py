"""Opens connections to brokers.

A new connection negotiates API versions, logs in, and checks that it has reached the intended broker.
`Dialer` adds reconnect backoff (KIP-144).
"""

import asyncio
import math
import random
import ssl as tls  # gevent warns of names that were imported from `ssl` before it patches that
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from ottla.client.errors import ConnectionLost, raise_error
from ottla.client.network.connection import Connection, describe_socket_error
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.metadata import BrokerAddress, listed_brokers
from ottla.client.network.negotiation import ExpectedBroker
from ottla.client.network.retry import Backoff
from ottla.client.runtime.threads import ip_addresses_of
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataResponse
from ottla.common.system.addresses import format_address
from ottla.common.system.system import hosts_to_try
from ottla.errors import KafkaError
lazy from ottla.client.network.renewal import load_current_context


async def open_connection(
    host: str,
    port: int,
    settings: ConnectionSettings,
    identity: ExpectedBroker | None = None,
    *,
    failed_at: dict[str, float] | None = None,
    tries_all: bool = False,
) -> Connection:
    """Connect, learn the broker's versions and authenticate.

    A host may have several IP addresses, as a load balancer has one in each zone. If one cannot be reached, the next is
    tried. Any other failure may have used up the time limit, so it ends the call, unless `tries_all` is set.

    `failed_at` has the loop time at which each IP address last failed. Those are tried last. New failures are added,
    including a request that times out later.

    Raises `ConnectionLost`, also if the broker does not have this `identity`, and what `authenticate` raises.
    """
    address, loop = format_address(host, port), asyncio.get_running_loop()
    failures = {} if failed_at is None else failed_at
    async with _connecting(address, settings):
        target_host, target_port = (host, port) if settings.resolve is None else await settings.resolve(host, port)
        found = [ip for name in hosts_to_try(target_host) for ip in await ip_addresses_of(name, target_port)]
        context = await _tls_context(settings)

    def note_failure(ip: str) -> None:
        failures[ip] = loop.time()

    errors: list[ConnectionLost] = []
    for ip in sorted(found, key=lambda ip: failures.get(ip, -math.inf)):
        try:
            async with _connecting(address, settings):
                _, connection = await loop.create_connection(
                    lambda: Connection(address, settings),
                    ip,
                    target_port,
                    ssl=context,
                    server_hostname=host if context is not None else None,
                )
            await _greet(connection, settings, identity)
        except ConnectionLost as error:
            is_unreachable = _is_unreachable(error.__cause__)
            errors.insert(len(errors) if is_unreachable else 0, error)  # a broker that was reached tells more
            if not is_unreachable:
                note_failure(ip)
                if not tries_all:
                    break
        else:
            connection.on_failure = partial(note_failure, ip)
            return connection
    raise errors[0]


async def _tls_context(settings: ConnectionSettings) -> tls.SSLContext | None:
    if settings.ssl is None:
        return None
    return await load_current_context(settings.ssl)


def _is_unreachable(cause: BaseException | None) -> bool:
    """Return whether an IP address has refused the connection, or there is no route to it."""
    return isinstance(cause, OSError) and not isinstance(cause, tls.SSLError | ConnectionResetError)


@asynccontextmanager
async def _connecting(address: str, settings: ConnectionSettings) -> AsyncIterator[None]:
    """Limit a lookup or the opening of a socket to `connect_timeout_ms`, and raise its errors as `ConnectionLost`."""
    seconds = settings.connect_timeout_ms / 1000
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise ConnectionLost(address, f"no connection within {seconds:g} s", seconds) from None
    except OSError as error:
        if settings.ssl is not None and isinstance(error, ConnectionResetError):
            raise ConnectionLost(address, "closed during the TLS handshake (does the listener use TLS?)") from error
        raise ConnectionLost(address, describe_socket_error(error)) from error
    except UnicodeError as error:  # configured and advertised host names are not validated earlier
        raise ConnectionLost(address, "invalid host name") from error
    except (ValueError, OverflowError) as error:
        raise ConnectionLost(address, f"invalid address ({error})") from error


async def _greet(connection: Connection, settings: ConnectionSettings, identity: ExpectedBroker | None) -> None:
    """Make a new connection ready for requests, or close it."""
    try:
        announced = identity if identity is not None and identity.is_checked_by_broker else None
        await connection.learn_versions(announced)
        if settings.authenticate is not None:
            await settings.authenticate(connection)
        if identity is not None and not (identity.is_checked_by_broker and connection.checks_identity):
            await _check_cluster(connection, identity.cluster_id)
    except BaseException:
        await connection.close()
        raise


async def _check_cluster(connection: Connection, cluster_id: str) -> None:
    """Raise `ConnectionLost` if the broker's metadata names another cluster."""
    found = (await connection.call(ApiKey.METADATA, MetadataRequest(topics=[]), MetadataResponse)).cluster_id
    if found is not None and found != cluster_id:
        raise ConnectionLost(connection.address, f"it leads to another cluster, {found}, not to {cluster_id}")


async def fetch_brokers(connection: Connection, timeout_ms: int | None = None) -> dict[int, BrokerAddress]:
    """Return the brokers that this one lists. Raises `KafkaError`, also if it lists none."""
    response = await connection.call(ApiKey.METADATA, MetadataRequest(topics=[]), MetadataResponse, timeout_ms)
    raise_error(response.error_code)
    if not response.brokers:
        raise ConnectionLost(connection.address, "its metadata lists no broker")
    return listed_brokers(response)


class Dialer:
    """Opens connections, with exponential backoff per address."""

    __slots__ = ("_backoff", "_failed_ips", "_failures", "_retry_at", "_settings")

    def __init__(self, settings: ConnectionSettings, backoff: Backoff) -> None:
        self._settings = settings
        self._backoff = backoff
        self._failures: dict[str, int] = {}
        self._retry_at: dict[str, float] = {}
        self._failed_ips: defaultdict[str, dict[str, float]] = defaultdict(dict)

    def note_failure(self, address: str) -> None:
        """Delay the next connection to an address, and rank it behind the others until it succeeds."""
        failures = self._failures[address] = self._failures.get(address, 0) + 1
        delay = self._backoff.delay_seconds(failures, random.random)
        self._retry_at[address] = asyncio.get_running_loop().time() + delay

    def rank(self, address: str) -> float:
        """Return a sort key that puts an address last if it has failed most recently."""
        return self._retry_at.get(address, -math.inf)

    async def connect(
        self, host: str, port: int, identity: ExpectedBroker | None = None, *, tries_all: bool = False
    ) -> Connection:
        """Call `open_connection` after any pending backoff."""
        address = format_address(host, port)
        loop = asyncio.get_running_loop()
        wait = self._retry_at.get(address, 0.0) - loop.time()
        if wait > 0:
            await asyncio.sleep(wait)
        try:
            connection = await open_connection(
                host, port, self._settings, identity, failed_at=self._failed_ips[address], tries_all=tries_all
            )
        except KafkaError:
            self.note_failure(address)
            raise
        self._failures.pop(address, None)
        self._retry_at.pop(address, None)
        return connection
