"""The base of interceptors that decide during a request how to change its response."""

from collections.abc import Callable
from typing import Any

from ottla.common.protocol.schema import Message
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.responses import RequestContext

type Patch = Callable[[Any], None]
"""Changes a handler's response in place."""


class PatchingInterceptor(Interceptor):
    def __init__(self) -> None:
        self._patches: dict[Exchange, list[Patch]] = {}

    def patch(self, exchange: Exchange, patch: Patch) -> None:
        """Apply `patch` to the response, before those that were added earlier."""
        self._patches.setdefault(exchange, []).append(patch)

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        for patch in reversed(self._patches.pop(exchange, [])):
            if response is not None:
                patch(response)

    def on_disconnect(self, context: RequestContext) -> None:
        for exchange in [exchange for exchange in self._patches if exchange.context is context]:
            del self._patches[exchange]
