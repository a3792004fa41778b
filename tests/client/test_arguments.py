"""Lists and single names are interchangeable, or the mistake is reported."""

import asyncio

import pytest

from ottla.client import Consumer, TopicPartition, sync


def test_a_consumer_accepts_lists(ottla_broker):
    ottla_broker.produce("orders", b"coffee")
    partition = TopicPartition("orders", 0)
    with sync.Consumer(ottla_broker.address, group="g", auto_offset_reset="earliest") as consumer:
        consumer.subscribe(["orders"])
        assert consumer.next_record(30_000).value == b"coffee"
        consumer.commit()
        assert consumer.committed([partition])[partition].offset == 1
        assert consumer.committed([]) == {}
        consumer.seek_to_beginning([])
        assert consumer.position(partition) == 1
        consumer.pause(("orders", 0))
        consumer.seek_to_beginning({partition})
        consumer.resume((partition,))
        assert consumer.next_record(30_000).value == b"coffee"


def test_a_name_is_not_split_into_characters(ottla_broker):
    ottla_broker.produce("a", b"kept")
    with sync.Admin(ottla_broker.address) as admin, pytest.raises(TypeError, match="expected a list of names"):
        admin.call(lambda it: it.delete_topics("ab"))
    assert len(ottla_broker.records("a")) == 1


def test_deserialize_is_any_truth_value(ottla_broker):
    async def read(deserialize):
        async with Consumer(ottla_broker.address, auto_offset_reset="earliest", value_deserializer=len) as consumer:
            await consumer.assign_topics("orders")
            return (await consumer.next_record(30_000, deserialize=deserialize)).value

    ottla_broker.produce("orders", b"coffee")
    assert [asyncio.run(read(deserialize)) for deserialize in (0, 1)] == [b"coffee", 6]
