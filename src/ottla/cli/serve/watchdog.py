"""Watches what the event loop cannot: itself, and a shutdown that waits for something that hangs.

Appends and renames run on the loop, so a hung disk can block it. Probes then time out, and only a thread can log why.
"""

import asyncio
import logging
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Thread, get_ident
from typing import Final

from ottla.cli.common.queued_output import WRITING
from ottla.common.health.health import Health
from ottla.common.health.waits import TICK_SECONDS, Waits

SHUTDOWN_SECONDS: Final = 30
"""From this age on, a shutdown is abandoned if an operation is overdue. One that makes progress may take any time."""
PROGRESS_CPU_SECONDS: Final = 0.1
"""Where only the whole process's CPU time is known, the amount that shows progress. The watchdog uses far less."""


_log = logging.getLogger("ottla")


class LoopWatchdog:
    """A thread that runs until the event loop is closed. Create it on that loop."""

    def __init__(
        self,
        waits: Waits,
        is_stopping: Callable[[], bool],
        give_up: Callable[[str], object],
        on_blocked: Callable[[str], object] = lambda _: None,
    ) -> None:
        """`waits` are the broker's. `give_up` must end the process. It and `on_blocked` get the reason."""
        self._waits = waits
        self._is_stopping = is_stopping
        self._give_up = give_up
        self._on_blocked = on_blocked
        self._loop = asyncio.get_running_loop()
        self._loop_thread = get_ident()
        self._health = Health()  # the broker's is for its loop only
        self._loop_wait = self._health.waits.begin_on_thread("a system call of the event loop", is_awaited=True)
        if self._loop_wait.cpu_clock is None:  # closing thousands of logs is one long step, and must count as progress
            self._loop_wait.cpu_clock = lambda: time.process_time() // PROGRESS_CPU_SECONDS
        self._stopping_seconds = 0
        self._note_progress()
        Thread(target=self._run, name="ottla-watchdog", daemon=True).start()

    def _note_progress(self) -> None:
        self._loop_wait.note_progress()
        self._loop_wait.on_overdue = self._report_block
        self._loop.call_later(TICK_SECONDS, self._note_progress)

    def _report_block(self) -> None:
        frame = sys._current_frames()[self._loop_thread]
        where = f"{frame.f_code.co_filename}:{frame.f_lineno}"
        _log.error("no request or probe is served until that call returns; check the disks", extra={"in": where})
        self._on_blocked("a system call blocks the event loop; check the disks")

    def _run(self) -> None:
        while not self._loop.is_closed():
            self._health.waits.tick()
            self._health.check_waits()
            if self._is_stopping():
                self._stopping_seconds += TICK_SECONDS
            if self._stopping_seconds > SHUTDOWN_SECONDS:
                for wait in (*self._waits.overdue(), *self._health.waits.overdue()):
                    if wait.what != WRITING:
                        self._give_up(f"the shutdown is incomplete, because {wait.what} does not finish")
            time.sleep(TICK_SECONDS)


class WatchedExecutor(ThreadPoolExecutor):
    """The executor behind `asyncio.to_thread`, whose work is tracked as that of `Offload.submit` is."""

    def __init__(self, waits: Waits) -> None:
        super().__init__(thread_name_prefix="asyncio")
        self._waits = waits

    def submit[**P, T](self, work: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Future[T]:
        def run() -> T:
            with self._waits.begin_on_thread("background work on a thread"):
                return work(*arguments, **named)

        return super().submit(run)
