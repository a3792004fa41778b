"""Graceful shutdown on SIGTERM, SIGINT and SIGHUP or, on Windows, Ctrl-C and Ctrl-Break.

Supervisors often deliver a signal twice: `timeout` sends it to the process and to its group, and systemd can follow
SIGTERM with SIGHUP. Repeats are therefore ignored, as in Kafka. Only a later Ctrl-C forces an immediate exit.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, Self

SIGNAL_EXIT_BASE: Final = 128
"""Shells report a process that a signal ended as this plus the signal number."""

INTERRUPTED: Final = SIGNAL_EXIT_BASE + signal.SIGINT

DUPLICATE_SECONDS: Final = 1.0
"""A SIGINT this soon after the first signal is a duplicate, not a second Ctrl-C."""


class StopSignals:
    """Context manager that calls `on_stop` once, from the handler of the first stop signal.

    Attributes:
        exit_code: 128 plus the number of that signal, or None before it arrives.
    """

    def __init__(self, on_stop: Callable[[], object]) -> None:
        self.exit_code: int | None = None
        self._on_stop = on_stop
        self._stopped_at = 0.0
        self._previous: dict[int, Any] = {}
        self._deadline: threading.Timer | None = None

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            numbers = [signal.SIGTERM, signal.SIGINT]
            if sys.platform == "win32":
                numbers.append(signal.SIGBREAK)
            elif signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # respect nohup
                numbers.append(signal.SIGHUP)
            self._previous = {number: signal.signal(number, self._handle) for number in numbers}
        return self

    def __exit__(self, *exception: object) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        # After a stop the process is about to exit, and a late duplicate must not change its exit code.
        for number, handler in self._previous.items():
            signal.signal(number, handler if self.exit_code is None else signal.SIG_IGN)

    def exit_after(self, seconds: int) -> None:
        """Force the exit if the context is still active after `seconds`. Replaces an earlier deadline."""
        if sys.platform == "win32":
            if self._deadline is not None:
                self._deadline.cancel()
            self._deadline = threading.Timer(seconds, self._force_exit)
            self._deadline.start()
        else:
            self._previous.setdefault(signal.SIGALRM, signal.signal(signal.SIGALRM, self._force_exit))
            signal.alarm(seconds)

    def _force_exit(self, *_: object) -> None:
        os._exit(self.exit_code or INTERRUPTED)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self.exit_code is None:
            self._stopped_at = time.monotonic()
            self.exit_code = SIGNAL_EXIT_BASE + number
            self._on_stop()
        elif number == signal.SIGINT and time.monotonic() - self._stopped_at >= DUPLICATE_SECONDS:
            os._exit(INTERRUPTED)
