"""With `tracing=True`, each call of a handler runs in a span that continues the trace of its record."""

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack
from itertools import count

import pytest
from opentelemetry import trace

from ottla.client import (
    Batched,
    Consumer,
    DeadLetters,
    NewRecord,
    Producer,
    ProducerSettings,
    Retry,
    ShareConsumer,
    sync,
)
from tests.client.unusual_errors import Frozen
from tests.support.spans import collect_spans

TRACE_ID, SPAN_ID = 0xAF7, 0xB7AD
SENT = (("traceparent", f"00-{TRACE_ID:032x}-{SPAN_ID:016x}-01".encode()), ("tracestate", b"shop=1"))
POLICY = DeadLetters("dead", bad=Frozen)


@pytest.fixture
def spans(monkeypatch):
    return collect_spans(monkeypatch)


@pytest.fixture(params=["asyncio", "blocking"])
def run(request, ottla_broker, spans):
    """Run one kind of worker on the topic `t`."""
    is_blocking = request.param == "blocking"

    async def done(result):
        return result if is_blocking else await result

    async def main(kind, handler, tracing=True):
        async with AsyncExitStack() as stack:

            async def opened(classes, **options):
                client = classes[is_blocking](ottla_broker.address, tracing=tracing, **options)
                return stack.enter_context(client) if is_blocking else await stack.enter_async_context(client)

            classes = (ShareConsumer, sync.ShareConsumer) if kind == "queue" else (Consumer, sync.Consumer)
            consumer, producer = await opened(classes, group="g"), None
            if kind in ("transform", "replay with outputs"):
                producer = await opened((Producer, sync.Producer), settings=ProducerSettings(transactional_id="s"))
            if kind.startswith("replay"):
                return await done(consumer.replay(handler, POLICY, producer=producer))
            await done(consumer.subscribe("t"))
            if kind == "transform":
                return await done(consumer.transform(handler, producer, on_error=POLICY, until_end=True))
            return await done(consumer.process(handler, on_error=POLICY, until_end=True))

    return lambda *arguments, **options: asyncio.run(main(*arguments, **options))


def refuse(record):
    raise Frozen


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["process", "transform", "queue", "replay", "replay with outputs"])
def test_each_call_runs_in_a_child_of_the_senders_span(ottla_broker, spans, run, kind):
    ottla_broker.produce("t", "tea", headers=SENT)
    if kind.startswith("replay"):
        run("process", refuse, tracing=False)
    calls, current = count(), []

    def handle(record):
        current.append(trace.get_current_span().get_span_context())
        return None if next(calls) else Retry(1)

    with trace.get_tracer("shop").start_as_current_span("main"):
        run(kind, handle)
    *handled, _ = spans()
    assert [span.context for span in handled] == current and len(current) == 2
    for span in handled:
        assert (span.kind, span.context.trace_id, span.parent.span_id) == (trace.SpanKind.CONSUMER, TRACE_ID, SPAN_ID)
        assert (span.context.trace_state["shop"], span.status.status_code) == ("1", trace.StatusCode.UNSET)
        assert span.attributes["messaging.consumer.group.name"] == "g"
    traced = [record for record in ottla_broker.records("dead") if "traceparent" in dict(record.headers)]
    assert len(traced) == kind.startswith("replay")  # the letter, and no receipt or mark


@pytest.mark.parametrize("kind", ["process", "transform"])
def test_a_failure_leaves_only_its_type_and_the_letter_keeps_its_headers(ottla_broker, spans, run, kind):
    ottla_broker.produce("t", "tea", headers=SENT)
    ottla_broker.produce("t", "cake")
    run(kind, refuse)
    for span in spans():
        assert (span.status.status_code, span.status.description, span.events) == (trace.StatusCode.ERROR, None, ())
        assert span.attributes["error.type"] == "tests.client.unusual_errors.Frozen"
    own = [tuple(one for one in letter.headers if "trace" in one[0]) for letter in ottla_broker.records("dead")]
    assert (len(spans()), own) == (2, [SENT, ()])


def test_the_outputs_of_a_generator_name_its_span(ottla_broker, spans, run):
    ottla_broker.produce("t", "tea", headers=SENT)

    def bill(record):
        yield NewRecord("out", "1")
        yield NewRecord("out", "2")

    run("transform", bill)
    (span,) = spans()
    parent = f"00-{TRACE_ID:032x}-{span.context.span_id:016x}-01".encode()
    assert [record.headers for record in ottla_broker.records("out")] == [(("traceparent", parent), SENT[1])] * 2


def test_a_record_without_a_valid_header_starts_a_trace_of_its_own(ottla_broker, spans, run):
    for value in (b"\xff", b"", None, b"00-" + b"0" * 32 + b"-" + b"0" * 16 + b"-01"):
        ottla_broker.produce("t", "tea", headers=[("traceparent", value)])
    with trace.get_tracer("shop").start_as_current_span("main"):
        run("process", lambda _: None)
    assert [span.parent for span in spans()] == [None] * 5


def test_a_batch_links_each_sender_once(ottla_broker, spans, run):
    for headers in (SENT, (), SENT):
        ottla_broker.produce("t", "tea", headers=headers)
    run("process", Batched(lambda _: None, max_records=3, max_wait_ms=60_000))
    (span,) = spans()
    assert (span.name, span.parent, span.attributes["messaging.batch.message_count"]) == ("process t", None, 3)
    assert [link.context.span_id for link in span.links] == [SPAN_ID]


PROGRAM = """
import sys
from ottla.client import ConsumerCollector, sync

with sync.Producer(sys.argv[1]) as producer, sync.Consumer(sys.argv[1]) as consumer:
    producer.send("t", "tea")
    consumer.assign_topics("t")
    consumer.process(lambda _: None, until_end=True)
assert "opentelemetry" not in sys.modules
sys.modules["opentelemetry"] = None
sync.Consumer(sys.argv[1], tracing=True)
"""


@pytest.mark.slow
def test_only_a_client_with_tracing_imports_opentelemetry_and_it_names_the_extra(ottla_broker):
    command = [sys.executable, "-c", PROGRAM, ottla_broker.address]
    done = subprocess.run(command, capture_output=True, check=False, timeout=60)
    assert b"ImportError: tracing=True needs OpenTelemetry's API; install with " in done.stderr
    assert b"[tracing]" in done.stderr
