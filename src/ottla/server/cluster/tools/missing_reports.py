"""Finds the brokers that hold a lease but publish no report.

Whatever keeps a broker from storing records can also keep it from saying so: a missing privilege, a lock, a full disk
or a link that loses large packets. A renewal only updates one small row, and may still succeed. So a broker counts as
healthy only if it publishes a report while the command watches.

A slow database delays renewals as much as reports, so the wait is counted in renewals as well as in seconds.
"""

import asyncio
import time
from collections.abc import Collection
from datetime import datetime
from enum import Enum, auto
from typing import Final, NamedTuple
from uuid import UUID

from ottla.server.cluster.database.current_reports import IS_CURRENT
from ottla.server.cluster.database.sessions import DatabaseSession

RENEWALS: Final = 5
"""A report takes one commit, and may wait for that of a claim. This many renewals take at least twice as long."""
_POLL_SECONDS: Final = 0.1
_LOOK: Final = f"""select id, beat, timeout_ms, expires_at, coalesce({IS_CURRENT}, false)
    from lease left join report using (node_id) where id = any($1::uuid[]) and not fenced"""


class Look(NamedTuple):
    """A lease and its broker's report. Each new report has another `report_expires_at`."""

    beat: int
    timeout_ms: int
    report_expires_at: datetime | None
    is_report_current: bool


class Finding(Enum):
    REPORTS = auto()
    ONLY_RENEWS = auto()
    SILENT = auto()


class ReportWatch:
    """Decides about one broker. It does no I/O and reads no clock."""

    def __init__(self, first: Look, now: float, min_seconds: float) -> None:
        self._latest = first
        self._min_seconds = min_seconds
        self._waits_until = now + min_seconds
        self._renewed_at = now
        self._renewals = 0

    def judge(self, look: Look, now: float) -> Finding | None:
        """Take the next look. Returns None while it is too early to tell."""
        previous, self._latest = self._latest, look
        if look.report_expires_at not in (None, previous.report_expires_at):
            return Finding.REPORTS
        if look.beat != previous.beat:
            self._renewals += 1
            self._renewed_at = now
        # A short lease alone is no measure, because one slow commit can outlast it.
        if now - self._renewed_at >= max(look.timeout_ms / 1000, self._min_seconds):
            return Finding.SILENT
        is_overdue = not look.is_report_current and now >= self._waits_until and self._renewals >= RENEWALS
        return Finding.ONLY_RENEWS if is_overdue else None


async def watch_reports(session: DatabaseSession, leases: Collection[UUID]) -> dict[UUID, Finding]:
    """Wait for a finding about each lease, unless it is fenced first. Raises `DatabaseError`."""
    min_seconds = session.database.limits.report_seconds
    watches: dict[UUID, ReportWatch] = {}
    findings: dict[UUID, Finding] = {}
    while looks := await _look(session, [lease for lease in leases if lease not in findings]):
        now = time.monotonic()
        for lease, look in looks.items():
            if lease not in watches:
                watches[lease] = ReportWatch(look, now, min_seconds)
            elif (finding := watches[lease].judge(look, now)) is not None:
                findings[lease] = finding
        await asyncio.sleep(_POLL_SECONDS)
    return findings


async def _look(session: DatabaseSession, leases: list[UUID]) -> dict[UUID, Look]:
    async with session.use() as connection:
        return {lease: Look(*fields) for lease, *fields in await connection.fetch(_LOOK, leases)}
