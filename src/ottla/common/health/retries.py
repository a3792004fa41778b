"""Repeats failed work that no client would retry. It shows in the broker's health until it succeeds."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from ottla.common.clock import Clock, Timer, Timers
from ottla.common.health.health import Health, Problem, ProblemKind, Subject
from ottla.errors import KafkaError, KafkaStorageError

RETRY_SECONDS: Final = 1.0

type _Key = tuple[ProblemKind, Subject]


class Retries:
    """At most one waiting retry for each kind of problem and subject. All methods run on the event loop."""

    __slots__ = ("_armed", "_clock", "_timers", "_waiting", "health")

    def __init__(self, health: Health, clock: Clock, timers: Timers | None = None) -> None:
        """Without `timers`, retries wait for `start`."""
        self.health = health
        self._clock = clock
        self._timers = timers
        self._waiting: dict[_Key, Callable[[], object]] = {}
        self._armed: dict[_Key, Timer] = {}

    def start(self, timers: Timers) -> None:
        """Begin retrying, including what failed during startup."""
        self._timers = timers
        for key in self._waiting:
            self._arm(key, RETRY_SECONDS)

    def stop(self) -> None:
        self._timers = None
        while self._armed:
            self._armed.popitem()[1].cancel()

    def report(
        self, problem: Problem, log: logging.Logger, retry: Callable[[], object], seconds: float = RETRY_SECONDS
    ) -> None:
        """Report a problem, and call `retry` after `seconds` unless it was resolved or forgotten by then.

        `retry` must lead to `Health.resolve` or another report. If it raises a storage error, it is called again.
        It replaces a waiting retry but keeps its time, so that frequent failures cannot postpone it.
        """
        self.health.report(problem, log)
        self._schedule((problem.kind, problem.subject), retry, seconds)

    def is_waiting(self, kind: ProblemKind, subject: Subject) -> bool:
        return (kind, subject) in self._waiting

    def cancel(self, kind: ProblemKind, subject: Subject) -> None:
        """Drop a waiting retry. Its problem stays."""
        self._waiting.pop((kind, subject), None)
        if (timer := self._armed.pop((kind, subject), None)) is not None:
            timer.cancel()

    def _schedule(self, key: _Key, retry: Callable[[], object], seconds: float) -> None:
        self._waiting[key] = retry
        self._arm(key, seconds)

    def _arm(self, key: _Key, seconds: float) -> None:
        if self._timers is not None and key not in self._armed:
            self._armed[key] = self._timers.call_at(self._clock.monotonic() + seconds, partial(self._run, key, seconds))

    def _run(self, key: _Key, seconds: float) -> None:
        del self._armed[key]
        retry = self._waiting.pop(key)
        if self.health.is_reported(*key):
            try:
                retry()
            except OSError, KafkaStorageError:
                self._schedule(key, retry, seconds)


class TaskRetries:
    """`Retries` for the tasks of one owner, such as a shard, which end with it.

    A task is identified by a description that completes "cannot ..." and is unique in the broker.
    """

    def __init__(self, kind: ProblemKind, health: Health, timers: Timers, clock: Clock, log: logging.Logger) -> None:
        self._kind = kind
        self._health = health
        self._retries = Retries(health, clock, timers)
        self._log = log
        self._failing: set[str] = set()

    def run(self, task: str, attempt: Callable[[], None]) -> None:
        """Call `attempt` now, and again until it succeeds. It must decide on the state it then finds."""
        self.cancel(task)
        try:
            attempt()
        except (KafkaError, OSError, ImportError) as error:  # an import needs a file descriptor
            self.schedule(task, error, partial(self.run, task, attempt))
        else:
            self.resolve(task)

    def schedule(self, task: str, error: Exception, again: Callable[[], None]) -> None:
        """Report a failed attempt and call `again` later."""
        self._failing.add(task)
        self._retries.report(self._problem(task, error.__cause__ or error), self._log, again)

    def cancel(self, task: str) -> None:
        """Drop a waiting attempt, because another one begins."""
        self._retries.cancel(self._kind, task)

    def report(self, task: str, reason: str) -> None:
        """Report a task that its caller retries."""
        self._failing.add(task)
        self._health.report(self._problem(task, reason), self._log)

    def resolve(self, task: str) -> None:
        """Note a success, unless a concurrent attempt has failed."""
        if task in self._failing and not self._retries.is_waiting(self._kind, task):
            self._failing.remove(task)
            self._health.resolve(self._kind, task)

    def close(self) -> None:
        """Abandon all tasks."""
        while self._failing:
            task = self._failing.pop()
            self.cancel(task)
            self._health.forget(task)

    def _problem(self, task: str, reason: object) -> Problem:
        return Problem(self._kind, task, f"cannot {task}, retrying: {reason}")
