"""Tracks work on threads, so that shutdown closes files only after it has finished."""

import errno
from collections.abc import Callable
from functools import partial

from ottla.server.storage_interface import Offload


class BackgroundTasks:
    """Counts running tasks without ordering them. All methods are called on the event loop."""

    __slots__ = ("_offload", "_when_idle", "is_stopping", "running")

    def __init__(self, offload: Offload) -> None:
        self._offload = offload
        self._when_idle: list[Callable[[], None]] = []
        self.running = 0
        self.is_stopping = False
        """Set at shutdown. Long tasks stop at their next step."""

    def submit(self, work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """Run `work` on a thread, then `done` on the loop with its exception or None. `done` may submit more."""
        self.begin()
        self._offload.submit(work, partial(self._finish, done))

    def begin(self) -> None:
        """Count a task that the caller runs itself, until `end`."""
        self.running += 1

    def end(self) -> None:
        self.running -= 1
        if not self.running:
            waiting, self._when_idle = self._when_idle, []
            for callback in waiting:
                callback()

    def when_idle(self, callback: Callable[[], None]) -> None:
        """Call `callback` once no task is running, which may be immediately."""
        if self.running:
            self._when_idle.append(callback)
        else:
            callback()

    def _finish(self, done: Callable[[BaseException | None], None], error: BaseException | None) -> None:
        if isinstance(error, MemoryError):  # its text is empty, and like other shortages it is worth a retry
            error = OSError(errno.ENOMEM, "out of memory (MemoryError)")
        try:
            done(error)
        finally:
            self.end()
