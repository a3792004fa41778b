"""Waiting inside `Steps`, for a ticket or for a callback.

Other requests run during a wait. The rules that follow from this are in `docs/design/requests.md`.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from ottla.common.clock import Timers
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.storage_interface import Pending, Ticket

TASKS_PER_STEP: Final = 32


def wait_for(ticket: Ticket | None) -> Steps[None]:
    """Wait until `ticket`, if any, is durable. Raises its error if it fails."""
    while ticket is not None and not ticket.is_durable:
        if ticket.error is not None:
            raise ticket.error.with_traceback(None)  # a failed log reuses one exception
        yield ticket.on_done


def durably[T](change: Steps[tuple[T, Ticket | None]]) -> Steps[T]:
    """Make a metadata change and return its result once it is durable. Raises as the change and `wait_for`."""
    result, ticket = yield from change
    yield from wait_for(ticket)
    return result


def overlap(tasks: Iterable[Steps[None]]) -> Steps[None]:
    """Run each task up to its first wait and then finish them in order, so that they share flushes.

    The tasks must handle their own errors, because an exception abandons the others.
    """
    waiting: list[tuple[Promise[None], Steps[None]]] = []
    for number, task in enumerate(tasks, 1):
        for subscribe in task:
            if subscribe is not None:
                resumed: Promise[None] = Promise()
                subscribe(partial(resumed.resolve, None))
                waiting.append((resumed, task))
                break
            yield
        if number % TASKS_PER_STEP == 0:
            yield
    for number, (resumed, task) in enumerate(waiting, 1):
        yield from resumed.wait()
        yield from task
        if number % TASKS_PER_STEP == 0:
            yield


def when_available[T](attempt: Callable[[], T]) -> Steps[T]:
    """Repeat a storage call until it no longer raises `Pending`."""
    while True:
        try:
            return attempt()
        except Pending as pending:
            yield from wait_for(pending.ticket)


class Promise[T]:
    """A value that arrives by callback, for one waiter. Pass `resolve` as the callback and `yield from wait()`."""

    __slots__ = ("_is_resolved", "_resume", "_value")
    _value: T

    def __init__(self) -> None:
        self._is_resolved = False
        self._resume: Callable[[], None] | None = None

    def resolve(self, value: T) -> None:
        """Set the value and resume the waiter. Later calls are ignored, so duplicate replies are harmless."""
        if not self._is_resolved:
            self._is_resolved = True
            self._value = value
            resume, self._resume = self._resume, None
            if resume is not None:
                resume()

    def wait(self) -> Steps[T]:
        """Wait for the value."""
        while not self._is_resolved:
            yield self._subscribe
        return self._value

    def wait_until(self, timers: Timers, deadline: float, default: T) -> Steps[T]:
        """Wait for the value, or return `default` at `deadline` (monotonic seconds)."""
        timer = timers.call_at(deadline, partial(self.resolve, default))
        value = yield from self.wait()
        timer.cancel()
        return value

    def _subscribe(self, resume: Callable[[], None]) -> None:
        self._resume = resume
