"""Finds what else uses the cluster's database in a way that harms the cluster or itself."""

from __future__ import annotations

from typing import Final

from ottla.cluster.connector import UNAVAILABLE_FUNCTION
from ottla.cluster.database import Connection

_PUBLICATIONS: Final = "select distinct pubname from pg_publication_tables where schemaname = 'ottla' order by 1"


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
