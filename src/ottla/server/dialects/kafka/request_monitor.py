"""The interceptor behind the request metrics and the console's list of clients. It keeps no payloads."""

from collections import deque
from typing import Final, NamedTuple

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.common.protocol.schema import Message
from ottla.errors import ERRORS, UnknownTopicOrPartition
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.request_stats import MAX_TEXT, ApiStats, ConnectionStats, FailedRequest
from ottla.server.dialects.kafka.response_errors import response_errors
from ottla.server.dialects.kafka.responses import RequestContext

MAX_DISCONNECTED: Final = 100
_API_VERSIONS: Final = int(ApiKey.API_VERSIONS)
_LOOKUPS: Final = frozenset({API[ApiKey.METADATA].name, API[ApiKey.DESCRIBE_CONFIGS].name})
_QUOTE_SECRETS: Final = frozenset({ApiKey.ALTER_CONFIGS, ApiKey.INCREMENTAL_ALTER_CONFIGS})
"""APIs whose error messages may repeat a config value."""


class ClientActivity(NamedTuple):
    """One connection and its failed requests, latest first. `disconnected_ms` is None while it is open."""

    listener: str
    host: str
    port: int
    principal: str
    client_id: str
    software: str
    connected_ms: int
    disconnected_ms: int | None
    last_request_ms: int
    requests: int
    failures: tuple[FailedRequest, ...]


class RequestMonitor(Interceptor):
    """Attach it first, so that it sees final responses. The fast path reports to `RequestContext.stats` directly."""

    def __init__(self) -> None:
        self.apis = [ApiStats() for _ in range(max(API) + 1)]
        self._connected: dict[RequestContext, ConnectionStats] = {}
        self._disconnected: deque[ClientActivity] = deque(maxlen=MAX_DISCONNECTED)

    def snapshot(self) -> list[ClientActivity]:
        """Return the open connections, then the latest closed ones that had failures."""
        connected = [_activity(context, stats, None) for context, stats in self._connected.items()]
        return connected + list(self._disconnected)

    def on_connect(self, context: RequestContext) -> None:
        context.stats = self._connected[context] = ConnectionStats(self.apis, context.broker.clock)

    def on_disconnect(self, context: RequestContext) -> None:
        stats = self._connected.pop(context, None)
        if stats is not None and stats.failures:
            activity = _activity(context, stats, stats.clock.wall_ms())
            if activity.failures:
                self._disconnected.appendleft(activity)

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        stats, api_key, request = exchange.context.stats, exchange.header.api_key, exchange.request
        if stats is None:
            return
        stats.count(api_key, exchange.started_at, 1)
        if api_key == _API_VERSIONS and isinstance(request, ApiVersionsRequest):
            stats.software = f"{request.client_software_name} {request.client_software_version}".strip()[:MAX_TEXT]
        if response is not None:
            for errors in response_errors(response, exchange.context.broker).values():
                error, topic, partition = errors[0]
                stats.fail(api_key, ERRORS[error.code]() if api_key in _QUOTE_SECRETS else error, topic, partition)


def _activity(context: RequestContext, stats: ConnectionStats, disconnected_ms: int | None) -> ClientActivity:
    idle_ms = round((stats.clock.monotonic() - stats.last_request_at) * 1000)
    return ClientActivity(
        context.listener_name,
        context.peer.host,
        context.peer.port,
        context.principal,
        (context.client_id or "")[:MAX_TEXT],
        stats.software,
        stats.connected_ms,
        disconnected_ms,
        stats.clock.wall_ms() - idle_ms,
        stats.requests,
        tuple(one for one in reversed(stats.failures.values()) if not _preceded_creation(one, context)),
    )


def _preceded_creation(failure: FailedRequest, context: RequestContext) -> bool:
    """Whether it is a lookup of a topic that exists by now. Even the one that creates a topic finds it unknown."""
    is_lookup = failure.api in _LOOKUPS and failure.error == UnknownTopicOrPartition.name
    return is_lookup and context.broker.image.topic(failure.topic or "") is not None
