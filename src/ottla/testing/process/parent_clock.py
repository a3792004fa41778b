"""Lets the child process read the time of the test's process, which the test may have changed."""

import _socket
import threading
import time
from _thread import start_new_thread
from contextlib import closing, suppress
from types import BuiltinFunctionType
from typing import Final

from ottla.testing.process.channel import CallChannel

TIMEOUT_SECONDS: Final = 5


def serve_clock(channel: CallChannel) -> None:
    """Respond to `ParentClock` on a thread, until the child exits."""
    if isinstance(start_new_thread, BuiltinFunctionType):
        start_new_thread(_serve, (channel,))  # freezegun gives the real time to the threads of `threading`
    else:  # a greenlet would block all others
        channel.close()


def _serve(channel: CallChannel) -> None:
    with closing(channel), suppress(OSError):
        while True:
            channel.receive()
            now_ms = None
            with suppress(Exception):  # a mock may return or raise anything
                if not hasattr(time.time, "mock_calls"):  # a call would use up a value of its `side_effect`
                    now_ms = int(time.time() * 1000)
            channel.send(now_ms)


class ParentClock:
    """The child's end."""

    def __init__(self, end: _socket.socket) -> None:
        end.settimeout(TIMEOUT_SECONDS)
        self._channel = CallChannel(end)
        self._lock = threading.Lock()

    def wall_ms(self) -> int | None:
        """Return the test's time, or None if it is unknown."""
        with self._lock:
            try:
                self._channel.send(None)
                now_ms: int | None = self._channel.receive()
            except OSError:
                self._channel.close()  # a late response would be mistaken for the next one
                return None
            return now_ms
