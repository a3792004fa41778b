"""A trace that another library has begun goes on in a handler."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from fastapi import FastAPI
from opentelemetry import trace

from ottla.client import Consumer, Producer, sync
from tests.support.packages import installed
from tests.support.spans import collect_spans

CONFLUENT = Path(__file__).parent / "clients/traced_confluent"


def test_the_trace_of_a_fastapi_request_reaches_the_handler(ottla_broker, monkeypatch):
    spans, current = collect_spans(monkeypatch), []

    async def main():
        app = FastAPI()
        async with Producer(ottla_broker.address, tracing=True) as producer:

            @app.post("/orders")
            async def order():
                await producer.send("orders", "tea")

            async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as client:
                (await client.post("/orders", headers={"baggage": "email=ann"})).raise_for_status()
        async with Consumer(ottla_broker.address, group="g", tracing=True) as consumer:
            await consumer.subscribe("orders")
            await consumer.process(lambda _: current.append(trace.get_current_span()), until_end=True)

    asyncio.run(main())
    by_id = {span.context.span_id: span for span in spans()}
    (span,) = current
    chain = [span.name]
    while span.parent is not None:
        span = by_id[span.parent.span_id]
        chain.append(span.name)
    assert (chain[:2], chain[-1]) == (["process orders", "send orders"], "POST /orders")
    assert [name for name, _ in ottla_broker.records("orders")[0].headers] == ["traceparent"]


@pytest.mark.soak
def test_a_record_of_the_instrumented_confluent_kafka_is_handled_in_a_child_of_its_span(ottla_broker, monkeypatch):
    spans = collect_spans(monkeypatch)
    environment = os.environ | {"PYTHONPATH": str(installed(CONFLUENT / "requirements.txt"))}
    command = [sys.executable, CONFLUENT / "send.py", ottla_broker.address]
    printed = subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True, timeout=60).stdout
    with sync.Consumer(ottla_broker.address, tracing=True) as consumer:
        consumer.assign_topics("orders")
        consumer.process(lambda _: None, until_end=True)
    (span,) = spans()
    assert [span.context.trace_id, span.parent.span_id] == [int(word) for word in printed.split()]
