"""Finds what else uses the cluster's database in a way that harms the cluster or itself."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from ottla.cluster.connector import UNAVAILABLE_FUNCTION
from ottla.cluster.database import Connection

HIDDEN_HOLDERS: Final = "a long transaction, a standby or a replication slot"
"""What may hold a snapshot if `describe_oldest_snapshot` finds no session."""

_PUBLICATIONS: Final = "select distinct pubname from pg_publication_tables where schemaname = 'ottla' order by 1"
_OLDEST_SNAPSHOT: Final = """select pid, application_name, host(client_addr), wait_event = 'ClientWrite'
    from pg_stat_activity
    where datname = current_database() and pid <> pg_backend_pid() and usesysid is not null
    and greatest(age(backend_xmin), age(backend_xid)) >= $1
    and coalesce(xact_start < now() - $2::float * interval '1 second', true)
    order by greatest(age(backend_xmin), age(backend_xid)) desc limit 1"""
"""The times and the address of another role's session are hidden. Autovacuum's sessions have no user."""


async def describe_oldest_snapshot(connection: Connection, *, transactions: int = 1, seconds: float = 0) -> str | None:
    """Name the session that keeps rows from being vacuumed, if its snapshot is at least that old."""
    with suppress(*UNAVAILABLE_FUNCTION):  # the server may hide its sessions
        for process_id, program, host, is_blocked in await connection.fetch(_OLDEST_SNAPSHOT, transactions, seconds):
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
