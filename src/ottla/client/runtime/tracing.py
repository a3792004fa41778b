"""Continues an application's OpenTelemetry traces through records. No other module imports OpenTelemetry.

A record names the span that has sent it in W3C's headers `traceparent` and `tracestate`. Its handler runs in a child of
that span. The spans' names and attributes follow OpenTelemetry's conventions for messaging.

Records are stored for long, and spans are exported to another system, so neither gets more than it needs:

* The headers come from W3C's propagator and not from the application's, which would also store the baggage.
* A span that fails gets only the type of the error, because the error's text may quote the record.

Import this module with `lazy`. A client with `tracing=True` creates its `Tracing` in its constructor, so that a missing
extra is reported there. Any other client must not load OpenTelemetry.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Final, Protocol

from ottla._version import __version__
from ottla.common.records.record import Headers
lazy from ottla.common.system.extras import install_advice

try:
    from opentelemetry import context, trace
    from opentelemetry.context import Context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ModuleNotFoundError as error:
    raise ImportError(f"tracing=True needs OpenTelemetry's API; {install_advice('tracing')}") from error

type _Attributes = dict[str, str | int]

_PROPAGATOR: Final = TraceContextTextMapPropagator()
_HEADER_NAMES: Final = _PROPAGATOR.fields


class ReadRecord(Protocol):
    """What a span needs of a record that a consumer has read."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def headers(self) -> Headers: ...


class Tracing:
    """Makes the spans and headers of one client. Any thread may use it.

    The current span belongs to a thread or task, so use this where the application has called: before a record passes
    to another thread or task. A producer sends like this, and `enqueue` leaves out the `with`:

        with tracing.send_span(topic):
            await send(topic, value, tracing.with_current_span(headers))

    A stage's outputs are its producer's records, and pass through `RecordRouter.record` while their handler's span is
    current. Dead letters and receipts get no headers, so `RecordRouter.serialized_record` must add none.
    """

    def __init__(self) -> None:
        self._tracer = trace.get_tracer("ottla", __version__)
        """It follows the global provider, even if the application sets that provider later."""
        self._latest: tuple[trace.SpanContext, Headers] = (trace.INVALID_SPAN_CONTEXT, ())
        """The latest span and its headers, so that many records of one span encode it once."""

    def with_current_span(self, headers: Headers) -> Headers:
        """Return a record's headers, as `as_headers` gives them, followed by those that name the current span.

        The headers stay as they are outside any span, and if the caller has passed a `traceparent`. A `tracestate`
        without a `traceparent` belongs to no trace, so it is replaced.
        """
        span = trace.get_current_span().get_span_context()
        latest_span, added = self._latest
        if span is not latest_span:
            carrier: dict[str, str] = {}
            _PROPAGATOR.inject(carrier)
            added = tuple((name, value.encode()) for name, value in carrier.items())
            self._latest = span, added
        if not headers:
            return added
        if not added or any(name.lower() == "traceparent" for name, _ in headers):
            return headers
        return (*(header for header in headers if header[0].lower() != "tracestate"), *added)

    def send_span(self, topic: str) -> AbstractContextManager[trace.Span]:
        """Return a block that runs in a producer span, for one call of `send` or `send_many`. It may contain `await`.

        `send_many` passes the span to `set_record_count` once it knows how many records it has.
        """
        return self._span("send", topic, trace.SpanKind.PRODUCER, {})

    @staticmethod
    def set_record_count(span: trace.Span, count: int) -> None:
        """Note that a span covers a batch of `count` records."""
        span.set_attribute("messaging.batch.message_count", count)

    def record_span(self, record: ReadRecord, group_id: str | None) -> AbstractContextManager[trace.Span]:
        """Return a block that runs in a consumer span, as a child of the span that has sent the record."""
        attributes = _group_attributes(group_id) | _place_attributes(record)
        return self._span("process", record.topic, trace.SpanKind.CONSUMER, attributes, parent=_sender_of(record))

    def batch_span(self, records: Sequence[ReadRecord], group_id: str | None) -> AbstractContextManager[trace.Span]:
        """Like `record_span` for a batch. A span has only one parent, so this starts a trace and links the senders."""
        links: dict[tuple[int, int], trace.Link] = {}
        for record in records:
            sender = trace.get_current_span(_sender_of(record)).get_span_context()
            if sender.is_valid:
                links[sender.trace_id, sender.span_id] = trace.Link(sender)
        topics = {record.topic for record in records}
        topic = topics.pop() if len(topics) == 1 else None
        attributes = _group_attributes(group_id) | {"messaging.batch.message_count": len(records)}
        return self._span("process", topic, trace.SpanKind.CONSUMER, attributes, Context(), list(links.values()))

    def _span(
        self,
        operation: str,
        topic: str | None,
        kind: trace.SpanKind,
        attributes: _Attributes,
        parent: Context | None = None,
        links: Sequence[trace.Link] = (),
    ) -> _SpanBlock:
        """Start a span. Without a `parent`, it is a child of the current span."""
        attributes["messaging.system"] = "kafka"
        attributes["messaging.operation.name"] = attributes["messaging.operation.type"] = operation
        name = operation
        if topic is not None:
            name = f"{operation} {topic}"
            attributes["messaging.destination.name"] = topic
        return _SpanBlock(self._tracer.start_span(name, parent, kind, attributes, links))


class _SpanBlock:
    """Makes a span current during a block, and then ends it.

    OpenTelemetry's `use_span` is a `contextmanager`, which assigns to the `__traceback__` of an error. That fails for
    an error that is a frozen dataclass, and `on_error` would then get a different error than the handler has raised.
    """

    def __init__(self, span: trace.Span) -> None:
        self._span = span

    def __enter__(self) -> trace.Span:
        self._token = context.attach(trace.set_span_in_context(self._span))
        return self._span

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        context.detach(self._token)
        if error_type is not None and issubclass(error_type, Exception):  # a cancellation is no failure
            self._span.set_attribute("error.type", _name_of(error_type))
            self._span.set_status(trace.StatusCode.ERROR)
        self._span.end()


def _sender_of(record: ReadRecord) -> Context:
    """Return a context with the span that a record names. It is empty if the header is missing or broken.

    It never has the current span: a span around `process` would join all records in one endless trace.
    """
    carrier: dict[str, list[str]] = {}
    for name, value in record.headers:
        if value is not None and name.lower() in _HEADER_NAMES:
            # A program that forwards a record may append its own span to the headers, so the last one comes first.
            carrier.setdefault(name.lower(), []).insert(0, value.decode(errors="replace"))
    return _PROPAGATOR.extract(carrier, Context())


def _group_attributes(group_id: str | None) -> _Attributes:
    return {} if group_id is None else {"messaging.consumer.group.name": group_id}


def _place_attributes(record: ReadRecord) -> _Attributes:
    return {"messaging.destination.partition.id": str(record.partition), "messaging.kafka.offset": record.offset}


def _name_of(error_type: type[Exception]) -> str:
    is_builtin = error_type.__module__ == "builtins"
    return error_type.__qualname__ if is_builtin else f"{error_type.__module__}.{error_type.__qualname__}"
