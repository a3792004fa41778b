"""The wait of a closing producer, which a cancellation shortens but does not end.

A program that stops is often cancelled several times. After one Ctrl-C, `asyncio.gather` cancels its tasks and returns,
and `asyncio.run` then cancels all tasks that are left. A close cannot know which of these was meant for it, and giving
up would discard records that the application has handed over.

So the work of a close has a task of its own, and every cancellation has the same effect: the wait goes on until the
work is done or no record has been delivered for `STALL_SECONDS`. Only then does the close raise the cancellation.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from ottla.client.network.time_limits import Countdown, Progress
from ottla.client.network.wait_notice import WaitNotice
from ottla.errors import KafkaError

STALL_SECONDS: Final = 8.0
"""Docker kills a process ten seconds after asking it to stop, and the loss must be reported before that."""


class Closing:
    """One call of `close`. It collects what happens, and leaves the raising to its caller."""

    def __init__(self, progress: Progress, notice: WaitNotice, *, is_cancelled: bool) -> None:
        """`is_cancelled` says that a cancellation has ended the producer's block."""
        self.cancellation: asyncio.CancelledError | None = None
        """The first cancellation that has been put off."""
        self.failure: KafkaError | None = None
        """The error of the work."""
        self.has_timed_out = False
        """Whether the caller's own limit has ended the wait."""
        self._progress = progress
        self._notice = notice
        self._is_cancelled = is_cancelled

    @contextmanager
    def putting_off_cancellation(self) -> Iterator[None]:
        """Note a cancellation of the block, instead of raising it."""
        try:
            yield
        except asyncio.CancelledError as cancellation:
            self.cancellation = self.cancellation or cancellation
            self._is_cancelled = True

    async def wait_for(self, work: Callable[[], Coroutine[Any, Any, None]], limit_seconds: float | None) -> None:
        """Run `work` until it is done, has stalled after a cancellation, or has reached the limit."""
        loop = asyncio.get_running_loop()
        stalled, timed_out = loop.create_future(), loop.create_future()
        countdown: Countdown | None = None
        with ExitStack() as cleanup:
            if limit_seconds is not None:
                cleanup.callback(loop.call_later(limit_seconds, timed_out.set_result, None).cancel)
            task = loop.create_task(work())
            while not (task.done() or stalled.done() or timed_out.done()):
                if self._is_cancelled and countdown is None:
                    countdown = Countdown(STALL_SECONDS, lambda: self._progress.noted_at, lambda: stalled.set_result(0))
                    cleanup.callback(countdown.cancel)
                    cleanup.enter_context(self._notice)
                with self.putting_off_cancellation():
                    await asyncio.wait([task, stalled, timed_out], return_when=asyncio.FIRST_COMPLETED)
                if task.cancelled():  # by a program that cancels all tasks, as `asyncio.run` does at its end
                    task = loop.create_task(work())
        if not task.done():
            task.cancel()
            self.has_timed_out = timed_out.done()
            return
        try:
            task.result()
        except KafkaError as failure:
            self.failure = failure
