"""`asyncio.timeout` and `timeout_at`, which also work in the cleanup of a cancelled task.

Before Python 3.11.3, a timeout that expires in such a task raises `CancelledError` instead of `TimeoutError`. After
Ctrl-C in an outage, a client would then skip the rest of its `close`, and its report of what was lost. Debian 12 has
Python 3.11.2.
"""

import asyncio
import sys
from types import TracebackType
from typing import Final, Self


class _BackportedTimeout(asyncio.Timeout):  # type: ignore[misc]  # final only for type checkers
    """Disregards the cancellations that were requested before its block began."""

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self._earlier_cancellations = _count_cancellations()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await super().__aexit__(kind, error, traceback)  # takes back its own cancellation
        if kind is asyncio.CancelledError and self.expired() and _count_cancellations() <= self._earlier_cancellations:
            raise TimeoutError from error


def _count_cancellations() -> int:
    task = asyncio.current_task()
    assert task is not None
    return task.cancelling()


_Timeout: Final = _BackportedTimeout if sys.version_info < (3, 11, 3) else asyncio.Timeout


def timeout_at(deadline: float | None) -> asyncio.Timeout:
    """Limit a block to a time of the event loop's clock. None is no limit."""
    return _Timeout(deadline)


def timeout_after(seconds: float | None) -> asyncio.Timeout:
    """Limit a block to `seconds` from now. None is no limit."""
    return _Timeout(None if seconds is None else asyncio.get_running_loop().time() + seconds)
