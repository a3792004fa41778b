"""A proxy that understands PostgreSQL's protocol, so that a fault can strike at one chosen message of a broker."""

import asyncio
import socket
from collections import Counter
from contextlib import suppress
from typing import NamedTuple

KINDS = {b"Q": "Query", b"P": "Parse", b"B": "Bind", b"E": "Execute", b"S": "Sync"}
"""Describe and Flush follow Parse and change nothing, so a fault at either equals one before the next Bind."""
FULL_DISK = b"do 'begin raise disk_full; end'\0"


class Point(NamedTuple):
    """The message of this kind for the `occurrence`th use of a statement, counted from 1."""

    statement: str
    kind: str
    occurrence: int

    def matches(self, other):
        """A point that was written by hand may give only the start of its statement."""
        return self[1:] == other[1:] and other.statement.startswith(self.statement)

    def __str__(self):
        return f"{self.kind} {self.occurrence} of `{self.statement[:100]}`"


class Step:
    """A message that has not been delivered yet. It is delivered after the fault, unless that cuts its connection."""

    def __init__(self, kind, message, connection, server):
        self.kind, self.message, self.server = kind, message, server
        self.connection = connection
        self.response = None
        """If this is an event, responses set it instead of reaching the broker."""

    async def deliver_unanswered(self, seconds):
        """Deliver the message, and wait at most this long for the response, which the broker never gets."""
        self.response = asyncio.Event()
        self.server.write(self.message)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.response.wait()

    def cut(self):
        self.connection.client.close()
        self.server.close()

    def refuse(self):
        """Have the server run a statement that fails as on a full disk."""
        if self.kind == "Query":
            self.message = _frame(b"Q", FULL_DISK)
        else:
            unnamed = _frame(b"P", b"\0" + FULL_DISK + bytes(2)) + _frame(b"B", bytes(8))
            self.message = unnamed + _frame(b"E", bytes(5))


class Link:
    """Has the interface of `Proxy` that `Nodes` uses. Connections are unencrypted."""

    def __init__(self, target_port, rewrite=lambda query: query):
        self.target_port = target_port
        self.points = []
        """The messages since `aim`."""
        self.rewrite = rewrite
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._url_port, self.port = target_port, self._listener.getsockname()[1]
        self._counts, self._point, self._fault = Counter(), None, None
        self.is_paused = self.is_cut = False
        self.writers = set()
        self._connections = {}

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._accept, sock=self._listener)
        return self

    async def __aexit__(self, *_):
        self._server.close()
        self.cut()
        for task in self._connections.values():
            task.cancel()
        await asyncio.gather(*self._connections.values(), return_exceptions=True)

    def route(self, url):
        return f"{url.replace(f':{self._url_port}/', f':{self.port}/')}?sslmode=disable"

    def aim(self, point, fault):
        """Count messages from now on, and await `fault(step)` before that of the point."""
        self.points, self._counts, self._point, self._fault = [], Counter(), point, fault

    def pause(self):
        """Pass on nothing, not even the end of a connection. To the server, that is a process that is paused."""
        self.is_paused = True
        for connection in self._connections:
            connection.is_running.clear()

    def resume(self):
        self.is_paused = False
        for connection in self._connections:
            connection.is_running.set()

    def cut(self):
        """Close all connections, and reject new ones."""
        self.is_cut = True
        for writer in self.writers:
            writer.transport.abort()

    def _accept(self, reader, writer):
        self.writers.add(writer)
        connection = _Connection(self, writer)
        self._connections[connection] = asyncio.create_task(connection.serve(reader))

    async def on_message(self, statement, step):
        self._counts[statement, step.kind] += 1
        self.points.append(Point(statement, step.kind, self._counts[statement, step.kind]))
        if self._point is not None and self._point.matches(self.points[-1]):
            self._point = None
            await self._fault(step)


class _Connection:
    def __init__(self, link, client):
        self._link, self.client, self.is_running = link, client, asyncio.Event()
        if not link.is_paused:
            self.is_running.set()
        self._statements, self._statement, self._step = {}, "", None

    async def serve(self, requests):
        link = self._link
        await self.is_running.wait()
        try:
            with suppress(OSError):
                if not link.is_cut:
                    responses, server = await asyncio.open_connection("127.0.0.1", link.target_port)
                    link.writers.add(server)
                    await asyncio.gather(self._pass_requests(requests, server), self._pass_responses(responses))
        finally:
            self.client.close()

    async def _pass_requests(self, requests, server):
        with suppress(OSError, EOFError):
            size = await requests.readexactly(4)  # the first message has no type
            server.write(size + await requests.readexactly(int.from_bytes(size) - 4))
            while not server.is_closing():
                header = await requests.readexactly(5)
                letter, body = header[:1], await requests.readexactly(int.from_bytes(header[1:]) - 4)
                await self.is_running.wait()
                message = _frame(letter, self._link.rewrite(body) if letter == b"Q" else body)
                self._step = step = Step(KINDS.get(letter), message, self, server)
                if step.kind is not None:
                    await self._link.on_message(self._name_statement(step.kind, body), step)
                await self.is_running.wait()
                if not server.is_closing():
                    server.write(step.message)
        await self.is_running.wait()
        server.close()

    async def _pass_responses(self, responses):
        with suppress(OSError):
            while data := await responses.read(1 << 18):
                await self.is_running.wait()
                if self._step is not None and self._step.response is not None:
                    self._step.response.set()
                elif not self.client.is_closing():
                    self.client.write(data)
        await self.is_running.wait()
        self.client.close()

    def _name_statement(self, kind, body):
        """Return the text of the statement that a message belongs to."""
        first, second, *_ = [*body.split(b"\0", 2), b""]
        if kind == "Parse":
            self._statement = self._statements[first] = _normalise(second)
        elif kind == "Bind":
            self._statement = self._statements[second]
        elif kind == "Query":
            self._statement = _normalise(first)
        return self._statement


def _normalise(text):
    """Drop layout and digits, which hold process ids."""
    return " ".join(text.translate(None, b"0123456789").decode().split())


def _frame(letter, body):
    return letter + (len(body) + 4).to_bytes(4) + body
