"""Ties a client to the event loop that uses it first."""

import asyncio
from typing import Final

_get_running_loop: Final = asyncio.get_running_loop
"""Bound early, because compiled code would look it up for each record."""


class LoopGuard:
    """Remembers one event loop."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The loop, or None before the first use and after a reset."""
        return self._loop

    def running_loop(self) -> asyncio.AbstractEventLoop:
        """Return the loop, which before the first use is the running one."""
        return asyncio.get_running_loop() if self._loop is None else self._loop

    def now(self) -> float:
        """Return the loop time."""
        return self.running_loop().time()

    def reset(self) -> None:
        """Let the next loop take over."""
        self._loop = None

    def check(self) -> None:
        """Raise `RuntimeError` on any event loop but the first, where a call would wait forever."""
        loop = _get_running_loop()
        if self._loop is None:
            self._loop = loop
        elif loop is not self._loop:
            raise RuntimeError(
                "this client belongs to another event loop; create one per loop and process, "
                "or share an ottla.client.sync client between threads"
            )
