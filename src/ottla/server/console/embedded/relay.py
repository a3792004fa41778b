"""Pass ASGI requests to the console's process.

That process calls `accept` for the next request, then `receive` and `send` as it would call a server's, and `finish`.
Each call waits for the browser, so nothing queues up here.
"""

import asyncio
import itertools
import logging
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from starlette.responses import PlainTextResponse
from starlette.types import Message, Receive, Scope, Send

from ottla.server.web.link import BrokerLink, BrokerUnavailable, Calls
from ottla.server.web.supervisor import run_child

_log = logging.getLogger("ottla.server.console")

_BROKER_CALLS: Final = ("target", "certificate", "registry_certificate", "clients", "log")
_SCOPE_KEYS: Final = (
    *("type", "asgi", "http_version", "server", "client", "scheme", "method"),
    *("root_path", "path", "raw_path", "query_string", "headers"),
)
"""What the server sets. The router adds objects that cannot be pickled."""


@dataclass
class _RelayedRequest:
    receive: Receive
    send: Send
    finished: asyncio.Event = field(default_factory=asyncio.Event)
    has_response: bool = False


class Relay:
    """An ASGI application that starts the console's process, and serves until that has ended."""

    def __init__(self, broker: BrokerLink) -> None:
        self.has_ended = False
        self._broker = broker
        self._ids = itertools.count()
        self._requests: dict[int, _RelayedRequest] = {}
        self._arrivals: asyncio.Queue[tuple[int, Scope] | None] = asyncio.Queue()
        self._process = asyncio.create_task(self._run())

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        number = next(self._ids)
        request = self._requests[number] = _RelayedRequest(receive, send)
        self._arrivals.put_nowait((number, {key: scope[key] for key in _SCOPE_KEYS}))
        try:
            await request.finished.wait()
        finally:
            del self._requests[number]
        if not request.has_response:
            await PlainTextResponse("The console failed; see the broker's log.\n", 503)(scope, receive, send)

    async def _run(self) -> None:
        calls: Calls = {
            **{name: partial(self._call_broker, name) for name in _BROKER_CALLS},
            "accept": self._arrivals.get,
            "receive": self._receive,
            "send": self._send,
            "finish": self._finish,
        }
        try:
            reason = await run_child("ottla.server.console.embedded.pages", [], calls, self._end)
            _log.error("the console's process %s; the next visit restarts it", reason)
        except OSError as error:
            _log.error("cannot start the console's process: %s", error)
        finally:
            self._end()

    def _end(self) -> None:
        self.has_ended = True
        self._arrivals.put_nowait(None)  # ends the last `accept`
        for request in self._requests.values():
            request.finished.set()

    async def _call_broker(self, name: str, *arguments: object) -> object:
        try:
            return await self._broker.call(name, *arguments)
        except BrokerUnavailable as error:
            return error  # the caller's link raises it

    async def _receive(self, number: int) -> Message:
        request = self._requests.get(number)
        return {"type": "http.disconnect"} if request is None else await request.receive()

    async def _send(self, number: int, message: Message) -> None:
        if request := self._requests.get(number):
            request.has_response = True
            await request.send(message)

    async def _finish(self, number: int) -> None:
        if request := self._requests.get(number):
            request.finished.set()
