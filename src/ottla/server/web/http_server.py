"""Run an ASGI application on uvicorn."""

import asyncio
import gc
import logging
import socket
from contextlib import AbstractContextManager, nullcontext
from ssl import SSLContext

import uvicorn
from starlette.types import ASGIApp

from ottla.server.web.listening import with_twin


class _Server(uvicorn.Server):
    def capture_signals(self) -> AbstractContextManager[None]:  # type: ignore[override]
        """Leave signals to the caller."""
        return nullcontext()

    async def main_loop(self) -> None:
        try:
            await super().main_loop()
        except asyncio.CancelledError:  # the event loop is closing, so there will be no graceful shutdown
            for server in self.servers:
                server.close()
            for connection in list(self.server_state.connections):
                connection.transport.abort()
            raise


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
    config.load()
    config.ssl = tls  # its own options take only unchanging PEM files
    # A twin comes first, because closing its owner also closes it, and the event loop must have let go of it by then.
    sockets = with_twin(listener)[::-1]
    for one in sockets:
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # inherited by accepted connections
    server = _Server(config)
    serving = asyncio.create_task(server.serve(sockets))
    try:
        await asyncio.shield(serving)
    finally:
        server.should_exit = True
        await serving
