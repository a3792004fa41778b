"""Run an ASGI application on uvicorn."""

import asyncio
import gc
import logging
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from ssl import SSLContext

import uvicorn
from starlette.types import ASGIApp

from ottla.common.system.accepting import Acceptor
from ottla.server.web.listening import with_twin


class _Server(uvicorn.Server):
    """Serves the connections of an `Acceptor`, so it is started without sockets of its own."""

    def __init__(self, config: uvicorn.Config, sockets: list[socket.socket], tls: SSLContext | None) -> None:
        super().__init__(config)
        connect = partial(asyncio.get_running_loop().connect_accepted_socket, self._new_protocol, ssl=tls)
        self._acceptor = Acceptor(sockets, connect)

    def _new_protocol(self) -> asyncio.Protocol:
        create: Callable[..., asyncio.Protocol] = self.config.http_protocol_class
        return create(config=self.config, server_state=self.server_state, app_state={})

    def capture_signals(self) -> AbstractContextManager[None]:  # type: ignore[override]
        """Leave signals to the caller."""
        return nullcontext()

    async def main_loop(self) -> None:
        try:
            self._acceptor.start(self.config.backlog)
            await super().main_loop()
        except asyncio.CancelledError:  # the event loop is closing, so there will be no graceful shutdown
            for connection in list(self.server_state.connections):
                connection.transport.abort()
            raise
        finally:
            self._acceptor.close()


async def serve_http(app: ASGIApp, listener: socket.socket, tls: SSLContext | None = None) -> None:
    """Serve until cancelled, then give running requests a second to finish."""
    gc.set_threshold(20_000)  # pages allocate several objects per partition, and almost no cycles
    logging.getLogger("uvicorn").setLevel(logging.ERROR)
    config = uvicorn.Config(
        app,
        interface="asgi3",
        lifespan="off",
        ws="none",
        log_config=None,
        access_log=False,
        server_header=False,
        timeout_keep_alive=75,  # longer than clients keep a connection, or a request could race its closing
        timeout_graceful_shutdown=1,
    )
    sockets = with_twin(listener)
    for one in sockets:
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # inherited by accepted connections
    server = _Server(config, sockets, tls)
    serving = asyncio.create_task(server.serve(sockets=[]))
    try:
        await asyncio.shield(serving)
    finally:
        server.should_exit = True
        await serving
