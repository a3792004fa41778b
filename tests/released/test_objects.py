"""Subclasses, mocks and pickles that worked with a release."""

import pickle
from unittest.mock import create_autospec

from ottla.client import Consumer, DeadLetters
from ottla.client.registry import RegistryClient, RegistryDeserializer, RegistrySettings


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
