"""Tells the user what a stopping program is waiting for. After Ctrl-C, a silent wait looks like a hang."""

import asyncio
import math
import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from ottla.client.network.time_limits import Countdown
from ottla.client.runtime.logs import client_logger

NOTICE_SECONDS: Final = 3.0
"""A shorter wait passes without a notice."""

_log = client_logger(__name__)


def is_interruption(error: BaseException | None) -> bool:
    """Return whether `error` asks the program to stop. In `asyncio.run`, Ctrl-C arrives as a cancellation."""
    return isinstance(error, KeyboardInterrupt | SystemExit | asyncio.CancelledError)


class WaitNotice:
    """A block on the event loop that logs `describe()` if it lasts long. Blocks that overlap share one notice."""

    def __init__(self, describe: Callable[[], str]) -> None:
        self._describe = describe
        self._block_count = 0
        self._countdown: Countdown

    def __enter__(self) -> None:
        if not self._block_count:
            self._countdown = Countdown(NOTICE_SECONDS, lambda: -math.inf, lambda: _log.warning(self._describe()))
        self._block_count += 1

    def __exit__(self, *exception: object) -> None:
        self._block_count -= 1
        if not self._block_count:
            self._countdown.cancel()

    def after(self, error: BaseException | None) -> AbstractContextManager[None]:
        """Return this block if `error`, which the caller is handling, is an interruption, and else a silent one."""
        return self if is_interruption(error) else nullcontext()

    def in_cleanup(self, error: BaseException | None) -> AbstractContextManager[None]:
        """Like `after`, but never silent on a terminal, where the program may have caught Ctrl-C and then ended."""
        return self if os.isatty(2) else self.after(error)

    def in_close(self, error: BaseException | None) -> AbstractContextManager[None]:
        """Like `in_cleanup`, but silent if no exception has led to the close."""
        return nullcontext() if error is None else self.in_cleanup(error)

    def until_done(self, task: asyncio.Task[None]) -> None:
        """Begin a block that ends with `task`."""
        self.__enter__()
        task.add_done_callback(self.__exit__)
