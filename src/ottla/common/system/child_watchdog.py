"""Ends a child interpreter that hangs. Such a child raises no error, so its parent would wait for it forever."""

import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from ottla import launcher

CHECK_SECONDS = 5.0  # not `Final`: tests lower it
SILENT_CHECKS: Final = 9
"""A child is hung after this many checks without a sign of life. They are counted instead of seconds, so that a pause
of the whole machine ends no child."""


def cpu_seconds(process_id: int) -> float | None:
    """Return the CPU time that a process has used, or None if it is unknown, as on systems other than Linux."""
    if sys.platform == "linux":
        with suppress(OSError):
            return time.clock_gettime(~process_id << 3 | 2)  # the id from `clock_getcpuclockid`, which Python lacks
    return None


class Watchdog:
    """Kills a child that stays silent while its parent waits for it. The first wait begins with the child's start."""

    def __init__(self, kill: Callable[[], None], progress: Callable[[], object] = lambda: None) -> None:
        """Each change in the result of `progress` counts as a sign of life."""
        self._kill = kill
        self._progress = progress
        self._last_progress: object = None
        self._silent_checks = 0
        self._is_awaited = True
        self.has_killed = False

    def reset(self, *, is_awaited: bool = True) -> None:
        """Note a sign of life, or a new request."""
        self._silent_checks = 0
        self._is_awaited = is_awaited

    def check(self) -> None:
        """Call this every `CHECK_SECONDS`."""
        progress = self._progress()
        if progress != self._last_progress:
            self._last_progress = progress
            self._silent_checks = 0
        if self._is_awaited:
            self._silent_checks += 1
        if self._silent_checks > SILENT_CHECKS:
            self.has_killed = True
            self._kill()

    @contextmanager
    def on_thread(self) -> Iterator[None]:
        """Check within the context, for a parent that blocks on its child."""
        ended = threading.Event()
        self.has_killed = False
        self.reset()

        def watch() -> None:
            while not ended.wait(CHECK_SECONDS):
                self.check()

        thread = threading.Thread(target=watch, name="ottla-watchdog", daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()

    def describe_exit(self, status: int) -> str:
        """Return why the child has ended, as the rest of a sentence about it."""
        if self.has_killed:
            return f"did not respond for {SILENT_CHECKS * CHECK_SECONDS:g} s, and was killed"
        return launcher.describe_exit(status)
