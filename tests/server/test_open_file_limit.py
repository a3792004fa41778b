"""A process that has no file descriptor left pauses accepting, logs one line, and serves its connected clients."""

import asyncio
import os
import re
import socket
import struct
import sys
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from itertools import batched
from pathlib import Path

import pytest

from ottla.client import Producer
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.testing.cluster import running_broker
from tests.support.ports import free_ports
from tests.support.process import command, serving
from tests.support.wire import broker_at, frame

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="it changes the limit of another process")
MESSAGE = "cannot accept connections at "


def set_limit(pids, count):
    import resource

    for pid in pids:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (count, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def is_served(connection):
    connection.sendall(frame(ApiVersionsRequest(), 0))
    return len(connection.recv(100_000)) > 0


@on_linux
@pytest.mark.slow
@pytest.mark.parametrize("has_uvloop", [False, True])
def test_each_port_logs_one_line_and_serves_the_waiting_clients_afterwards(tmp_path, monkeypatch, has_uvloop):
    if not has_uvloop:
        (tmp_path / "uvloop.py").write_text("raise ImportError")
        monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *sys.path]))
    health, (http_port, registry_port) = str(tmp_path / "health"), free_ports(2)
    flags = ["--http", f"127.0.0.1:{http_port}", "--registry", f"127.0.0.1:{registry_port}", "--health-socket", health]
    with serving([*command(tmp_path / "data"), *flags]) as broker, ExitStack() as stack:

        def connect(port):
            return stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60))

        def get(port, path):
            connection = stack.enter_context(closing(HTTPConnection("127.0.0.1", port, timeout=60)))
            connection.request("GET", path)
            return connection

        port, pid = int(broker.address.rpartition(":")[2]), broker.process.pid
        pages = [(http_port, "/healthz"), (registry_port, "/subjects")]
        connected = connect(port)
        assert is_served(connected)
        assert [get(*page).getresponse().status for page in pages] == [200, 200]
        pids = [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]

        set_limit(pids, 3)
        waiting, requests = connect(port), [get(*page) for page in pages]
        probe = stack.enter_context(socket.socket(socket.AF_UNIX))
        probe.settimeout(60)
        probe.connect(health)
        broker.wait_until(lambda: broker.output.count(MESSAGE) >= 4, "a line for each port")
        assert all(is_served(connected) for _ in range(200))

        set_limit(pids, 1024)
        assert is_served(waiting)
        assert [request.getresponse().status for request in requests] == [200, 200]
        assert probe.recv(1000).endswith(b"\n")
        named = re.findall(f"{MESSAGE}(.*), so", broker.output)
        assert sorted(named) == sorted([health, *(f"port {one}" for one in (port, http_port, registry_port))])
        assert "Traceback" not in broker.output
        assert broker.stop() == 0
        assert not Path(health).exists()


@on_linux
@pytest.mark.slow
def test_a_connected_client_can_still_create_and_use_a_topic(tmp_path):
    """A new broker has to open files for that, and to import handlers and a codec."""

    async def main(broker, port):
        async with broker_at(broker.address) as client:
            await client.request(ApiVersionsRequest(), 0)
            set_limit([broker.process.pid], 128)
            with ExitStack() as connections:
                for _ in range(150):
                    connections.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60))
                broker.wait_until(lambda: MESSAGE in broker.output, "the limit")
                await client.create("t", configs={"compression.type": "lz4"})
                await client.append("t", bytes(50_000))
                assert await client.read_all("t") == [(0, bytes(50_000))]

    with serving(command(tmp_path / "data")) as broker:
        asyncio.run(main(broker, int(broker.address.rpartition(":")[2])))


@on_linux
@pytest.mark.slow
@pytest.mark.parametrize("is_at_once", [False, True])
def test_a_connected_client_reaches_more_partitions_than_there_are_descriptors_left(tmp_path, is_at_once):
    """One by one, idle segment files would use up the reserve. At once, the files that flushes have leased would."""
    count = 50  # the reserve is 16

    async def main(broker, port):
        async with broker_at(broker.address) as client, Producer(broker.address) as producer:
            await client.create("t", partitions=count)
            await producer.send("t", b"first", partition=0)
            set_limit([broker.process.pid], 128)
            with ExitStack() as connections:
                for _ in range(150):
                    connections.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60))
                broker.wait_until(lambda: MESSAGE in broker.output, "the limit")
                sends = [partial(producer.send, "t", b"value", partition=number) for number in range(count)]
                async with asyncio.timeout(60):
                    for some in batched(sends, count if is_at_once else 1):
                        await asyncio.gather(*(send() for send in some))
                for number in range(count):
                    assert (await client.read_all("t", partition=number))[-1][1] == b"value"

    with serving(command(tmp_path / "data")) as broker:
        asyncio.run(main(broker, int(broker.address.rpartition(":")[2])))
        assert is_at_once or "flushes wait" not in broker.output


def test_a_loop_that_cannot_watch_a_listening_socket_still_accepts():
    class LikeWindows(asyncio.SelectorEventLoop):
        add_reader = asyncio.AbstractEventLoop.add_reader  # as the proactor's, it raises `NotImplementedError`

    async def main():
        async with running_broker() as running, broker_at(running.address) as broker:
            assert (await broker.request(ApiVersionsRequest(), 0)).api_keys

    asyncio.run(main(), loop_factory=LikeWindows)


@on_linux
def test_a_connection_that_was_reset_before_its_accept_is_not_served_without_its_host(monkeypatch):
    async def main():
        async with running_broker() as running:
            listener, hosts = running.server.listeners[0], []
            begin = listener.begin
            monkeypatch.setattr(listener, "begin", lambda stream, peer: (hosts.append(peer.host), begin(stream, peer)))
            with socket.create_connection((listener.host, listener.port)) as gone:
                gone.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            async with broker_at(running.address) as broker:
                await broker.request(ApiVersionsRequest(), 0)
            assert set(hosts) == {"127.0.0.1"}

    asyncio.run(main())
