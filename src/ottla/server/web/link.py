"""Calls from a child process to its parent, usually the broker, as pickles on a private socket pair."""

import asyncio
import itertools
import logging
import pickle
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

LENGTH_BYTES: Final = 4
TIMEOUT_SECONDS: Final = 10.0
_GREETING_ID: Final = -1

type Calls = Mapping[str, Callable[..., Awaitable[object]]]

_log = logging.getLogger(__name__)


class ListenerTarget(NamedTuple):
    """A listener that a service connects to. `trust` is None without TLS."""

    name: str
    advertised: tuple[str, int]
    bound: tuple[str, int]
    mechanisms: Sequence[str]
    trust: Mapping[str, str] | None


class ConsoleTarget(NamedTuple):
    """The console's listeners, in order of preference, and its options."""

    listeners: Sequence[ListenerTarget]
    is_read_only: bool
    allowed_hosts: Sequence[str]
    registry_url: str | None
    allows_anonymous: bool


class OwnRegistry(NamedTuple):
    """The registry's listeners and options. With `client`, it reaches its topic as a client with those properties."""

    listeners: Sequence[ListenerTarget]
    has_acls: bool
    allowed_hosts: Sequence[str]
    client: Mapping[str, str] | None
    allows_anonymous: bool


class BrokerUnavailable(Exception):
    """The broker failed a call or did not respond."""


class BrokerLink:
    """The calling side."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._ids = itertools.count()
        self.greeting: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        """The value of `send_greeting`."""
        self._pending: dict[int, asyncio.Future[object]] = {_GREETING_ID: self.greeting}

    def notify(self, name: str, *arguments: object) -> int:
        """Start a call without waiting for it, and return its id."""
        call_id = next(self._ids)
        _send(self._writer, (call_id, name, arguments))
        return call_id

    async def call(self, name: str, *arguments: object, timeout: float | None = TIMEOUT_SECONDS) -> Any:
        """Return the result of a call. Raises `BrokerUnavailable`."""
        call_id = self.notify(name, *arguments)
        future = self._pending[call_id] = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(timeout):
                result = await future
        except TimeoutError:
            raise BrokerUnavailable(f"the broker did not respond within {timeout} s; a disk may hang") from None
        finally:
            del self._pending[call_id]
        if isinstance(result, BrokerUnavailable):
            raise result
        return result

    async def run(self) -> None:
        """Deliver results until the broker closes the link or dies."""
        async for call_id, result in _messages(self._reader):
            if (future := self._pending.get(call_id)) is not None and not future.done():
                future.set_result(result)


async def serve_calls(
    calls: Calls,
    reader: asyncio.StreamReader,
    writer: asyncio.StreamWriter,
    on_close: Callable[[], None] = lambda: None,
) -> None:
    """Run calls concurrently until the link closes. Then call `on_close`, and wait for those that are running."""

    async def respond(call_id: int, name: str, arguments: Sequence[object]) -> None:
        try:
            _send(writer, (call_id, await calls[name](*arguments)))
        except Exception:
            _log.exception("an HTTP request failed", extra={"call": name})
            _send(writer, (call_id, BrokerUnavailable("internal error; see the broker's log")))

    async with asyncio.TaskGroup() as tasks:
        async for message in _messages(reader):
            tasks.create_task(respond(*message))
        on_close()


def send_greeting(link: socket.socket, greeting: object) -> None:
    """Give a new child a value at once. A call for the value would wait while a recovery occupies the broker."""
    with suppress(OSError):  # the child has exited, which the link reports
        link.sendall(b"".join(_frame((_GREETING_ID, greeting))))


def _frame(message: object) -> tuple[bytes, bytes]:
    data = pickle.dumps(message)
    return len(data).to_bytes(LENGTH_BYTES), data


def _send(writer: asyncio.StreamWriter, message: object) -> None:
    if not writer.is_closing():
        writer.writelines(_frame(message))


async def _messages(reader: asyncio.StreamReader) -> AsyncIterator[Any]:
    with suppress(asyncio.IncompleteReadError, ConnectionError):
        while True:
            length = int.from_bytes(await reader.readexactly(LENGTH_BYTES))
            yield pickle.loads(await reader.readexactly(length))
