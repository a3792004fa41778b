"""The brokers' problems, which every page shows above its own content."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.common.clock import Clock
from ottla.common.health.report import ReportedProblem
from ottla.server.console.remedies import OFFLINE, UNANSWERED, Advice, advice_for
from ottla.toolkit.manage.health import ClusterHealth, read_health

MAX_SECONDS: Final = 2.0
"""How long a page waits for a broker's report."""
POLLING_PAUSE_SECONDS: Final = 1.5
"""A live tail polls twice a second, which is more often than the reports are needed."""
SILENCE_PAUSE_SECONDS: Final = 5.0
"""Without this pause, every page would wait `MAX_SECONDS` for a broker that does not answer."""
NO_REPORTS_PAUSE_SECONDS: Final = 60.0
"""Apache Kafka has nothing to say, and logs a denial each time that a visitor without the permission asks."""


class HealthWatch:
    """One session's view of the reports. Pages that are loaded at the same time share one reading."""

    def __init__(self, admin: Admin, clock: Clock) -> None:
        self._admin = admin
        self._clock = clock
        self._lock = asyncio.Lock()
        self._latest: ClusterHealth | None = None
        self._read_at = 0.0

    async def read(self, *, is_refresh: bool) -> ClusterHealth:
        """Return what the brokers say now, or what they said a moment ago if it is too early to ask again."""
        before_waiting = self._latest
        async with self._lock:
            if self._latest is not None:
                is_recent = self._clock.monotonic() - self._read_at < _pause_after(self._latest, is_refresh)
                if is_recent or self._latest is not before_waiting:
                    return self._latest
            self._latest = await read_health(self._admin.cluster, MAX_SECONDS)
            self._read_at = self._clock.monotonic()
            return self._latest


def _pause_after(health: ClusterHealth, is_refresh: bool) -> float:
    if health.unanswered:
        return SILENCE_PAUSE_SECONDS
    if health.without_report and not health.reports:
        return NO_REPORTS_PAUSE_SECONDS
    return POLLING_PAUSE_SECONDS if is_refresh else 0


class Case(NamedTuple):
    """One problem of one broker."""

    node_id: int
    problem: ReportedProblem


class Finding(NamedTuple):
    """All problems of one kind, which have the same remedy."""

    advice: Advice
    is_outage: bool
    since_ms: int | None = None
    """When the oldest of the problems began. Nobody reports when a broker stopped answering."""
    cases: Sequence[Case] = ()
    """The problems of which the visitor may see the message, the topic or the group."""
    withheld: int = 0
    omitted: int = 0
    notes: Sequence[str] = ()
    """What the console has to say about a broker that cannot speak for itself."""


def findings_in(health: ClusterHealth, *, with_losses: bool = False) -> list[Finding]:
    """Return what is wrong: outages first, and then the oldest, since it is the likely cause of the others.

    A loss stays for a day whatever the operator does, so only the overview asks for losses.
    """
    by_kind: defaultdict[str, list[Case]] = defaultdict(list)
    omitted: Counter[str] = Counter()
    for report in health.reports:
        omitted.update(report.omitted)
        for problem in (*report.problems, *report.losses) if with_losses else report.problems:
            by_kind[problem.kind].append(Case(report.node_id, problem))

    findings = []
    for kind, cases in by_kind.items():
        readable = [case for case in cases if case.problem.message or case.problem.topic or case.problem.group]
        finding = Finding(
            advice_for(kind),
            is_outage=any(case.problem.is_outage for case in cases),
            since_ms=min(case.problem.since_ms for case in cases),
            cases=readable,
            withheld=len(cases) - len(readable),
            omitted=omitted[kind],
        )
        findings.append(finding)
    findings += _absent_brokers(health)
    return sorted(findings, key=lambda finding: (not finding.is_outage, finding.since_ms or 0))


def _absent_brokers(health: ClusterHealth) -> list[Finding]:
    findings = []
    if health.unanswered:
        notes = [f"Broker {node_id}: {reason}" for node_id, reason in health.unanswered.items()]
        findings.append(Finding(UNANSWERED, is_outage=True, notes=notes))
    offline = {node_id for report in health.reports for node_id in report.offline_brokers}
    if offline := offline - health.unanswered.keys():
        notes = [f"Broker {node_id} has stopped or lost its lease, so it leads nothing." for node_id in sorted(offline)]
        findings.append(Finding(OFFLINE, is_outage=False, notes=notes))
    return findings
