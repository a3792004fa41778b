"""Authenticated connections to the other brokers' peer listeners."""

import asyncio
import logging
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final
from uuid import UUID

from ottla.client.errors import ConnectionLost
from ottla.client.network.connection import Connection
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.dialer import open_connection
from ottla.client.runtime.threads import ip_addresses_of
from ottla.client.security.sasl import SaslScram
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.list_offsets import ListOffsetsRequest, ListOffsetsTopic
from ottla.common.security.sasl.scram import ScramVerifier
from ottla.errors import KafkaError, SaslAuthenticationFailed
from ottla.server.broker.metadata.image import BrokerImage, MetadataView
from ottla.server.broker.runtime.lease import Lease
from ottla.server.broker.runtime.peers import PEER_TIMEOUT_MS
from ottla.server.cluster.control.leases import LeaseKeeper
from ottla.server.cluster.control.peer_identity import MECHANISM, PeerIdentity, PeerSecrets
from ottla.server.cluster.limits import Limits

RECONNECT_SECONDS: Final = 0.1
_PADDING: Final = "-" * 10_000
"""A topic name that makes a probe larger than any packet, because a link may lose only large ones."""

_log = logging.getLogger(__name__)


class PeerNetwork:
    """Sends requests to live brokers, and is the `CredentialStore` for their logins, whose user name is the lease id.

    Each API has its own connection: responses arrive in order, and AddPartitionsToTxn may wait for a WriteTxnMarkers.
    """

    def __init__(self, view: MetadataView, lease: Lease, keeper: LeaseKeeper, limits: Limits) -> None:
        self.secrets = PeerSecrets()
        self._view = view
        self._lease = lease
        self._keeper = keeper
        self._limits = limits
        self._links: dict[tuple[bytes, ApiKey], asyncio.Task[Connection | None]] = {}
        self._unreachable: set[bytes] = set()

    def user(self, mechanism: str, name: str) -> ScramVerifier | None:
        peer = next((one.peer for lease_id, one in self._keeper.watched.items() if lease_id.hex == name), None)
        return None if peer is None else peer.credential

    def token(self, token_id: str) -> None:
        """Peers have no delegation tokens."""

    def send(self, node_id: int, request: Message, done: Callable[[Any], None]) -> None:
        """Send a request once. `done` is called later with the response, or with None if there will be none."""
        broker = self._view.broker(node_id)
        if broker is None or broker.is_fenced:
            asyncio.get_running_loop().call_soon(done, None)
            return
        api_key = ApiKey(type(request).SCHEMA.key or 0)
        link = self._links.get((broker.incarnation_id, api_key))
        if link is None or (link.done() and _open_connection_of(link) is None):
            link = asyncio.create_task(self._connect(node_id, broker.incarnation_id))
            self._links[broker.incarnation_id, api_key] = link
        link.add_done_callback(partial(_send, api_key, request, done))

    def disconnect_fenced(self) -> None:
        """Fail the requests to fenced brokers, or all requests if this broker is fenced."""
        is_member = self._lease.incarnation_id is not None
        live = {one.incarnation_id for one in self._view.brokers() if is_member and not one.is_fenced}
        self._unreachable &= live
        for key in [key for key in self._links if key[0] not in live]:
            self._disconnect(key)

    async def probe(self, *, is_large: bool) -> list[str]:
        """Send a request without partitions to each live peer, and describe those that do not respond."""
        others = [one for one in self._view.brokers() if not one.is_fenced and one.node_id != self._view.node_id]
        probes = [self._probe(broker, _PADDING if is_large else "probe") for broker in others]
        return [peer for peer in await asyncio.gather(*probes) if peer is not None]

    async def is_disowned(self) -> bool:
        """Return whether a peer refuses this broker's login, as it does once it has seen the lease fenced."""
        if (own_id := self._lease.incarnation_id) is None:
            return False
        peers = [one.peer for lease_id, one in self._keeper.watched.items() if one.peer and lease_id.bytes != own_id]
        logins = [asyncio.create_task(self._is_refused_by(peer, own_id)) for peer in peers]
        try:
            for login in asyncio.as_completed(logins):
                if await login:
                    return True
        finally:
            for task in logins:
                task.cancel()
        return False

    async def _is_refused_by(self, peer: PeerIdentity, own_id: bytes) -> bool:
        try:
            (await self._open(peer, own_id)).abandon()
        except KafkaError as error:
            return isinstance(error, SaslAuthenticationFailed)
        return False

    async def _probe(self, broker: BrokerImage, topic: str) -> str | None:
        key, response = (broker.incarnation_id, ApiKey.LIST_OFFSETS), asyncio.get_running_loop().create_future()
        if broker.incarnation_id in self._unreachable:  # a firewall may block only new connections
            self._disconnect(key)
        request = ListOffsetsRequest(replica_id=-1, topics=[ListOffsetsTopic(name=topic, partitions=[])])
        self.send(broker.node_id, request, response.set_result)
        if (link := self._links.get(key)) is not None:  # connecting has its own limits
            await asyncio.wait([link])
        with suppress(TimeoutError):
            async with asyncio.timeout(self._limits.peer_seconds):
                if await asyncio.shield(response) is not None:
                    return None
        self._disconnect(key)
        watched = self._keeper.watched.get(UUID(bytes=broker.incarnation_id))
        if watched is None or watched.peer is None:  # it has just been fenced
            return None
        return f"broker {broker.node_id} at {watched.peer.host}:{watched.peer.port}"

    def _disconnect(self, key: tuple[bytes, ApiKey]) -> None:
        link = self._links.pop(key, None)
        if link is not None and not link.cancel() and (connection := _open_connection_of(link)) is not None:
            connection.abandon()

    async def _connect(self, node_id: int, incarnation_id: bytes) -> Connection | None:
        watched, own_id = self._keeper.watched.get(UUID(bytes=incarnation_id)), self._lease.incarnation_id
        if watched is not None and (peer := watched.peer) is not None and own_id is not None:
            try:
                connection = await self._open(peer, own_id)
            except KafkaError as error:
                if incarnation_id not in self._unreachable:
                    _log.warning("cannot connect to the peer listener of broker %d: %s", node_id, error)
                self._unreachable.add(incarnation_id)
            else:
                self._unreachable.discard(incarnation_id)
                return connection
        await asyncio.sleep(RECONNECT_SECONDS)
        return None

    async def _open(self, peer: PeerIdentity, own_id: bytes) -> Connection:
        """Look up the peer here, because a silent name server takes longer than the limit for connecting."""
        try:
            async with asyncio.timeout(self._limits.lookup_seconds):
                *preferred, last = await ip_addresses_of(peer.host, peer.port)
        except (OSError, ValueError) as error:  # the name may be invalid
            raise ConnectionLost(f"{peer.host}:{peer.port}", str(error) or "the lookup timed out") from None
        settings = self._settings(peer, own_id)
        for address in preferred:
            with suppress(ConnectionLost):
                return await open_connection(address, peer.port, settings)
        return await open_connection(last, peer.port, settings)

    def _settings(self, peer: PeerIdentity, own_id: bytes) -> ConnectionSettings:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False  # the authority identifies the process
        context.load_verify_locations(cadata=peer.authority)
        return ConnectionSettings(
            client_id=f"broker-{self._view.node_id}",
            request_timeout_ms=PEER_TIMEOUT_MS,
            connect_timeout_ms=round(self._limits.peer_seconds * 1000),
            ssl=context,
            authenticate=SaslScram(own_id.hex(), self.secrets.password, MECHANISM),
        )


def _open_connection_of(link: asyncio.Task[Connection | None]) -> Connection | None:
    connection = None if link.cancelled() else link.result()
    return connection if connection is not None and connection.is_open else None


def _send(
    api_key: ApiKey, request: Message, done: Callable[[Any], None], link: asyncio.Task[Connection | None]
) -> None:
    connection = _open_connection_of(link)
    if connection is None:
        done(None)
    else:
        response = connection.send(api_key, request, connection.version_for(api_key))
        response.add_done_callback(lambda _: done(None if response.exception() else response.result()))
