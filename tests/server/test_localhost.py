"""A server on `localhost` answers at both of that name's addresses, but needs only the first."""

import asyncio
import errno
import socket
from contextlib import asynccontextmanager, closing
from http.client import HTTPConnection

import pytest
from starlette.responses import Response

from ottla.client.admin import Admin
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.server.server import Server
from ottla.server.web.http_server import serve_http
from ottla.server.web.listening import listen, url_of, with_twin
from ottla.testing.backend import host as test_host
from ottla.testing.backend.service import BrokerService
from ottla.testing.options import Options
from tests.support.ports import find_free_port
from tests.support.process import command, refused
from tests.support.web import serve_with_http
from tests.support.wire import Peer

needs_ipv6 = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="needs IPv6")
BOTH = ("127.0.0.1", "::1")


def with_default_listener(properties, port):
    """Leaves `listeners` unset, but moves the default listener away from Kafka's port."""
    config = BrokerConfig.from_properties(properties)
    config.listeners = config.advertised_listeners = (config.listeners[0]._replace(port=port),)
    return config


@asynccontextmanager
async def default_broker(directory, port, settings=None):
    config = with_default_listener({"log.dirs": str(directory), **(settings or {})}, port)
    server = Server(config, with_metrics=True)
    await server.start()
    try:
        yield server
    finally:
        await server.stop(0)


async def advertised_host(address):
    async with Admin(address) as admin:
        return (await admin.describe_cluster()).brokers[0].host


def status(host, port, path="/"):
    with closing(HTTPConnection(host, port, timeout=60)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


@pytest.fixture(params=[pytest.param("taken", marks=needs_ipv6), "missing"])
def port_without_twin(request, monkeypatch, caplog):
    """A port that is free at 127.0.0.1 only. There must be a warning if it is taken at ::1, and none otherwise."""
    port = find_free_port()
    if request.param == "taken":
        with socket.create_server(("::1", port), family=socket.AF_INET6):
            yield port
    else:
        bind = socket.socket.bind

        def bind_without_ipv6(self, address):
            if self.family == socket.AF_INET6:
                raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")
            bind(self, address)

        monkeypatch.setattr(socket.socket, "bind", bind_without_ipv6)
        yield port
    has_warned = any(f"[::1]:{port}" in record.getMessage() for record in caplog.get_records("call"))
    assert has_warned == (request.param == "taken")


@needs_ipv6
def test_a_default_broker_answers_at_both_addresses_and_names_only_the_first(tmp_path):
    async def scenario(port):
        async with default_broker(tmp_path, port) as server:
            assert server.address == f"127.0.0.1:{port}"
            assert await advertised_host(server.address) == await advertised_host(f"[::1]:{port}") == "127.0.0.1"
            assert (await server.metrics.render()).count(b"\nottla_connections{") == 1

    asyncio.run(scenario(find_free_port()))


@needs_ipv6
@pytest.mark.parametrize("client", BOTH)
def test_a_rule_for_the_first_address_also_applies_to_clients_at_the_second(tmp_path, client):
    limits = {"max.connections.per.ip": "0", "max.connections.per.ip.overrides": "127.0.0.1:10"}

    async def scenario(port):
        async with default_broker(tmp_path, port, limits):
            peer = await Peer.connect(f"{client}:{port}")
            assert (await peer.request(ApiVersionsRequest(), 0)).error_code == 0
            await peer.close()

    asyncio.run(scenario(find_free_port()))


def test_a_default_broker_starts_without_the_second_address(tmp_path, port_without_twin):
    async def scenario():
        async with default_broker(tmp_path, port_without_twin) as server:
            assert await advertised_host(server.address) == "127.0.0.1"

    asyncio.run(scenario())


def test_a_broker_whose_port_is_taken_says_how_to_choose_another(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        code, message = refused(command(tmp_path, listen=f"127.0.0.1:{other.getsockname()[1]}"))
    assert code == 1
    assert "the port is in use; --listen HOST:PORT selects another" in message


@needs_ipv6
def test_an_http_server_on_localhost_answers_at_both_addresses_and_closes_both():
    async def scenario(listener):
        serving = asyncio.create_task(serve_http(Response(), listener))
        statuses = [await asyncio.to_thread(status, host, listener.getsockname()[1]) for host in BOTH]
        serving.cancel()
        with pytest.raises(asyncio.CancelledError):
            await serving
        assert statuses == [200, 200]

    with listen("--listen", f"localhost:{find_free_port()}") as listener:
        asyncio.run(scenario(listener))
    assert [one.fileno() for one in with_twin(listener)] == [-1, -1]


def test_an_http_server_starts_without_the_second_address(port_without_twin):
    with listen("--listen", f"localhost:{port_without_twin}") as listener:
        assert url_of(listener) == f"http://127.0.0.1:{port_without_twin}"


@needs_ipv6
def test_a_broker_serves_localhost_at_both_addresses_and_a_given_address_only_there(tmp_path):
    console, registry = find_free_port(), find_free_port()
    with serve_with_http(tmp_path, "--http", f"localhost:{console}", "--registry", f"localhost:{registry}") as broker:
        assert broker.url == f"http://127.0.0.1:{console}"
        for host in BOTH:
            assert status(host, console, "/healthz") == status(host, registry, "/subjects") == 200
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("::1", int(broker.address.partition(":")[2])))


def test_a_test_broker_with_several_nodes_starts_on_the_default_listener(monkeypatch):
    monkeypatch.setattr(test_host, "parse_config", lambda properties: with_default_listener(properties, 0))
    with closing(BrokerService(Options(brokers=2), None)) as broker:
        assert broker.start({"listeners": None}).nodes.keys() == {1, 2}
