"""Tracks what the broker waits for outside its event loop, because an operation that hangs raises no error.

Age is counted in ticks of the loop and not read from a clock. So a wait costs a request no system call, and time in
which the whole process was paused is not held against a disk. `docs/design/waits.md` lists every wait.
"""

import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Final, final

TICK_SECONDS: Final = 1
AWAITED_SECONDS: Final = 30
"""The limit if clients wait: their default `request.timeout.ms`."""
BACKGROUND_SECONDS: Final = 300
"""The limit for one step of background work, in which a single system call may write or delete gigabytes."""


@final
class AwaitedWork:
    """Marks work for `Offload.submit` that clients wait for. `what` is as in `Waits.begin`."""

    __slots__ = ("_work", "what")

    def __init__(self, what: str, work: Callable[[], object]) -> None:
        self.what = what
        self._work = work

    def __call__(self) -> None:
        self._work()


@final
class OutsideWait:
    """One outstanding operation, until `end` or the end of its `with` block."""

    __slots__ = (
        "_cpu_seconds",
        "_outstanding",
        "cpu_clock",
        "is_awaited",
        "limit_seconds",
        "on_overdue",
        "seconds",
        "what",
    )

    def __init__(
        self,
        outstanding: dict[OutsideWait, None],
        what: str,
        is_awaited: bool,
        limit_seconds: int,
        on_overdue: Callable[[], None] | None,
    ) -> None:
        self._outstanding = outstanding
        self.what = what
        self.is_awaited = is_awaited
        self.limit_seconds = limit_seconds
        self.on_overdue = on_overdue
        self.seconds = 0
        self.cpu_clock: Callable[[], float] | None = None
        self._cpu_seconds = 0.0

    def tick(self) -> None:
        self.seconds += TICK_SECONDS
        if self.cpu_clock is not None:
            with suppress(OSError):  # the thread has just ended
                cpu_seconds = self.cpu_clock()
                if cpu_seconds != self._cpu_seconds:
                    self._cpu_seconds, self.seconds = cpu_seconds, 0

    def note_progress(self) -> None:
        """Restart the limit, so that a long operation is overdue only if it stands still."""
        self.seconds = 0

    def end(self) -> None:
        self._outstanding.pop(self, None)

    def __enter__(self) -> OutsideWait:
        return self

    def __exit__(self, *exception: object) -> None:
        self.end()


@final
class Waits:
    """A broker's outstanding operations. Any thread may begin and end one; `Health` reports the overdue ones."""

    __slots__ = ("_outstanding",)

    def __init__(self) -> None:
        self._outstanding: dict[OutsideWait, None] = {}  # a dict as an ordered set

    def begin(
        self, what: str, is_awaited: bool = False, limit_seconds: int = 0, on_overdue: Callable[[], None] | None = None
    ) -> OutsideWait:
        """Track an operation. `what` names its kind and completes "... has not finished", as in "an fsync in /data".

        If clients wait for it (`is_awaited`), being overdue is an outage, and the default limit is shorter.
        `on_overdue` runs once, on the loop, and may abort the operation.
        """
        default_seconds = AWAITED_SECONDS if is_awaited else BACKGROUND_SECONDS
        wait = OutsideWait(self._outstanding, what, is_awaited, limit_seconds or default_seconds, on_overdue)
        self._outstanding[wait] = None
        return wait

    def begin_on_thread(self, what: str, is_awaited: bool = False) -> OutsideWait:
        """Track the calling thread's work. On Linux it makes progress whenever it uses CPU time, however little."""
        wait = self.begin(what, is_awaited)
        if sys.platform == "linux":
            wait.cpu_clock = partial(time.clock_gettime, time.pthread_getcpuclockid(get_ident()))
        return wait

    def tick(self) -> None:
        """Age all operations by `TICK_SECONDS`."""
        for wait in self._outstanding.copy():
            wait.tick()

    def overdue(self) -> list[OutsideWait]:
        """Return the operations that are past their limit, oldest first."""
        return [wait for wait in self._outstanding.copy() if wait.seconds > wait.limit_seconds]
