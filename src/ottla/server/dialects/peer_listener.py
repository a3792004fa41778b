"""The listener on which a cluster's brokers call each other: Kafka's inter-broker requests over TLS and SCRAM.

It is independent of the settings for clients. Their connection limits, memory limits, quotas and ACLs do not apply,
because transactions could not complete while those are exhausted.
"""

import logging
from collections.abc import Sequence
from functools import partial
from ipaddress import ip_address
from itertools import count
from typing import Final

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.connection import ReceiveBuffers
from ottla.common.security.sasl.scram import CredentialStore, ScramServer
from ottla.common.security.sasl.server import ServerMechanism
from ottla.common.security.tls.certificates import KeyPair
from ottla.common.security.tls.server import ServerTls
from ottla.common.system.addresses import LOCAL_HOSTS
from ottla.errors import NetworkException
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.work_queue import WorkQueue
from ottla.server.cluster.control.leadership import ClusterLeadership
from ottla.server.cluster.control.peer_identity import MECHANISM
from ottla.server.dialects.connection_gate import ConnectionGate
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.authentication import SaslDialect
from ottla.server.dialects.kafka.cluster_gate import run_handler
from ottla.server.dialects.kafka.dialect import KafkaDialect
from ottla.server.dialects.kafka.error_responses import error_response
from ottla.server.dialects.kafka.errors import CloseConnection
from ottla.server.dialects.kafka.responses import DeferredResponse, HandlerResult, RequestContext, Settled
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from ottla.server.dialects.listener import HostNames, IdleConnections, ProtocolListener, SocketSettings
from ottla.server.dialects.request_memory import RequestMemory
from ottla.server.dialects.tls import TlsDialect

MAX_CONNECTIONS: Final = 4096

_log = logging.getLogger(__name__)


def peer_hosts(config: BrokerConfig, listeners: Sequence[ProtocolListener]) -> tuple[str, str | None]:
    """Return the address to bind, and the host by which peers reach it; None stands for this machine's name.

    Both come from the inter-broker listener. A container that binds all interfaces often advertises localhost, for
    clients on its host, where other containers would not find it.
    """
    name = (config.text("inter.broker.listener.name") or "").upper()
    index = next((index for index, one in enumerate(config.listeners) if one.name == name), 0)
    bound, advertised = listeners[index].host, config.advertised_listeners[index].host
    if not ip_address(bound).is_unspecified:
        return bound, bound
    return bound, None if advertised in ("", *LOCAL_HOSTS) else advertised


def create_peer_listener(
    broker: Broker, leadership: ClusterLeadership, key_pair: KeyPair, peers: CredentialStore
) -> ProtocolListener:
    """Return the unbound listener."""
    offload = broker.offload
    config = BrokerConfig.from_properties(
        {
            "listeners": "PEER://localhost:0",
            "listener.security.protocol.map": "PEER:SASL_SSL",
            "inter.broker.listener.name": "PEER",
            "max.connections": str(MAX_CONNECTIONS),
            "sasl.enabled.mechanisms": MECHANISM,
            "ssl.keystore.type": "PEM",
            "ssl.keystore.key": key_pair.key,
            "ssl.keystore.certificate.chain": key_pair.certificate,
        }
    )
    timers, clock, workers = broker.timers, broker.clock, WorkQueue(offload)
    mechanisms = {MECHANISM: ServerMechanism(partial(ScramServer, MECHANISM, peers), 0)}
    memory = RequestMemory(config, timers, clock)
    sasl = SaslDialect(_PeerDialect(broker, leadership, memory.buffers), mechanisms, workers)
    return ProtocolListener(
        config.listeners[0].name,
        TlsDialect(sasl, ServerTls(config, config.listeners[0]), broker, workers),
        gate=ConnectionGate(config, timers, clock, HostNames(offload).resolve),
        idle=IdleConnections(timers, clock, config.connections_max_idle_ms / 1000),
        memory=memory,
        offload=offload,
        clock=clock,
        sockets=SocketSettings(),
    )


class _PeerDialect(KafkaDialect):
    def __init__(self, broker: Broker, leadership: ClusterLeadership, buffers: ReceiveBuffers) -> None:
        super().__init__(broker, buffers=buffers)
        self.router.pipelines_all = True
        self.router.admission.attach(_PeerRequests(leadership))

    def _attach_interceptors(self) -> None:
        """Attach none of those for clients."""


class _PeerRequests(Interceptor):
    """Admits only inter-broker requests, and runs those of a connection concurrently so that they share commits."""

    def __init__(self, leadership: ClusterLeadership) -> None:
        self._leadership = leadership
        self._numbers = count()
        self._connections: dict[RequestContext, int] = {}
        self._latest: dict[tuple[str | None, int], int] = {}  # the newest connection, by broker and API

    def on_connect(self, context: RequestContext) -> None:
        context.authorizer, context.is_from_broker = None, True
        self._connections[context] = next(self._numbers)

    def on_disconnect(self, context: RequestContext) -> None:
        self._connections.pop(context, None)

    def on_request(self, exchange: Exchange) -> HandlerResult:
        header = exchange.header
        number, link = self._connections.get(exchange.context, -1), (header.client_id, header.api_key)
        # A marker from an abandoned connection could arrive after its retry, and end the producer's next transaction.
        if not SERVED_APIS[header.api_key].is_for_peers or number < self._latest.get(link, 0):
            raise CloseConnection
        self._latest[link] = number
        if header.api_key == ApiKey.PRODUCE:  # dead letters; the handler is already concurrent
            return None
        deferred = DeferredResponse()
        exchange.context.broker.time_slices.run(
            self._handle(exchange), partial(_complete, deferred), partial(_fail, exchange, deferred)
        )
        return deferred

    def _handle(self, exchange: Exchange) -> Steps[Settled]:
        header = exchange.header
        assert exchange.request is not None
        # Markers must stay in order, so they do not wait. Their sender distrusts "unknown topic" instead.
        if header.api_key != ApiKey.WRITE_TXN_MARKERS and not (yield from self._leadership.catch_up()):
            return error_response(exchange.request, header.api_version, NetworkException())
        return (yield from run_handler(exchange))


def _complete(deferred: DeferredResponse, result: Settled) -> None:
    assert not isinstance(result, DeferredResponse), "the handlers of inter-broker requests wait in steps"
    deferred.complete(result)


def _fail(exchange: Exchange, deferred: DeferredResponse, error: Exception) -> None:
    _log.error("internal error in a request from another broker", exc_info=error)
    exchange.closes_connection = True
    deferred.complete(None)
