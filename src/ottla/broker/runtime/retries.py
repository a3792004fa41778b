"""`Retries`: repeats background work that no client would retry, and shows it in health until it succeeds."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from ottla.clock import Clock, Timer, Timers
from ottla.errors import KafkaError
from ottla.health import Health, Problem

RETRY_SECONDS: Final = 1.0


class Retries:
    """Tasks are identified by a description that completes "cannot ...". A new attempt replaces a waiting one."""

    def __init__(self, kind: str, health: Health, timers: Timers, clock: Clock, log: logging.Logger) -> None:
        """`kind` is that of the reported problems."""
        self._kind = kind
        self._health = health
        self._timers = timers
        self._clock = clock
        self._log = log
        self._failing: set[str] = set()
        self._waiting: dict[str, Timer] = {}

    def run(self, task: str, attempt: Callable[[], None]) -> None:
        """Call `attempt` now, and again until it succeeds. It must decide on the state it then finds."""
        self.cancel(task)
        try:
            attempt()
        except (KafkaError, OSError, ImportError) as error:  # an import needs a file descriptor
            self.schedule(task, error, lambda: self.run(task, attempt))
        else:
            self.resolve(task)

    def schedule(self, task: str, error: Exception, again: Callable[[], None]) -> None:
        """Report a failed attempt and call `again` later."""
        self.cancel(task)
        self.report(task, str(error.__cause__ or error))
        self._waiting[task] = self._timers.call_at(self._clock.monotonic() + RETRY_SECONDS, again)

    def cancel(self, task: str) -> None:
        """Drop a waiting attempt, because another one begins."""
        if (timer := self._waiting.pop(task, None)) is not None:
            timer.cancel()

    def report(self, task: str, reason: str) -> None:
        """Report a task that its caller retries."""
        self._failing.add(task)
        self._health.report(Problem(self._kind, task, f"cannot {task}, retrying: {reason}"), self._log)

    def resolve(self, task: str) -> None:
        """Note a success, unless a concurrent attempt has failed."""
        if task in self._failing and task not in self._waiting:
            self._failing.remove(task)
            self._health.resolve(self._kind, task)

    def close(self) -> None:
        """Abandon all tasks."""
        while self._failing:
            task = self._failing.pop()
            self.cancel(task)
            self._health.forget(task)
