"""A time limit that counts only the time in which the event loop runs.

If the application blocks the loop or the process is frozen, a plain timer fires at once afterwards. It would then blame
the broker for a call that had no chance to proceed. So the limit is split into steps, and a late step counts only once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

STEPS: Final = 5


class Countdown:
    """Calls `expire` after `seconds`, unless its `with` block has ended."""

    def __init__(self, seconds: float, expire: Callable[[], object]) -> None:
        self._step_seconds = seconds / STEPS
        self._expire = expire

    def __enter__(self) -> None:
        self._step(STEPS)

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()

    def _step(self, left: int) -> None:
        if left:
            self._timer = asyncio.get_running_loop().call_later(self._step_seconds, self._step, left - 1)
        else:
            self._expire()
