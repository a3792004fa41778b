"""Notices a backup or another long transaction whose snapshot keeps old rows from being vacuumed."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from ottla.clock import Clock
from ottla.cluster.connector import UNAVAILABLE_FUNCTION
from ottla.cluster.database import DatabaseSession

MIN_TRANSACTIONS: Final = 2000
MIN_SECONDS: Final = 20
"""With `hot_standby_feedback`, even an idle standby holds a snapshot, which it replaces every 10 s."""

_OLDEST: Final = f"""select horizon::text from (
        select backend_xmin from pg_stat_activity
        where usesysid is not null and coalesce(datname = current_database(), true)
        and pid not in (select pid from pg_stat_progress_vacuum)
        union all select xmin from pg_replication_slots) as held (horizon)
    where age(horizon) > {MIN_TRANSACTIONS} order by age(horizon) desc limit 1"""
"""A vacuum's snapshot keeps no rows. Autovacuum's sessions have no user."""


class OldSnapshots:
    """A snapshot is old once it is both `MIN_TRANSACTIONS` behind and has been seen for `MIN_SECONDS`."""

    def __init__(self, session: DatabaseSession, clock: Clock) -> None:
        self._session = session
        self._clock = clock
        self._oldest: str | None = None
        self._first_seen_at = 0.0

    async def exist(self) -> bool:
        """Call this regularly. Returns False if the server hides its sessions."""
        oldest = None
        async with self._session.use() as connection:
            with suppress(*UNAVAILABLE_FUNCTION):
                oldest = await connection.fetchval(_OLDEST)
        now = self._clock.monotonic()
        if oldest != self._oldest:
            self._oldest, self._first_seen_at = oldest, now
        return oldest is not None and now - self._first_seen_at >= MIN_SECONDS
