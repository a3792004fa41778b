"""Remembers the last error responses and refused logins, for the report of a failed test."""

from __future__ import annotations

from typing import Final

from ottla.broker.broker import Broker
from ottla.dialects.kafka.admission import Exchange, Interceptor
from ottla.dialects.kafka.response_errors import response_errors
from ottla.errors import UnknownTopicOrPartition
from ottla.protocol.apis import API
from ottla.protocol.messages.metadata import MetadataRequest
from ottla.protocol.schema import Message
from ottla.testing.options import REGISTRY_CLIENT_ID

MAX_ENTRIES: Final = 20


class ErrorLog(Interceptor):
    """Counts repeated errors, so that a retry loop does not displace the others."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._topics_to_create: set[str] = set()
        """The missing topics that Metadata requests have asked the broker to create."""
        self.has_hidden_new_topic = False
        """Whether a Metadata request has created a topic, and was told that the topic is unknown."""

    def lines(self) -> list[str]:
        """Return the errors, latest last. Safe on any thread."""
        return [line if count == 1 else f"{line} ({count} times)" for line, count in self._counts.copy().items()]

    def clear(self) -> None:
        self._counts = {}
        self._topics_to_create = set()
        self.has_hidden_new_topic = False

    def add_refused_login(self, reason: str) -> None:
        self._add(f"SASL authentication failed: {reason}")

    def add_failed_handshake(self, reason: str) -> None:
        self._add(f"TLS handshake failed: {reason}")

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
                line = f"{API[header.api_key].name} from {header.client_id!r}: {error.name}"
                if topic is not None:
                    line += f" for {topic!r}" + ("" if partition is None else f" partition {partition}")
                self._add(line)
                if topic in self._topics_to_create:
                    self._topics_to_create.remove(topic)
                    if isinstance(error, UnknownTopicOrPartition) and broker.image.topic(topic) is not None:
                        self.has_hidden_new_topic = True

    def _add(self, line: str) -> None:
        counts = self._counts
        counts[line] = counts.pop(line, 0) + 1
        if len(counts) > MAX_ENTRIES:
            del counts[next(iter(counts))]


def _hides_new_topics(broker: Broker) -> bool:
    return broker.config.auto_create_topics_enable and not broker.config.boolean("ottla.auto.create.topics.at.once")
