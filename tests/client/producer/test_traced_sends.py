"""With `tracing=True`, each way of sending names a span in the record, and `send` and `send_many` have their own."""

import asyncio
import inspect
import threading

import pytest
from opentelemetry import baggage, context, trace

from ottla.client import Producer, sync
from ottla.errors import MessageTooLarge
from tests.support.spans import collect_spans

FOREIGN = b"00-00000000000000000000000000000af7-000000000000b7ad-01"


@pytest.fixture
def spans(monkeypatch):
    return collect_spans(monkeypatch)


@pytest.fixture(params=[Producer, sync.Producer, sync.LazyProducer], ids=["asyncio", "blocking", "lazy"])
def call(request, ottla_broker, spans):
    """Call one method of a new producer, for the topic `t`."""

    async def finished(result):
        return await result if inspect.iscoroutine(result) else result

    async def main(method, value, tracing=True, **options):
        producer = request.param(ottla_broker.address, tracing=tracing)
        await finished(producer.start())
        try:
            await finished(getattr(producer, method)("t", [value] * 2 if method == "send_many" else value, **options))
        finally:
            await finished(producer.close())

    return lambda *arguments, **options: asyncio.run(main(*arguments, **options))


def request_span():
    return trace.get_tracer("shop").start_as_current_span("request")


def named_span_ids(broker):
    return [int(dict(record.headers)["traceparent"].split(b"-")[2], 16) for record in broker.records("t")]


@pytest.mark.parametrize(("method", "count"), [("send", 1), ("send_many", 2)])
def test_a_call_that_waits_has_one_span_which_its_records_name(ottla_broker, spans, call, method, count):
    token = context.attach(baggage.set_baggage("email", "ann@example.org"))
    with request_span():
        call(method, "tea", headers={"shop": "1"})
    context.detach(token)
    sending, request = spans()
    assert (sending.name, sending.kind, sending.parent) == ("send t", trace.SpanKind.PRODUCER, request.context)
    assert sending.attributes.get("messaging.batch.message_count", 1) == count
    assert named_span_ids(ottla_broker) == [sending.context.span_id] * count
    assert {tuple(dict(record.headers)) for record in ottla_broker.records("t")} == {("shop", "traceparent")}


def test_enqueue_names_the_current_span_and_has_none_of_its_own(ottla_broker, spans, call):
    with request_span():
        call("enqueue", "tea")
    (request,) = spans()
    assert named_span_ids(ottla_broker) == [request.context.span_id]
    call("enqueue", "outside")
    assert ottla_broker.records("t")[1].headers == ()


@pytest.mark.parametrize("method", ["send", "enqueue", "send_many"])
def test_the_callers_own_traceparent_stays(ottla_broker, call, method):
    with request_span():
        call(method, "tea", headers={"traceparent": FOREIGN})
    assert {record.headers for record in ottla_broker.records("t")} == {(("traceparent", FOREIGN),)}


@pytest.mark.parametrize("method", ["send", "enqueue", "send_many"])
def test_without_the_argument_there_is_no_header_and_no_span(ottla_broker, spans, call, method):
    with request_span():
        call(method, "tea", tracing=False)
    assert ({record.headers for record in ottla_broker.records("t")}, len(spans())) == ({()}, 1)


@pytest.mark.parametrize("method", ["send", "send_many"])
def test_a_failed_delivery_leaves_only_the_type_of_its_error(ottla_broker, spans, call, method):
    ottla_broker.create_topic("t", configs={"max.message.bytes": "1000"})
    with pytest.raises(MessageTooLarge):
        call(method, bytes(2000))
    (span,) = spans()
    assert span.attributes["error.type"] == "ottla.errors.MessageTooLarge"
    assert (span.status.is_ok, span.status.description, span.events) == (False, None, ())


def test_a_callback_continues_the_trace_that_has_registered_it(ottla_broker, spans):
    may_continue = threading.Event()
    with sync.Producer(ottla_broker.address, tracing=True) as producer:
        producer._loop._loop.call_soon_threadsafe(may_continue.wait)
        with request_span():
            producer.enqueue("other", "wakes the loop")
        with request_span() as own:
            producer.enqueue("other", "tea").add_done_callback(lambda _: producer.enqueue("t", "receipt"))
        may_continue.set()
        producer.flush()
    assert named_span_ids(ottla_broker) == [own.get_span_context().span_id]
