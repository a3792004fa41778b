"""Accept connections on listening sockets. Every port that Ottla listens on uses this instead of the loop's server.

An accept fails when the process has used up its file descriptors. The connection then stays in the kernel's queue, so
the socket stays readable and the next accept fails too. asyncio's server logs a traceback for each attempt, a thousand
in each iteration of its loop, which leaves no time for the connected clients. uvloop's server closes the waiting
connections without a word. `Acceptor` logs one line, and leaves them waiting until a descriptor is free.

It stops a little before the limit, because the clients that are connected need the last descriptors for their files.
"""

import asyncio
import errno
import logging
import math
import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from ottla.common.system.system import has_free_descriptor

ACCEPTS_PER_TURN: Final = 128
PAUSE_SECONDS: Final = 0.1
QUIET_SECONDS: Final = 60.0
"""A failure is logged only after this long without one, because at the limit accepts pass and fail in turn."""
POLL_SECONDS: Final = 0.01

_log = logging.getLogger("ottla")


class Acceptor:
    """Owns bound sockets, and calls `serve` with each accepted connection. `serve` then owns that connection."""

    def __init__(self, sockets: Sequence[socket.socket], serve: Callable[[socket.socket], Awaitable[object]]) -> None:
        self._sockets = sockets
        self._serve = serve
        self._loop = asyncio.get_running_loop()
        self._watched: list[int] = []
        self._timer: asyncio.TimerHandle | None = None
        self._failed_at = -math.inf
        self._tasks: set[asyncio.Task[None]] = set()  # the loop holds its tasks only weakly

    def start(self, backlog: int) -> None:
        """Listen and accept. Raises `OSError` if another process listens on the port."""
        for listening in self._sockets:
            listening.setblocking(False)
            listening.listen(backlog)
        self._watch()

    def close(self) -> None:
        """Close the listening sockets. The accepted connections stay open."""
        self._stop_watching()
        for listening in self._sockets:
            listening.close()

    def _watch(self) -> None:
        try:
            for listening in self._sockets:
                self._loop.add_reader(listening.fileno(), self._accept, listening)
                self._watched.append(listening.fileno())
        except NotImplementedError:  # Windows's default loop, on which a test may run its broker
            self._timer = self._loop.call_later(POLL_SECONDS, self._watch)
            for listening in self._sockets:
                self._accept(listening)

    def _stop_watching(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        while self._watched:
            self._loop.remove_reader(self._watched.pop())

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTS_PER_TURN):
            if not has_free_descriptor():
                self._pause(listening, os.strerror(errno.EMFILE))
                return
            try:
                connection, _address = listening.accept()
            except BlockingIOError, ConnectionError:  # nobody is waiting, or the client has given up
                return
            except OSError as error:
                self._pause(listening, error.strerror)
                return
            # The task starts at once, so that a shutdown cannot cancel it before something owns the connection.
            task = asyncio.Task(self._hand_over(connection), loop=self._loop, eager_start=True)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _hand_over(self, connection: socket.socket) -> None:
        try:
            connection.setblocking(False)
            await self._serve(connection)
        except OSError:  # the client has gone, or has failed its TLS handshake
            connection.close()

    def _pause(self, listening: socket.socket, reason: str | None) -> None:
        self._stop_watching()
        self._timer = self._loop.call_later(PAUSE_SECONDS, self._watch)
        now = self._loop.time()
        if now - self._failed_at >= QUIET_SECONDS:
            address = listening.getsockname()  # a path, or a host and a port
            _log.warning(
                "cannot accept connections at %s, so new clients wait: %s; if the file descriptors are used up, "
                "raise their limit (LimitNOFILE)",
                address if isinstance(address, str) else f"port {address[1]}",
                reason,
            )
        self._failed_at = now
