"""A broker's current problems: the one source of `ottla ready`, `/readyz`, the health socket and the problem metrics.

An *outage* fails client requests now, and makes the broker not ready. Any other problem, such as a background task that
keeps failing, shows only in the log and the metrics. The code that reports a problem must also resolve it, without
waiting for a request: a load balancer sends none to a broker that is not ready.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple, TypeAlias

from ottla.model import TopicPartition

OUTAGES_ENTRY: Final = "ottla-outages"
"""The DescribeConfigs entry with a broker's outages. It is no setting, and is returned only if requested by name."""
MAX_LISTED: Final = 5

Subject: TypeAlias = TopicPartition | str
"""What a problem affects. A partition with an outage counts as offline."""


class Problem(NamedTuple):
    """`kind` is a metric label from a small fixed set, such as `retention`. `message` gives cause and remedy."""

    kind: str
    subject: Subject
    message: str
    is_outage: bool = False


class Health:
    """Problems that were reported, and checks that derive more from current state. Used on the event loop."""

    def __init__(self) -> None:
        self._reported: dict[Subject, dict[str, tuple[Problem, logging.Logger]]] = {}
        self._checks: list[Callable[[], Iterable[Problem]]] = []

    def report(self, problem: Problem, log: logging.Logger) -> None:
        """Record a problem until `resolve`. Only the first report of its kind and subject is written to `log`."""
        by_kind = self._reported.setdefault(problem.subject, {})
        if problem.kind not in by_kind:
            log.log(logging.ERROR if problem.is_outage else logging.WARNING, "%s", problem.message)
        by_kind[problem.kind] = (problem, log)

    def resolve(self, kind: str, subject: Subject) -> None:
        """Record that a problem has ended. Does nothing if none was reported."""
        by_kind = self._reported.get(subject)
        if by_kind is not None and kind in by_kind:
            problem, log = by_kind.pop(kind)
            log.info("resolved: %s", problem.message)
            if not by_kind:
                del self._reported[subject]

    def is_reported(self, kind: str, subject: Subject) -> bool:
        return kind in self._reported.get(subject, ())

    def forget(self, subject: Subject) -> None:
        """Drop the problems of something that was deleted."""
        self._reported.pop(subject, None)

    def add_check(self, check: Callable[[], Iterable[Problem]]) -> None:
        """Call `check` for every probe and scrape. It must not block, and its problems are not logged."""
        self._checks.append(check)

    def problems(self) -> list[Problem]:
        checked = [problem for check in self._checks for problem in check()]
        return checked + [problem for by_kind in self._reported.values() for problem, _ in by_kind.values()]

    def outages(self) -> list[str]:
        """Return the first few reasons why the broker is not ready; none if it is ready."""
        messages = [problem.message for problem in self.problems() if problem.is_outage]
        more = len(messages) - MAX_LISTED
        return [*messages[:MAX_LISTED], f"{more} more in the broker's log"] if more > 0 else messages

    def offline_partitions(self) -> set[TopicPartition]:
        """Return the partitions that cannot be read or cannot be written."""
        subjects = (problem.subject for problem in self.problems() if problem.is_outage)
        return {subject for subject in subjects if isinstance(subject, TopicPartition)}
