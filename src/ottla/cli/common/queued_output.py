"""Standard output and error of a server, which must go on although nobody reads them.

A write blocks once a pipe is full, a terminal is paused or the log file's disk hangs. So a thread does the writing.
The caller waits for it, which keeps lines in order with everything else and safe from a kill, but only for a small
share of its time. Beyond that, lines queue up. When the queue is full the oldest are dropped and counted, because the
last lines before an exit matter most.
"""

import atexit
import io
import time
from collections import deque
from collections.abc import Callable
from threading import Condition, Thread
from typing import Final, TextIO

from ottla.common.health.waits import Waits

MAX_QUEUED_BYTES: Final = 1024 * 1024
BATCH_BYTES: Final = 16 * 1024
MAX_WAIT_SECONDS: Final = 0.5
WAIT_SHARE: Final = 0.05
"""The share of their time that callers wait for a slow reader."""
EXIT_SECONDS: Final = 2.0
"""How long an exit waits for the whole queue, and then again for its last lines."""
RETRY_SECONDS: Final = 0.05
WRITING: Final = "a write to the log's output"
HANG_SECONDS: Final = 30


class QueuedOutput(io.TextIOBase):
    """A replacement for `sys.stdout` or `sys.stderr`, for the rest of the process. Any thread may write."""

    def __init__(self, stream: TextIO, describe_drop: Callable[[int], str]) -> None:
        """`describe_drop` returns the line that stands for a number of dropped ones."""
        stream.flush()
        self.waits = Waits()
        self._stream = stream
        self._file = getattr(stream.buffer, "raw", stream.buffer)  # a blocked write would hold the buffer's lock
        self._describe_drop = describe_drop
        self._changed = Condition()
        self._queue: deque[bytes] = deque()
        self._queued_bytes = self._dropped_lines = 0
        self._is_idle = True
        self._allowed_seconds = MAX_WAIT_SECONDS
        """How long callers could still wait at `_allowed_at`. Waiting uses it up, and it regrows at `WAIT_SHARE`."""
        self._allowed_at = time.monotonic()
        Thread(target=self._run, name="ottla-output", daemon=True).start()
        atexit.register(self.drain)

    def fileno(self) -> int:
        return self._stream.fileno()

    def write(self, text: str) -> int:
        with self._changed:
            data = self._encode(text)
            self._queue.append(data)
            self._queued_bytes += len(data)
            self._drop_beyond(MAX_QUEUED_BYTES)
            was_idle, self._is_idle = self._is_idle, False
            self._changed.notify_all()
            if was_idle:
                self._wait_within_allowance()
        return len(text)

    def _wait_within_allowance(self) -> None:
        began_at = time.monotonic()
        earned_seconds = WAIT_SHARE * (began_at - self._allowed_at)
        allowed_seconds = min(MAX_WAIT_SECONDS, self._allowed_seconds + earned_seconds)
        self._wait_until_idle(allowed_seconds)
        waited_seconds = time.monotonic() - began_at
        self._allowed_seconds = allowed_seconds - waited_seconds
        self._allowed_at = began_at

    def drain(self) -> None:
        """Wait a short while for the queue to be written. Call it before an exit."""
        with self._changed:
            if not self._wait_until_idle(EXIT_SECONDS):
                self._drop_beyond(BATCH_BYTES)
                self._wait_until_idle(EXIT_SECONDS)

    def _wait_until_idle(self, seconds: float) -> bool:
        return self._changed.wait_for(lambda: self._is_idle, seconds)

    def _encode(self, text: str) -> bytes:
        return text.encode(self._stream.encoding, "backslashreplace")

    def _take_oldest(self) -> bytes:
        self._queued_bytes -= len(self._queue[0])
        return self._queue.popleft()

    def _drop_beyond(self, size_bytes: int) -> None:
        while self._queued_bytes > size_bytes and len(self._queue) > 1:
            self._dropped_lines += self._take_oldest().count(b"\n")

    def _run(self) -> None:
        while True:
            with self._changed:
                self._is_idle = not self._queue
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._queue)
                unreported_lines, self._dropped_lines = self._dropped_lines, 0
                batch = bytearray()
                while self._queue and len(batch) < BATCH_BYTES:
                    batch += self._take_oldest()
            with self.waits.begin(WRITING, limit_seconds=HANG_SECONDS):
                if unreported_lines:
                    notice = self._encode(self._describe_drop(unreported_lines))
                    unwritten = self._write(notice)
                    if not unwritten:
                        unreported_lines = 0
                lost_lines = self._write(batch).count(b"\n")
            with self._changed:
                self._dropped_lines += lost_lines + unreported_lines

    def _write(self, data: bytes | bytearray) -> bytes | bytearray:
        """Return what an error has left unwritten, as on a full disk or a closed pipe."""
        while data:
            try:
                written = self._file.write(data)
            except OSError, ValueError:
                break
            if written is None:  # another process has made the descriptor non-blocking
                time.sleep(RETRY_SECONDS)
            data = data[written or 0 :]
        return data
