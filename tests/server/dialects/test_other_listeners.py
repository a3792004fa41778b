"""Lite, Jafka and HTTP clients are authorized as User:ANONYMOUS, and acknowledged only after the flush."""

import asyncio
import struct

import pytest

from ottla.client.lite import LiteClient
from ottla.errors import TopicAuthorizationFailed
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.dialects.jafka.codec import RequestType
from ottla.server.dialects.lite import handlers as lite
from ottla.server.dialects.lite.codec import Fetch
from tests.server.dialects.jafka import harness as jafka
from tests.support.acls import AUTHORIZER, grant, revoke
from tests.support.polling import until
from tests.support.wire import on_broker

SETTINGS = jafka.SETTINGS | {"listeners": jafka.SETTINGS["listeners"] + ",LITE://127.0.0.1:0"}


def create(partitions):
    return jafka.frame(RequestType.CREATE, jafka.text16("t") + struct.pack(">i?", partitions, True))


async def post(broker):
    client = await jafka.Client.connect(broker.running, 2)
    client.writer.write(b"POST / HTTP/1.0\r\nkey: PRODUCE\r\ntopic: t\r\npartition: 0\r\nContent-Length: 1\r\n\r\nv")
    response = await client.reader.read()
    client.close()
    return int(response.split()[1])


@on_broker(SETTINGS | AUTHORIZER)
async def test_each_lite_request_needs_its_permission(broker):
    client = LiteClient("127.0.0.1", broker.running.server.listeners[3].port)
    with pytest.raises(TopicAuthorizationFailed):
        await asyncio.to_thread(client.produce, "missing", 0, [b"v"])
    for operation, call, expected in [
        ("CREATE", lambda: client.create_topic("t", 1), 1),
        ("DESCRIBE", lambda: client.offsets("t", 0), (0, 0)),
        ("WRITE", lambda: client.produce("t", 0, [b"v"]), 0),
        ("READ", lambda: client.fetch("t", 0, 0), [b"v"]),
    ]:
        with pytest.raises(TopicAuthorizationFailed):
            await asyncio.to_thread(call)
        grant(broker.running.broker, operation, "t")
        assert await asyncio.to_thread(call) == expected


@on_broker(SETTINGS | AUTHORIZER)
async def test_a_waiting_lite_fetch_gets_no_records_after_its_permission_is_revoked(wire_broker):
    broker, replies = wire_broker.running.broker, []
    broker.metadata.create_topics([TopicSpec("t")])
    for operation in ("READ", "WRITE"):
        grant(broker, operation, "t")
    lite.handle(Fetch("t", 0, 0, max_wait_ms=60_000, min_records=1), broker, "127.0.0.1", replies.append)
    revoke(broker, "READ")
    await wire_broker.append("t", b"v")
    assert [type(reply) for reply in await until(lambda: replies)] == [TopicAuthorizationFailed]


@on_broker(SETTINGS | AUTHORIZER)
async def test_each_jafka_request_needs_its_permission(broker):
    for operation, request in [
        ("CREATE", create(1)),
        ("DESCRIBE", jafka.offsets("t", 0, -1)),
        ("ALTER", create(2)),
        ("WRITE", jafka.produce("t", 0, jafka.message(b"v")) + jafka.offsets("t", 0, -1)),
        ("READ", jafka.fetch("t", 0, 0)),
        ("DELETE", jafka.frame(RequestType.DELETE, jafka.text16("t") + jafka.text16("jafka"))),
    ]:
        assert await jafka.exchange(broker.running, request) is jafka.CLOSED, operation
        grant(broker.running.broker, operation, "t")
        assert await jafka.exchange(broker.running, request) is not jafka.CLOSED, operation


@on_broker(SETTINGS | AUTHORIZER)
async def test_a_post_needs_write_and_for_a_new_topic_create(wire_broker):
    broker = wire_broker.running.broker
    grant(broker, "WRITE", "t")
    assert (await post(wire_broker), broker.find_topic("t")) == (403, None)
    grant(broker, "CREATE", "t")
    assert await post(wire_broker) == 200
    revoke(broker, "WRITE")
    assert await post(wire_broker) == 403


@pytest.mark.parametrize("is_kafka_format", [True, False])
@on_broker(SETTINGS | {"ottla.flush.policy": "fsync", "ottla.jafka.flush.messages": "500"})
async def test_an_acknowledged_post_is_flushed_and_visible(wire_broker, is_kafka_format):
    broker = wire_broker.running.broker
    if is_kafka_format:
        broker.metadata.create_topics([TopicSpec("t")])
    for count in range(1, 11):
        assert (await post(wire_broker), broker.partition("t", 0).offsets().high_watermark) == (200, count)
    assert await wire_broker.read_all("t") == [(offset, b"v") for offset in range(10)]
