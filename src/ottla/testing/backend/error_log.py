"""Remembers the last refused logins, closed connections and error responses, for the report of a failed test."""

from typing import Final

from ottla.common.protocol.apis import API
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.schema import Message
from ottla.errors import UnknownTopicOrPartition
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.response_errors import response_errors
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.testing.options import REGISTRY_CLIENT_ID

MAX_ENTRIES: Final = 20
MAX_NAME_CHARACTERS: Final = 255
"""Clients choose their ids and the names of topics, and can make them 32 KB long."""


class LatestLines:
    """Counts a repeated line instead of keeping it again, so that a retry loop does not displace the other lines."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def add(self, line: str) -> None:
        counts = self._counts
        counts[line] = counts.pop(line, 0) + 1
        if len(counts) > MAX_ENTRIES:
            del counts[next(iter(counts))]

    def lines(self) -> list[str]:
        """Return the lines, latest last. Safe on any thread."""
        return [line if count == 1 else f"{line} ({count} times)" for line, count in self._counts.copy().items()]


class ErrorLog(Interceptor):
    """Keeps each kind of error apart, so that many error responses do not displace the one refused login."""

    def __init__(self) -> None:
        self.refused_logins = LatestLines()
        self.closed_connections = LatestLines()
        self.error_responses = LatestLines()
        self._topics_to_create: set[str] = set()
        """The missing topics that Metadata requests have asked the broker to create."""
        self.has_hidden_new_topic = False
        """Whether a Metadata request has created a topic, but got the response that the topic is unknown."""

    def clear(self) -> None:
        self.refused_logins = LatestLines()
        self.closed_connections = LatestLines()
        self.error_responses = LatestLines()
        self._topics_to_create = set()
        self.has_hidden_new_topic = False

    def add_refused_login(self, reason: str) -> None:
        self.refused_logins.add(f"SASL authentication failed: {reason}")

    def add_failed_handshake(self, reason: str) -> None:
        self.refused_logins.add(f"TLS handshake failed: {reason}")

    def add_idle_connection(self) -> None:
        self.closed_connections.add("a client was idle for longer than connections.max.idle.ms")

    def on_refusal(self, context: RequestContext, reason: str) -> None:
        self.closed_connections.add(reason)

    def on_request(self, exchange: Exchange) -> None:
        request, broker = exchange.request, exchange.context.broker
        if isinstance(request, MetadataRequest) and request.allow_auto_topic_creation and _hides_new_topics(broker):
            names = filter(None, (topic.name for topic in request.topics or ()))
            self._topics_to_create.update(name for name in names if broker.image.topic(name) is None)

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        header, broker = exchange.header, exchange.context.broker
        if response is None or header.client_id == REGISTRY_CLIENT_ID:
            return
        for errors in response_errors(response, broker).values():
            for error, topic, partition in errors:
                line = f"{API[header.api_key].name} from {quoted(header.client_id)}: {error.name}"
                if topic is not None:
                    line += f" for {quoted(topic)}" + ("" if partition is None else f" partition {partition}")
                self.error_responses.add(line)
                if topic in self._topics_to_create:
                    self._topics_to_create.remove(topic)
                    if isinstance(error, UnknownTopicOrPartition) and broker.image.topic(topic) is not None:
                        self.has_hidden_new_topic = True


def quoted(name: str | None) -> str:
    """Return a name that a client has chosen, shortened and without control characters."""
    return f"{name!r:.{MAX_NAME_CHARACTERS}}"


def _hides_new_topics(broker: Broker) -> bool:
    return broker.config.auto_create_topics_enable and not broker.config.boolean("ottla.auto.create.topics.at.once")
