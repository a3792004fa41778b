"""A Jafka client's message set reaches a topic in Kafka's format whole or not at all."""

from tests.server.dialects.jafka.harness import CLOSED, SETTINGS, exchange, kafka_values, message, offsets, produce
from tests.support.wire import on_broker


@on_broker(SETTINGS)
async def test_a_set_with_a_message_above_the_topics_limit_appends_nothing(broker):
    await broker.create("t", configs={"max.message.bytes": "200"})
    for payloads, is_stored in (([b"lost", bytes(200)], False), ([b"a" * 100, b"b" * 100], True)):
        request = produce("t", 0, b"".join(map(message, payloads))) + offsets("t", 0, -1)
        assert (await exchange(broker.running, request) is not CLOSED) == is_stored
    await broker.append("t", b"last")  # its response waits for the flush of all earlier records
    assert kafka_values(broker.running, "t", 0) == [b"a" * 100, b"b" * 100, b"last"]
