"""Finds what else uses the cluster's database in a way that harms the cluster or itself."""

from collections.abc import Callable
from typing import Final

from ottla.server.cluster.database.connector import UNAVAILABLE_FUNCTION
from ottla.server.cluster.database.sessions import Connection

HIDDEN_HOLDERS: Final = "a long transaction, a standby or a replication slot"
"""What may hold a snapshot if `SnapshotHolders` finds no session."""

_PUBLICATIONS: Final = "select distinct pubname from pg_publication_tables where schemaname = 'ottla' order by 1"
_SNAPSHOTS: Final = """select virtualxid, coalesce(extract(epoch from now() - xact_start)::float, 0) as seconds,
        session.pid, application_name, host(client_addr), wait_event = 'ClientWrite'
    from pg_stat_activity as session join pg_locks as own on own.pid = session.pid and virtualxid = virtualtransaction
    where datname = current_database() and session.pid <> pg_backend_pid() and usesysid is not null
    and greatest(age(backend_xmin), age(backend_xid)) >= $1
    order by greatest(age(backend_xmin), age(backend_xid)) desc, backend_xid is null"""
"""The times and the address of another role's session are hidden. Autovacuum's sessions have no user."""


class SnapshotHolders:
    """Finds the session that keeps rows from being vacuumed.

    An ordinary role cannot see when another's transaction began, so that is timed from the first look that found it.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self.first_seen_at: dict[str, float] = {}
        """The transactions that the latest look found."""
        self._monotonic = monotonic

    async def describe_oldest(self, connection: Connection, min_seconds: float, *, transactions: int = 1) -> str | None:
        """Name a session whose snapshot is this many transactions old, once that has lasted `min_seconds`.

        While any database has an old transaction, even a new query's snapshot looks old.
        """
        try:
            rows = await connection.fetch(_SNAPSHOTS, transactions)
        except UNAVAILABLE_FUNCTION:  # the server may hide its sessions
            return None
        now = self._monotonic()
        self.first_seen_at = {row["virtualxid"]: self.first_seen_at.get(row["virtualxid"], now) for row in rows}
        for transaction, seconds, process_id, program, host, is_blocked in rows:
            if max(seconds, now - self.first_seen_at[transaction]) >= min_seconds:
                details = (program and ascii(program), host and f"from {host}", is_blocked and "not reading its result")
                known = ", ".join(filter(None, details))
                return f"database session {process_id}{f' ({known})' if known else ''}"
        return None


async def describe_publications(connection: Connection) -> list[str]:
    """Return a warning for each publication that has tables of the cluster. Call this outside a transaction."""
    try:
        rows = await connection.fetch(_PUBLICATIONS)
    except UNAVAILABLE_FUNCTION:
        return []
    return [
        f"the publication {name!a} has tables of the schema ottla, so its subscribers copy every record, and a "
        "connector that writes to this cluster captures its own output; recreate it with a list of tables (in "
        "Debezium, set schema.exclude.list=ottla and publication.autocreate.mode=filtered), and drop any replication "
        "slot that is left unused"
        for (name,) in rows
    ]
