"""Interceptors see every request, on both paths, and can reject, delay, throttle or drop it."""

import pytest

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.connection import FrameReader, ReceiveBuffers
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.common.protocol.messages.produce import ProduceResponse
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.dialects.kafka.admission import Interceptor
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.session import MAX_INLINE_ELEMENTS, KafkaSession
from tests.server.dialects.kafka.conversation import TOPIC, Conversation, base_offsets, produce
from tests.server.dialects.kafka.handlers.harness import HandlerHarness


class Scripted(Interceptor):
    """Applies `effects` to the first request, and records the responses."""

    def __init__(self, response=None, *, is_fast=False, **effects):
        self.response, self.is_fast, self.effects, self.seen = response, is_fast, effects, []

    def on_request(self, exchange):
        while self.effects:
            setattr(exchange, *self.effects.popitem())
        return self.response

    def on_response(self, exchange, response):
        self.seen.append(type(response).__name__)

    def allows_fast_path(self, context):
        return self.is_fast

    def on_fast_path(self, context, requests, request_bytes, seconds):
        self.seen.append((requests, request_bytes))


@pytest.fixture
def connect(tmp_path):
    def connect(interceptor):
        harness = HandlerHarness(tmp_path, ottla_flush_policy="os")
        harness.controller.create_topics([TopicSpec(TOPIC, 1, 1)])
        connection, router = Conversation(harness), Router()
        connection.session = KafkaSession(
            router, harness.context(-1), connection.channel, FrameReader(ReceiveBuffers())
        )
        router.admission.attach(interceptor)
        return connection

    return connect


def produce_twice(connection):
    frames = connection.frame(ApiKey.PRODUCE, 9, produce()) + connection.frame(ApiKey.PRODUCE, 9, produce())
    connection.send(frames)
    return len(frames)


def end_offset(connection):
    return connection.harness.broker.partition(TOPIC, 0).offsets().log_end_offset


def test_every_request_is_reported_once(connect):
    connection = connect(interceptor := Scripted(is_fast=True))
    size = produce_twice(connection)
    connection.send(connection.frame(ApiKey.PRODUCE, 9, produce(topic="missing")))
    large = MetadataRequest(topics=[MetadataRequestTopic(name=TOPIC)] * (MAX_INLINE_ELEMENTS + 1))
    connection.send(connection.frame(ApiKey.METADATA, 9, large))

    assert interceptor.seen == [(2, size), "ProduceResponse", "MetadataResponse"]


def test_a_rejected_request_takes_no_effect(connect):
    connection = connect(Scripted(ProduceResponse()))
    produce_twice(connection)

    assert [one.message for one in connection.responses()] == [ProduceResponse()] * 2
    assert end_offset(connection) == 0


def test_a_delayed_response_keeps_its_order(connect):
    connection = connect(Scripted(delay_seconds=2.0))
    produce_twice(connection)
    assert not connection.responses()

    connection.harness.advance(2)
    connection.harness.broker.offload.run_loop()
    assert base_offsets(connection.responses()) == [0, 1]


def test_shutdown_ends_a_delay(connect):
    connection = connect(Scripted(delay_seconds=2.0))
    produce_twice(connection)
    connection.session.finish()

    assert (base_offsets(connection.responses()), connection.channel.is_closed) == ([0], True)


def test_a_throttled_connection_is_muted_after_its_response(connect):
    connection = connect(Scripted(throttle_ms=500))
    produce_twice(connection)
    assert ([one.message.throttle_time_ms for one in connection.responses()], end_offset(connection)) == ([500], 1)

    connection.harness.advance(0.5)
    assert (base_offsets(connection.responses()), connection.channel.is_reading) == ([1], True)


def test_a_response_is_dropped_after_the_request_took_effect(connect):
    connection = connect(Scripted(drops_response=True, closes_connection=True))
    produce_twice(connection)

    assert (connection.responses(), connection.channel.is_closed, end_offset(connection)) == ([], True, 1)
