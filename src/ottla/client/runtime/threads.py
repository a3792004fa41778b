"""The threads for the client's blocking calls: name lookups, password hashing, token callbacks and schema parsing.

Each call gets a thread of its own. The loop's default executor belongs to the application, whose `asyncio.to_thread`
calls may fill it for minutes, and a client that waited there could not reconnect. A pool of our own would have the same
fault, since a few calls that hang would fill it. These calls are rare, so the cost of a thread does not matter.
"""

import _thread
import asyncio
import socket
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final


def start_thread(function: Callable[[], object]) -> int:
    """Start a daemon thread and return its id. `threading.Thread` is bypassed, because applications' tests mock it."""

    def run() -> None:
        sys.settrace(threading.gettrace())  # for debuggers and coverage
        sys.setprofile(threading.getprofile())
        function()

    return _thread.start_new_thread(run, ())


class _ThreadPerCall(Executor):
    def submit[T](self, function: Callable[..., T], /, *arguments: Any, **options: Any) -> Future[T]:
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        def work() -> None:
            try:
                future.set_result(function(*arguments, **options))
            except BaseException as error:
                future.set_exception(error)

        try:
            start_thread(work)
        except RuntimeError:  # no thread starts once the interpreter runs its exit handlers
            work()
        return future


THREAD_PER_CALL: Final = _ThreadPerCall()


async def in_thread[T](function: Callable[..., T], *arguments: object) -> T:
    """Like `asyncio.to_thread`, without the default executor."""
    context = copy_context()
    return await asyncio.get_running_loop().run_in_executor(THREAD_PER_CALL, lambda: context.run(function, *arguments))


async def ip_addresses_of(host: str, port: int) -> list[str]:
    """Look up a host, in the system's order of preference. Given a name, asyncio would use the default executor."""
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):
            socket.inet_pton(family, host)
            return [host]
    loop = asyncio.get_running_loop()
    rows = await loop.run_in_executor(THREAD_PER_CALL, socket.getaddrinfo, host, port, 0, socket.SOCK_STREAM)
    addresses = [_ip_address_of(socket_address) for *_, socket_address in rows]
    return list(dict.fromkeys(addresses))


def _ip_address_of(socket_address: tuple[Any, ...]) -> str:
    """A link-local IPv6 address can be reached only with its interface, as in `fe80::1%2`."""
    match socket_address:
        case (address, _port, _flow, interface) if interface:
            return f"{address}%{interface}"
    return str(socket_address[0])
