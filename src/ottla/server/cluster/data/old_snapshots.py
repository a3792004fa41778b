"""Notices a backup or another long transaction whose snapshot keeps old rows from being vacuumed."""

from collections import deque
from typing import Final

from ottla.common.clock import Clock
from ottla.server.cluster.database.connector import UNAVAILABLE_FUNCTION
from ottla.server.cluster.database.sessions import DatabaseSession

MIN_TRANSACTIONS: Final = 2000
MIN_SECONDS: Final = 20
"""With `hot_standby_feedback`, even an idle standby holds a snapshot, which it replaces every 10 s."""

_HOLDERS: Final = """select virtualxid, greatest(age(backend_xmin), age(backend_xid))
    from pg_stat_activity as session left join pg_locks as own
        on own.pid = session.pid and own.virtualxid = own.virtualtransaction and datname is not null
    where usesysid is not null and coalesce(datname = current_database(), true)
    and session.pid not in (select pid from pg_stat_progress_vacuum)
    and (datname is null or virtualxid is not null)
    union all select null, age(xmin) from pg_replication_slots
    union all select null, age(transaction) from pg_prepared_xacts where database = current_database()"""
"""The age of each snapshot, with the name of its transaction if it has one in this database. A vacuum's snapshot keeps
no rows. Autovacuum's sessions have no user."""


class OldSnapshots:
    """A snapshot is old if it was already `MIN_TRANSACTIONS` behind `MIN_SECONDS` ago.

    Its transaction must also have existed then: while another database has an open transaction, even the snapshot of a
    new statement is that far behind.
    """

    def __init__(self, session: DatabaseSession, clock: Clock) -> None:
        self._session = session
        self._clock = clock
        self._recent: deque[tuple[float, int, set[str | None]]] = deque()
        """The time, the next transaction id and the open transactions of each check within `MIN_SECONDS`."""
        self._earlier: tuple[int, set[str | None]] = 0, set()
        """The same for the last check before those."""

    async def exist(self) -> bool:
        """Call this regularly. Returns False if the server hides its sessions."""
        async with self._session.use() as connection:
            try:
                next_id = await connection.fetchval("select txid_snapshot_xmax(txid_current_snapshot())")
                holders = await connection.fetch(_HOLDERS)
            except UNAVAILABLE_FUNCTION:
                return False
        now = self._clock.monotonic()
        self._recent.append((now, next_id, {name for name, _ in holders}))
        while now - self._recent[0][0] >= MIN_SECONDS:
            self._earlier = self._recent.popleft()[1:]
        earlier_id, earlier_names = self._earlier
        oldest_age = max((age or 0 for name, age in holders if name is None or name in earlier_names), default=0)
        return bool(oldest_age > MIN_TRANSACTIONS + max(next_id - earlier_id, 0))
