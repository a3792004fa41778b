"""Listening sockets behave the same on both event loops."""

import asyncio
import socket
from contextlib import suppress

import pytest
import uvloop

from ottla.server.dialects.listener import ProtocolListener
from ottla.server.server import StartError
from ottla.testing.cluster import running_broker

pytestmark = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])


def test_startup_fails_if_another_process_listens_first(run, monkeypatch):
    start = ProtocolListener.start

    async def lose_the_race(listener):
        with socket.create_server((listener.host, listener.port)):
            await start(listener)

    async def main():
        with pytest.raises(StartError, match="in use"):
            async with running_broker():
                pass

    monkeypatch.setattr(ProtocolListener, "start", lose_the_race)
    run(main())


def test_accepted_sockets_have_nodelay_and_keepalive(run, monkeypatch):
    async def main():
        options = asyncio.Future()

        def inspect(listener, stream, transport):
            get = transport.get_extra_info("socket").getsockopt
            options.set_result([get(socket.SOL_TCP, socket.TCP_NODELAY), get(socket.SOL_SOCKET, socket.SO_KEEPALIVE)])
            transport.abort()

        monkeypatch.setattr(ProtocolListener, "_on_accepted", inspect)
        async with running_broker() as running:
            with socket.create_connection(running.address.split(":")):
                assert all(await options)

    run(main())


@pytest.mark.parametrize("iterations", range(5))
@pytest.mark.parametrize("is_drained", [False, True])
def test_a_connection_that_arrives_at_shutdown_is_closed(run, iterations, is_drained):
    async def main():
        async with running_broker() as running:
            listener = running.server.listeners[0]
            with socket.create_connection(running.address.split(":"), timeout=10) as client:
                for _ in range(iterations):
                    await asyncio.sleep(0)
                listener.stop_accepting()
                await (listener.drain(10) if is_drained else listener.abort())
                await asyncio.sleep(0)  # uvloop closes a socket at the end of the iteration
                with suppress(ConnectionResetError):
                    assert client.recv(1) == b""

    run(main())
