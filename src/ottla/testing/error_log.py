"""Remembers the last error responses, for the report of a failed test."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ottla.broker.broker import Broker
from ottla.dialects.kafka.admission import Exchange, Interceptor
from ottla.dialects.kafka.handlers.fetch_encoding import fetched_partitions
from ottla.errors import ERRORS, MemberIdRequired
from ottla.protocol.apis import API
from ottla.protocol.messages.fetch import FetchResponse
from ottla.protocol.messages.metadata import MetadataResponse
from ottla.protocol.schema import Message
from ottla.testing.faults.errors import metadata_topics
from ottla.testing.faults.targets import Target, arrays, partition_of, topic_of

MAX_ENTRIES: Final = 20


class ErrorLog(Interceptor):
    """Counts repeated errors, so that a retry loop does not displace the others."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def lines(self) -> list[str]:
        """Return the errors, latest last. Safe on any thread."""
        return [line if count == 1 else f"{line} ({count} times)" for line, count in self._counts.copy().items()]

    def clear(self) -> None:
        self._counts = {}

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        header, counts = exchange.header, self._counts
        for code, (topic, partition) in _errors(response, exchange.context.broker, header.api_version):
            if code != MemberIdRequired.code:  # part of every join
                line = f"{API[header.api_key].name} from {header.client_id!r}: {ERRORS[code].name}"
                if topic is not None:
                    line += f" for {topic!r}" + ("" if partition is None else f" partition {partition}")
                counts[line] = counts.pop(line, 0) + 1
                if len(counts) > MAX_ENTRIES:
                    del counts[next(iter(counts))]


def _errors(response: Message | None, broker: Broker, version: int) -> Iterator[tuple[int, Target]]:
    if isinstance(response, FetchResponse):
        for entry, read in fetched_partitions(response):
            if read.error is not None:
                yield read.error.code, Target(entry.topic, entry.partition)
    elif isinstance(response, MetadataResponse):
        response = MetadataResponse(error_code=response.error_code, topics=metadata_topics(response, version))
    yield from _nested_errors(response, None, broker)


def _nested_errors(item: object, parent: object, broker: Broker) -> Iterator[tuple[int, Target]]:
    code = getattr(item, "error_code", 0) or getattr(item, "partition_error_code", 0)
    if code in ERRORS:
        yield code, Target(topic_of(item, broker) or topic_of(parent, broker), partition_of(item))
    for _, children in arrays(item):
        for child in children:
            yield from _nested_errors(child, item, broker)
