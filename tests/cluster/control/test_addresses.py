"""Which advertised addresses count as shared."""

from types import SimpleNamespace

import pytest

from ottla.broker.metadata.image import ListenerImage
from ottla.cluster.control.addresses import describe_shared_addresses


def broker(node_id, addresses):
    pairs = [address.split(":") for address in addresses.split()]
    listeners = [ListenerImage(f"L{number}", host, int(port), 0) for number, (host, port) in enumerate(pairs)]
    return SimpleNamespace(node_id=node_id, listeners=listeners)


@pytest.mark.parametrize(
    ("first", "second", "is_shared"),
    [
        pytest.param("proxy:1", "proxy:2", False, id="ports of one proxy"),
        pytest.param("a:1 a:1", "b:1 b:1", False, id="two listeners of one broker"),
        pytest.param("a:1 outside:2", "b:1 outside:2", True, id="a second listener"),
        pytest.param("a:1 b:2", "b:2 c:3", True, id="listeners of different names"),
        pytest.param("Kafka.example.:1", "kafka.example:1", True, id="spelling"),
        pytest.param("a:1 localhost:2", "b:1 localhost:2", False, id="a listener for local tools"),
        pytest.param("127.0.0.1:2 a:1", "127.0.0.1:2 b:1", False, id="a first listener for local tools"),
        pytest.param("localhost:1", "localhost:1", True, id="nothing but localhost"),
        pytest.param("a:1 localhost:2", "localhost:2", True, id="one broker with nothing but localhost"),
    ],
)
def test_an_address_is_shared_if_two_brokers_advertise_its_host_and_port(first, second, is_shared):
    assert len(describe_shared_addresses([broker(1, first), broker(2, second)])) == is_shared


def test_a_listener_for_local_tools_does_not_hide_a_shared_address():
    shared = describe_shared_addresses([broker(1, "a:1 localhost:2"), broker(2, "a:1 localhost:2")])
    assert "the same address, a:1," in shared[0]
