"""Tracks requests that fail in time, and that somebody else then repeats, such as a consumer's reads of old records.

Each has its own timeout, so none is ever overdue, although the work as a whole stands still.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from ottla.common.health.waits import OutsideWait

RETRY_SECONDS: Final = 5.0
"""A failed request that is still needed is repeated within this time."""


class RepeatedWait:
    """One wait that lasts while requests are running or being repeated. Each response counts as progress."""

    def __init__(self, begin_wait: Callable[[], OutsideWait]) -> None:
        self._begin_wait = begin_wait
        self._wait: OutsideWait | None = None
        self._running = 0
        self._ending: asyncio.TimerHandle | None = None

    def begin_request(self) -> None:
        self._running += 1
        self._wait = self._wait or self._begin_wait()
        if self._ending is not None:
            self._ending.cancel()

    def end_request(self, *, has_response: bool) -> None:
        assert self._running > 0 and self._wait is not None
        self._running -= 1
        if has_response:
            self._wait.note_progress()
        if self._running:
            return
        if has_response:
            self._end()
        else:
            self._ending = asyncio.get_running_loop().call_later(RETRY_SECONDS, self._end)

    def _end(self) -> None:
        assert self._wait is not None
        self._wait.end()
        self._wait = None
