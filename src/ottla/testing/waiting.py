"""Polls a condition from a synchronous or asynchronous test, whose own time may be frozen or mocked."""

import _socket
import select
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from importlib import import_module
from typing import Final, Protocol
lazy import asyncio

from ottla.common.clock import real_monotonic
lazy from ottla.testing.process.parent import ChildProcess

POLL_SECONDS: Final = 0.005


class WaitTimeout(TimeoutError):
    """A `wait_for_*` call timed out. The message says what was expected and what was seen instead.

    Its cause has the broker's report at that moment. pytest shows the report in a section of its own.
    """


class Reporting(Protocol):
    def report(self) -> str: ...


class BrokerReport(Exception):
    """Puts a report into the traceback of a failed wait. By the end of the test, its clients have been closed."""

    def __init__(self, report: str, broker_id: int = 0) -> None:
        super().__init__(report)
        self.broker_id = broker_id


def take_reports(error: BaseException | None) -> dict[int, str]:
    """Remove the reports from the failed waits that have led to an error, and return them by their broker's `id`."""
    reports: dict[int, str] = {}
    pending, seen = [error], set()
    while pending:
        error = pending.pop()
        if error is None or id(error) in seen:
            continue
        seen.add(id(error))
        if isinstance(cause := error.__cause__, BrokerReport):
            reports[cause.broker_id] = str(cause)
            error.__cause__ = None
        pending += [error.__cause__, error.__context__]
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions
    return reports


class NotYet(Exception):
    """A condition does not hold. The message describes the current state."""


class NoPositions(NotYet):
    """A group is stable, but some of its members do not know where to start."""


class Wait[T]:
    """One wait for `check` to stop raising `NotYet`. Its timeout is in real time, and it continues across restarts."""

    _result: T

    def __init__(
        self, broker: Reporting, is_disturbed: Callable[[], bool], expected: str, check: Callable[[], T], timeout: float
    ) -> None:
        self._broker = broker
        self._is_disturbed = is_disturbed
        self._expected = expected
        self._check = check
        self._timeout = timeout

    def block(self) -> T:
        __tracebackhide__ = True
        hint = ". This call blocked the running event loop; await its _async variant" if _is_in_asyncio() else ""
        for seconds in self._pauses(hint):
            _pause(seconds)
        return self._result

    async def suspend(self, process: ChildProcess) -> T:
        __tracebackhide__ = True
        wait_readable: Callable[[int], Awaitable[None]] = (
            _wait_readable if _is_in_asyncio() else import_module("trio").lowlevel.wait_readable
        )
        for seconds in self._pauses(""):
            await process.sleep(seconds, wait_readable)
        return self._result

    def _pauses(self, hint: str) -> Iterator[float]:
        __tracebackhide__ = True
        began, limit = real_monotonic(), self._timeout
        while True:
            started = real_monotonic()
            try:
                self._result = self._check()
                return
            except NotYet as seen:
                if started >= began + limit and self._is_disturbed():
                    # The application has to repeat its work. A consumer that commits every five seconds needs
                    # more than ten if its first commit is lost.
                    limit = 2 * self._timeout
                if started >= began + limit:
                    message = f"expected {self._expected} within {limit:g} s, but saw {seen}{hint}"
                    raise WaitTimeout(message) from BrokerReport(self._broker.report(), id(self._broker))
            yield max(POLL_SECONDS, real_monotonic() - started)  # an expensive check leaves the broker half its time


def _pause(seconds: float) -> None:
    """Tests mock `time.sleep`. Under gevent, this lets other greenlets run."""
    if sys.platform == "win32":  # which refuses to select on nothing
        with closing(_socket.socket(type=_socket.SOCK_DGRAM)) as silent:
            select.select([silent], [], [], seconds)
    else:
        select.select([], [], [], seconds)


async def _wait_readable(descriptor: int) -> None:
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    try:
        loop.add_reader(descriptor, is_readable.set)
    except NotImplementedError:  # Windows's default loop
        await asyncio.to_thread(select.select, [descriptor], [], [])
        return
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(descriptor)


def _is_in_asyncio() -> bool:
    try:
        sys.modules["asyncio"].get_running_loop()
    except KeyError, RuntimeError:
        return False
    return True
