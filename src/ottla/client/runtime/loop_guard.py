"""Ties a client to the event loop that uses it first."""

import asyncio
import sys
from typing import Any, Final

_generator_hooks: Final[Any] = sys.get_asyncgen_hooks


class LoopGuard:
    """Remembers one event loop."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._hook: object = None

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The loop, or None before the first use and after a reset."""
        return self._loop

    def running_loop(self) -> asyncio.AbstractEventLoop:
        """Return the loop to code that runs on it. Asking asyncio would cost a system call on Python 3.11."""
        return asyncio.get_running_loop() if self._loop is None else self._loop

    def now(self) -> float:
        """Return the loop time."""
        return self.running_loop().time()

    def reset(self) -> None:
        """Let the next loop take over."""
        self._loop = self._hook = None

    def check(self) -> None:
        """Raise `RuntimeError` on any event loop but the first, where a call would wait forever."""
        # This runs for every record, and `get_running_loop` makes a system call on Python 3.11. A loop's generator
        # hook (PEP 525) identifies it too: it is installed only on the loop's thread and only while the loop runs.
        hook = _generator_hooks()[0]
        if hook is self._hook and hook is not None:
            return
        loop = asyncio.get_running_loop()
        if self._loop is None:
            self._loop = loop
        elif loop is not self._loop:
            raise RuntimeError(
                "this client belongs to another event loop; create one per loop and process, "
                "or share an ottla.client.sync client between threads"
            )
        if getattr(hook, "__self__", None) is loop:
            self._hook = hook
