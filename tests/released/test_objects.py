"""Subclasses, mocks and pickles that worked with a release."""

import asyncio
import pickle
from dataclasses import dataclass
from unittest.mock import create_autospec

import pytest

from ottla.client import Consumer, DeadLetters, Producer
from ottla.client.registry import RegistryClient, RegistryDeserializer, RegistrySerializer, RegistrySettings
from ottla.testing import EmbeddedBroker


@pytest.fixture
def broker():
    with EmbeddedBroker() as running:
        yield running


def test_a_consumer_may_keep_its_own_group_id():
    class Worker(Consumer):
        def __init__(self, group):
            super().__init__("127.0.0.1:1", group=group)
            self._group_id = group

    assert Worker("billing")._group_id == "billing"


def test_a_deserializer_takes_a_mock_of_the_registry():
    registry = create_autospec(RegistryClient, instance=True)
    registry.settings = RegistrySettings()
    deserializer = RegistryDeserializer(registry)
    assert deserializer.prepared(b"\0\0\0\0\1") is None


def test_a_pickled_policy_of_0_8_0_is_complete():
    pickled = (
        b"cottla.client.consumer.dead_letters\nDeadLetters\n)\x81"  # an empty instance
        b"(Vorders.dead\n(cbuiltins\nValueError\ntlb."  # its state: the topic and `bad`
    )
    assert pickle.loads(pickled) == DeadLetters("orders.dead", bad=(ValueError,))
    policy = DeadLetters("orders.dead", retry_undecodable=True)
    assert pickle.loads(pickle.dumps(policy)) == policy


def test_the_field_of_a_policys_subclass_is_not_taken_for_max_attempts():
    @dataclass(frozen=True)
    class Paging(DeadLetters):
        page_after: int = 9

    unpickled = Paging.__new__(Paging)
    unpickled.__setstate__(["orders.dead", (), False, 2])  # as 0.10.0 has stored it
    assert unpickled == Paging("orders.dead", (), False, 2) == Paging("orders.dead", page_after=2)


def test_the_models_in_a_pickled_serializer_of_0_10_0_are_found():
    pickled = b"cottla.client.registry.pydantic_models\n%b\n(cpydantic\nRootModel\ntR."  # a call with the model
    writer, reader = (pickle.loads(pickled % name) for name in (b"ModelWriter", b"ModelReader"))
    assert reader.from_json(None, writer.as_json([1])).root == [1]


def test_a_consumer_may_have_its_own_way_to_replay():
    class Worker(Consumer):
        def __init__(self):
            super().__init__("127.0.0.1:1", group="billing")
            self._letters = ["first"]

        def _replay(self):
            return self._letters

    async def work():
        worker = Worker()
        try:
            return worker._replay(), worker.status().dead_letters
        finally:
            await worker.close()

    assert asyncio.run(work()) == (["first"], 0)


def test_a_producer_may_keep_its_own_last_error(broker, caplog):
    class Sender(Producer):
        _last_error = None

    async def drop_a_record():
        async with Sender(broker.address) as sender:
            await sender.send("orders", b"first")
            sender.__del__()

    asyncio.run(drop_a_record())
    assert "a producer was not closed, so 1 record may not have been delivered" in caplog.text


def test_a_fake_serializer_needs_no_registry(broker):
    class Fake(RegistrySerializer):
        def __init__(self):
            pass

        async def prepare(self, topic, *, is_key=False):
            return str.encode

    async def send():
        async with Producer(broker.address, value_serializer=Fake()) as producer:
            return await producer.send_and_wait("orders", "first")

    assert asyncio.run(send()).offset == 0


def test_a_registry_client_need_not_be_hashable():
    @dataclass
    class Registry(RegistryClient):
        port: int

        def __post_init__(self):
            super().__init__(f"http://127.0.0.1:{self.port}")

    assert Registry(1).url == "http://127.0.0.1:1"
