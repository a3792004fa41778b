"""The admission point: every Kafka request passes it, on the general path and on the Produce fast path.

Authentication, authorization, quotas, metrics and injected faults attach here as interceptors. With none attached, a
request pays only for checking `Admission.is_active`. All hooks run on the event loop and must not block.
"""

from collections.abc import Generator
from time import perf_counter
from typing import cast

from mypy_extensions import mypyc_attr

from ottla.common.protocol.codec import Message
from ottla.common.protocol.headers import RequestHeader
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import Handler, HandlerResult, RequestContext, Settled


class Exchange:
    """One request on the general path, from its arrival until its response is sent.

    `context` belongs to the connection and may already describe a later request; `header` describes this one.
    """

    def __init__(self, context: RequestContext, header: RequestHeader, request_bytes: int) -> None:
        self.context = context
        self.header = header
        self.request_bytes = request_bytes
        self.request: Message | None = None
        """Set if interceptors saw the request. Its record bytes are valid only during `on_request`."""
        self.handler: Handler | None = None
        self.has_begun = False
        """Whether the fast path has already appended the first batches of this Produce request."""
        self.is_observed = False
        """Whether interceptors see the response."""
        self.started_at = 0.0
        """When the request was admitted, in monotonic seconds."""
        self.is_timed = False
        """Set in `on_request` to have `handler_seconds` measured."""
        self.handler_seconds = 0.0
        """The time that the handler ran, excluding waits."""
        self.delay_seconds = 0.0
        """Set in `on_request` to hold the response back. The request itself takes effect at once."""
        self.throttle_ms = 0
        """Set to report a throttle time and to process nothing from the connection for that long (KIP-219)."""
        self.drops_response = False
        """Set to discard the response."""
        self.closes_connection = False
        """Set to close the connection once the response has been sent or discarded."""

    def observe(self) -> None:
        """Have interceptors see the response."""
        self.is_observed = True
        self.started_at = self.context.broker.clock.monotonic()
        self.context.last_denial = None

    def handle(self) -> HandlerResult:
        """Call the request's handler. It is measured in real time even if the broker's clock is simulated."""
        handler = self.handler
        assert handler is not None
        if not self.is_timed:
            return handler(self.request, self.context)
        started_at = perf_counter()
        result = handler(self.request, self.context)
        self.handler_seconds += perf_counter() - started_at
        return self._timed_steps(result) if isinstance(result, Generator) else result

    def _timed_steps(self, steps: Steps[Settled]) -> Steps[Settled]:
        while True:
            started_at = perf_counter()
            try:
                wait = next(steps)
            except StopIteration as end:
                self.handler_seconds += perf_counter() - started_at
                return cast("Settled", end.value)
            self.handler_seconds += perf_counter() - started_at
            yield wait


@mypyc_attr(allow_interpreted_subclasses=True)
class Interceptor:
    """Observes or alters requests. Subclasses override the hooks that they need."""

    def on_connect(self, context: RequestContext) -> None:
        """A connection was accepted. `context` identifies it until `on_disconnect`."""

    def on_disconnect(self, context: RequestContext) -> None:
        """A connection was closed, possibly one that was accepted before this interceptor was attached."""

    def on_refusal(self, context: RequestContext, reason: str) -> None:
        """The broker is about to close a connection instead of responding. The client will not learn the reason."""

    def on_request(self, exchange: Exchange) -> HandlerResult:
        """Return None to admit a decoded request, or a response to send instead of calling the handler.

        Raises:
            CloseConnection: To disconnect without handling the request.
        """
        return None

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        """A response is about to be encoded and may be changed in place. It is None for Produce with acks=0.

        Also called if an earlier interceptor responded, in which case this one's `on_request` was not.
        """

    def allows_fast_path(self, context: RequestContext) -> bool:
        """Whether the connection's next Produce requests may bypass `on_request` and `on_response`."""
        return False

    def on_fast_path(self, context: RequestContext, requests: int, request_bytes: int, seconds: float) -> None:
        """Produce requests succeeded on the fast path. Those that fail are repeated on the general path."""


class Admission:
    """The interceptors of one broker. Requests visit them in order, responses in reverse order."""

    __slots__ = ("_fast_path", "_interceptors", "_last", "is_active", "watches_fast_path")

    def __init__(self) -> None:
        self._interceptors: list[Interceptor] = []  # replaced, never mutated: a hook may attach another
        self._fast_path: list[Interceptor] = []
        self._last: Interceptor | None = None
        self.is_active = False
        self.watches_fast_path = False

    def attach(self, interceptor: Interceptor, *, first: bool = False, fast_path: bool = True) -> None:
        """Add an interceptor, also for existing connections.

        Without `fast_path`, it misses the Produce fast path, and may see only the response of a Fetch.
        """
        self._interceptors = [interceptor, *self._interceptors] if first else [*self._interceptors, interceptor]
        self._interceptors.sort(key=lambda other: other is self._last)
        self.is_active = True
        if fast_path:
            self._fast_path = [*self._fast_path, interceptor]
            self.watches_fast_path = True

    def attach_last(self, interceptor: Interceptor) -> None:
        """Add the one interceptor that sees requests after all others, including those attached later."""
        self._last = interceptor
        self.attach(interceptor)

    def on_connect(self, context: RequestContext) -> None:
        for interceptor in self._interceptors:
            interceptor.on_connect(context)

    def on_disconnect(self, context: RequestContext) -> None:
        for interceptor in self._interceptors:
            interceptor.on_disconnect(context)

    def on_refusal(self, context: RequestContext, reason: str) -> None:
        for interceptor in self._interceptors:
            interceptor.on_refusal(context, reason)

    def on_request(self, exchange: Exchange, request: Message) -> HandlerResult:
        """Return the response of the first interceptor that has one; None if all admit the request."""
        exchange.request = request
        exchange.observe()
        for interceptor in self._interceptors:
            response = interceptor.on_request(exchange)
            if response is not None:
                return response
        return None

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        for interceptor in reversed(self._interceptors):
            interceptor.on_response(exchange, response)
        if exchange.throttle_ms and response is not None:
            _report_throttle(response, exchange)

    def allows_fast_path(self, context: RequestContext) -> bool:
        return all(interceptor.allows_fast_path(context) for interceptor in self._fast_path)

    def on_fast_path(self, context: RequestContext, requests: int, request_bytes: int, seconds: float) -> None:
        for interceptor in self._fast_path:
            interceptor.on_fast_path(context, requests, request_bytes, seconds)


def _report_throttle(response: Message, exchange: Exchange) -> None:
    for field in type(response).SCHEMA.fields:
        if field.name == "throttle_time_ms" and exchange.header.api_version in field.versions:
            setattr(response, field.name, exchange.throttle_ms)
