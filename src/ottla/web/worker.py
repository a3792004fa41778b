"""The main program of a child process that `supervisor` started. It exits when its parent does."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import sys
from collections.abc import Callable, Coroutine
from itertools import islice
from typing import Any

from ottla.system import new_selector
from ottla.web.link import BrokerLink

Serve = Callable[..., Coroutine[Any, Any, None]]


def run_worker(serve: Serve, socket_count: int = 1) -> None:
    """Call `serve` with the sockets that were passed to this process, followed by the link to its parent."""
    if sys.platform == "win32":
        from ottla.win32 import receive_sockets

        sockets = list(islice(receive_sockets(sys.argv[1]), socket_count + 1))
    else:
        for number in (signal.SIGTERM, signal.SIGHUP):  # systemd signals every process of a service
            signal.signal(number, signal.SIG_IGN)
        sockets = [socket.socket(fileno=int(descriptor)) for descriptor in sys.argv[1:]]
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(new_selector())) as runner:
        runner.run(_run(serve, sockets[:-1], sockets[-1]))


async def _run(serve: Serve, sockets: list[socket.socket], to_parent: socket.socket) -> None:
    link = BrokerLink(*await asyncio.open_connection(sock=to_parent))
    logging.basicConfig(format="%(message)s", handlers=[_LogForwarder(link)])
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(serve(*sockets, link))
        await link.run()
        os._exit(0)  # release the port at once: a killed broker's successor needs it


class _LogForwarder(logging.Handler):
    """Sends records to the broker, which writes them in its log format."""

    def __init__(self, link: BrokerLink) -> None:
        super().__init__()
        self._link = link
        self._loop = asyncio.get_running_loop()

    def emit(self, record: logging.LogRecord) -> None:
        self._loop.call_soon_threadsafe(self._link.notify, "log", record.levelno, self.format(record))
