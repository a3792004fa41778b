"""Runs periodic tasks and delayed deletions from a single timer."""

from collections.abc import Callable
from typing import Final

from ottla.common.clock import Clock, Timer, Timers
from ottla.common.config.broker_config import BrokerConfig

MIN_INTERVAL_MS: Final = 10
"""The minimum interval of any task."""


class PeriodicTask:
    """A repeating task, suspended while `interval_ms` is None."""

    __slots__ = ("due", "interval_ms", "run")

    def __init__(self, run: Callable[[], None], interval_ms: int | None) -> None:
        self.run = run
        self.interval_ms = interval_ms
        self.due: float | None = None

    def plan(self, now: float, within_ms: int | None = None) -> None:
        """Schedule the next run one interval from now, or after `within_ms` if that is sooner."""
        if self.interval_ms is None:
            self.due = None
            return
        wait_ms = self.interval_ms if within_ms is None else min(self.interval_ms, within_ms)
        self.due = now + max(wait_ms, MIN_INTERVAL_MS) / 1000


class Scheduler:
    """Runs tasks when they are due. All methods run on the event loop."""

    __slots__ = ("_clock", "_is_running", "_next_removal", "_remove", "_tasks", "_timer", "_timers")

    def __init__(
        self,
        timers: Timers,
        clock: Clock,
        *,
        remove: Callable[[], None],
        next_removal: Callable[[], float | None],
    ) -> None:
        """`next_removal` returns the monotonic time at which `remove` should run next."""
        self._timers = timers
        self._clock = clock
        self._remove = remove
        self._next_removal = next_removal
        self._tasks: dict[str, PeriodicTask] = {}
        self._timer: Timer | None = None
        self._is_running = False

    def add(self, name: str, run: Callable[[], None], interval_ms: int | None) -> None:
        self._tasks[name] = PeriodicTask(run, interval_ms)

    def start(self, settings: BrokerConfig) -> None:
        """Start scheduling. Every task first runs within `log.initial.task.delay.ms`."""
        self._is_running = True
        now = self._clock.monotonic()
        for task in self._tasks.values():
            task.plan(now, settings.integer("log.initial.task.delay.ms"))
        self._arm()

    def stop(self) -> None:
        self._is_running = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def change_interval(self, name: str, interval_ms: int | None) -> None:
        """Change a task's interval, or suspend it with None."""
        task = self._tasks[name]
        if task.interval_ms != interval_ms:
            task.interval_ms = interval_ms
            if self._is_running:
                task.plan(self._clock.monotonic())
                self._arm()

    def reschedule(self) -> None:
        """Recompute the deadline after files were queued for deletion."""
        if self._is_running:
            self._arm()

    def run_all(self) -> None:
        """Run every task that is not suspended, ahead of its schedule."""
        for task in self._tasks.values():
            if self._is_running and task.due is not None:
                task.run()

    def _arm(self) -> None:
        deadlines = [task.due for task in self._tasks.values() if task.due is not None]
        removal = self._next_removal()
        if removal is not None:
            deadlines.append(removal)
        deadline = min(deadlines, default=None)
        if self._timer is not None and self._timer.is_pending:
            if self._timer.deadline == deadline:
                return
            self._timer.cancel()
        self._timer = None if deadline is None else self._timers.call_at(deadline, self._run_due)

    def _run_due(self) -> None:
        try:
            self._run(self._clock.monotonic())
        finally:  # a task that raises, for example on running out of descriptors, must run again
            if self._is_running:
                self._arm()

    def _run(self, now: float) -> None:
        removal = self._next_removal()
        if removal is not None and removal <= now:
            self._remove()
        for task in self._tasks.values():
            if task.due is not None and task.due <= now:
                task.plan(now)
                task.run()
