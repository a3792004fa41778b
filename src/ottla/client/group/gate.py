"""The meeting point of a group member's background tasks and the application's polls."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

type Change = Callable[[], Awaitable[None]]

MAX_CHECK_SECONDS: Final = 1.0
"""A poll only increments a counter, which is cheaper than reading the clock. The counter is checked this often."""


class PollGate:
    """Lets the assignment change only during a poll, when the application has finished with its earlier records.

    A submitted change waits for the next poll. That poll then returns no records until the change is done.
    """

    def __init__(self, wake: Callable[[], None], max_poll_interval_ms: int) -> None:
        """`wake` makes pending polls come to the gate."""
        self.polls = 0
        """The number of polls so far."""
        self.waiting = 0
        """The number of polls that are waiting for records."""
        self.is_wanted = False
        """Whether a poll must call `pass_by` before it returns records."""
        self._wake = wake
        self._max_poll_seconds = max_poll_interval_ms / 1000
        self._changes: deque[tuple[Change, asyncio.Future[None]]] = deque()
        self._runner: asyncio.Task[None] | None = None

    def submit(self, change: Change) -> asyncio.Future[None]:
        """Run `change` during the next poll. Cancelling the result withdraws the change, unless it has started."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._changes.append((change, done))
        self.is_wanted = True
        self._wake()
        return done

    async def pass_by(self) -> None:
        """Start the pending changes and wait for them. They continue if the poll is cancelled."""
        if self.is_wanted and self._runner is None:
            self._runner = asyncio.get_running_loop().create_task(self._run_changes())
            self._runner.add_done_callback(self._ran)
        await self.wait_idle()

    async def wait_idle(self) -> None:
        """Wait for the changes that have started."""
        if self._runner is not None:
            await asyncio.wait([self._runner])

    async def _run_changes(self) -> None:
        while self._changes:
            change, done = self._changes.popleft()
            if done.cancelled():
                continue
            try:
                await change()
            except asyncio.CancelledError:
                raise
            except BaseException as error:
                if not done.cancelled():
                    done.set_exception(error)
            else:
                if not done.cancelled():
                    done.set_result(None)

    def _ran(self, runner: asyncio.Task[None]) -> None:
        self._runner = None
        self.polls += 1
        self.is_wanted = bool(self._changes)

    def clear(self) -> None:
        """Withdraw all changes and cancel the one that is running. Their futures never complete."""
        self._changes.clear()
        if self._runner is None:
            self.is_wanted = False
        else:
            self._runner.cancel()

    async def wait_overdue(self) -> None:
        """Return once `max_poll_interval_ms` has passed without a poll."""
        loop = asyncio.get_running_loop()
        seen_polls, seen_at = self.polls, loop.time()
        while loop.time() - seen_at <= self._max_poll_seconds:
            await asyncio.sleep(min(self._max_poll_seconds / 10, MAX_CHECK_SECONDS))
            if self.waiting or self._runner is not None or self.polls != seen_polls:
                seen_polls, seen_at = self.polls, loop.time()
