"""Repeats failed storage operations, which show in the broker's health until they succeed."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from ottla.clock import Clock, Timers
from ottla.errors import KafkaStorageError
from ottla.health import Health, Problem, Subject

RETRY_SECONDS: Final = 1.0


class Retries:
    """At most one pending retry for each kind of problem and subject. All methods run on the event loop."""

    __slots__ = ("_clock", "_pending", "_timers", "health")

    def __init__(self, health: Health, clock: Clock) -> None:
        self.health = health
        self._clock = clock
        self._timers: Timers | None = None
        self._pending: dict[tuple[str, Subject], Callable[[], object]] = {}

    def start(self, timers: Timers) -> None:
        """Begin retrying, including what failed during startup."""
        self._timers = timers
        for kind, subject in self._pending:
            self._arm(kind, subject, RETRY_SECONDS)

    def stop(self) -> None:
        self._timers = None

    def report(
        self, problem: Problem, log: logging.Logger, retry: Callable[[], object], seconds: float = RETRY_SECONDS
    ) -> None:
        """Report a problem, and call `retry` after `seconds` unless it was resolved or forgotten by then.

        `retry` must lead to `Health.resolve` or another report. If it raises a storage error, it is called again.
        """
        self.health.report(problem, log)
        self._schedule(problem.kind, problem.subject, retry, seconds)

    def _schedule(self, kind: str, subject: Subject, retry: Callable[[], object], seconds: float) -> None:
        if (kind, subject) not in self._pending:
            self._arm(kind, subject, seconds)
        self._pending[kind, subject] = retry

    def _arm(self, kind: str, subject: Subject, seconds: float) -> None:
        if self._timers is not None:
            self._timers.call_at(self._clock.monotonic() + seconds, partial(self._run, kind, subject, seconds))

    def _run(self, kind: str, subject: Subject, seconds: float) -> None:
        retry = self._pending.pop((kind, subject))
        if self._timers is not None and self.health.is_reported(kind, subject):
            try:
                retry()
            except (OSError, KafkaStorageError):
                self._schedule(kind, subject, retry, seconds)
