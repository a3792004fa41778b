"""Which advertised addresses count as shared or wrong."""

import asyncio
import socket
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from ottla.common.config.listeners import Listener
from ottla.common.health.health import Health
from ottla.server.broker.metadata.image import ListenerImage
from ottla.server.cluster.control import advertised_ports
from ottla.server.cluster.control.addresses import describe_shared_addresses
from ottla.server.cluster.tools.health import read_health
from tests.server.cluster.control.harness import clustered
from tests.support.polling import until
from tests.support.ports import find_free_port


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


@clustered
async def test_health_names_an_advertised_port_until_something_listens_there(nodes):
    async def is_healthy():
        return not (await nodes.tool(read_health)).problems

    port = find_free_port()
    node = await nodes.start(1, {"advertised.listeners": f"PLAINTEXT://127.0.0.1:{port}"})
    (problem,) = (await nodes.tool(read_health)).problems
    assert f"broker 1: listener PLAINTEXT advertises 127.0.0.1:{port}, but nothing listens" in problem
    assert not node.server.readiness_problems()
    with socket.create_server(("127.0.0.1", port)):
        await until(is_healthy)


@pytest.mark.parametrize(
    ("bound", "resolved"),
    [
        pytest.param("0.0.0.0", "127.0.0.1", id="the mapped port of a container"),
        pytest.param("127.0.0.1", "192.0.2.1", id="a proxy on another machine"),
        pytest.param("127.0.0.1", None, id="a name that only clients know"),
    ],
)
def test_an_address_that_may_be_on_another_network_is_not_tried(monkeypatch, bound, resolved):
    def resolve(*_):
        if resolved is None:
            raise socket.gaierror
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (resolved, 0))]

    connect = AsyncMock(return_value=False)
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr(advertised_ports, "_is_refused", connect)
    listener, advertised = Listener("L", bound, 9092, "PLAINTEXT"), ListenerImage("L", "kafka", 19092, 0)
    asyncio.run(advertised_ports.watch_advertised_ports([listener], [advertised], Health()))
    connect.assert_not_called()
