"""The main program of a child process that `supervisor` started. It exits when its parent does."""

import asyncio
import logging
import os
import socket
import sys
from collections.abc import Callable, Coroutine, Sequence
from itertools import islice
from ssl import SSLContext
from typing import Any

from ottla.common.system.child_watchdog import CHECK_SECONDS
from ottla.common.system.system import new_selector
from ottla.server.web.link import BrokerLink
from ottla.server.web.listening import TwinnedSocket
lazy from ottla.server.web.tls import reloading_context, server_tls

type Serve = Callable[..., Coroutine[Any, Any, None]]


def run_worker(serve: Serve, arguments: Sequence[str], socket_count: int = 1) -> None:
    """Call `serve` with the sockets that were passed to this process, followed by the link to its parent."""
    if sys.platform == "win32":
        from ottla.common.system.win32 import receive_sockets

        count, pipe = arguments
        *sockets, to_parent = islice(receive_sockets(pipe), int(count))
    else:
        *sockets, to_parent = (socket.socket(fileno=int(descriptor)) for descriptor in arguments)
    if len(sockets) > socket_count:  # the listener came with its twin
        sockets = [TwinnedSocket(*sockets)]
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(new_selector())) as runner:
        runner.run(_run(serve, sockets, to_parent))


async def fetch_tls_context(link: BrokerLink) -> SSLContext | None:
    """Return the TLS context for this process's port, or None if the port serves plain HTTP."""
    key_store = await link.greeting
    if key_store is None:
        return None
    return reloading_context(server_tls("HTTPS", key_store))


async def _run(serve: Serve, sockets: list[socket.socket], to_parent: socket.socket) -> None:
    link = BrokerLink(*await asyncio.open_connection(sock=to_parent))
    logging.basicConfig(format="%(message)s", handlers=[_LogForwarder(link)])
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(serve(*sockets, link))
        tasks.create_task(_send_heartbeats(link))
        await link.run()
        os._exit(0)  # release the port at once: a killed broker's successor needs it


async def _send_heartbeats(link: BrokerLink) -> None:
    """The first one ends the predecessor's problem, so it waits until this process has survived its startup."""
    while True:
        await asyncio.sleep(CHECK_SECONDS)
        link.notify("heartbeat")


class _LogForwarder(logging.Handler):
    """Sends records to the broker, which writes them in its log format."""

    def __init__(self, link: BrokerLink) -> None:
        super().__init__()
        self._link = link
        self._loop = asyncio.get_running_loop()

    def emit(self, record: logging.LogRecord) -> None:
        self._loop.call_soon_threadsafe(self._link.notify, "log", record.levelno, self.format(record))
