"""Remembers the last error responses, for the report of a failed test."""

from __future__ import annotations

from typing import Final

from ottla.dialects.kafka.admission import Exchange, Interceptor
from ottla.dialects.kafka.response_errors import response_errors
from ottla.protocol.apis import API
from ottla.protocol.schema import Message
from ottla.testing.options import REGISTRY_CLIENT_ID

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
        if response is None or header.client_id == REGISTRY_CLIENT_ID:
            return
        for errors in response_errors(response, exchange.context.broker).values():
            for error, topic, partition in errors:
                line = f"{API[header.api_key].name} from {header.client_id!r}: {error.name}"
                if topic is not None:
                    line += f" for {topic!r}" + ("" if partition is None else f" partition {partition}")
                counts[line] = counts.pop(line, 0) + 1
                if len(counts) > MAX_ENTRIES:
                    del counts[next(iter(counts))]
