"""Notices a backup or another long transaction whose snapshot keeps old rows from being vacuumed."""

from __future__ import annotations

from collections import deque
from typing import Final

from ottla.clock import Clock
from ottla.cluster.connector import UNAVAILABLE_FUNCTION
from ottla.cluster.database import DatabaseSession

MIN_TRANSACTIONS: Final = 2000
MIN_SECONDS: Final = 20
"""With `hot_standby_feedback`, even an idle standby holds a snapshot, which it replaces every 10 s."""

_POSITIONS: Final = """select txid_snapshot_xmax(txid_current_snapshot()), coalesce(max(age(horizon)), 0) from (
    select backend_xmin from pg_stat_activity
    where usesysid is not null and coalesce(datname = current_database(), true)
    and pid not in (select pid from pg_stat_progress_vacuum)
    union all select xmin from pg_replication_slots) as held (horizon)"""
"""A vacuum's snapshot keeps no rows. Autovacuum's sessions have no user."""


class OldSnapshots:
    """A snapshot is old if it was already `MIN_TRANSACTIONS` behind `MIN_SECONDS` ago."""

    def __init__(self, session: DatabaseSession, clock: Clock) -> None:
        self._session = session
        self._clock = clock
        self._recent: deque[tuple[float, int]] = deque()
        """The time and the next transaction id of each check within `MIN_SECONDS`."""
        self._earlier_id = 0
        """The id of the last check before those."""

    async def exist(self) -> bool:
        """Call this regularly. Returns False if the server hides its sessions."""
        async with self._session.use() as connection:
            try:
                next_id, oldest_age = await connection.fetchrow(_POSITIONS)
            except UNAVAILABLE_FUNCTION:
                return False
        now = self._clock.monotonic()
        self._recent.append((now, next_id))
        while now - self._recent[0][0] >= MIN_SECONDS:
            _, self._earlier_id = self._recent.popleft()
        return bool(oldest_age > MIN_TRANSACTIONS + max(next_id - self._earlier_id, 0))
