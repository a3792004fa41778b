"""What each broker process says about itself in the database, also while it holds no lease."""

import asyncio
import json
import math
from collections.abc import Sequence
from datetime import timedelta
from typing import Final, NamedTuple

from ottla.server.cluster.database.current_reports import CURRENT_EXPIRIES, IS_CURRENT
from ottla.server.cluster.database.sessions import Connection, DatabaseSession

_POLL_SECONDS: Final = 0.1


class Report(NamedTuple):
    """A broker that `can_lead` is a member with a valid lease, whose store, cache and database connections all work."""

    can_lead: bool
    problems: list[str]
    access_settings: dict[str, str]
    replication_factors: dict[str, int]
    store_address: str
    cap_bytes: int | None
    clock_warning: str | None
    """Separate from `problems`, which make `ottla cluster health` fail."""
    warnings: list[str]
    """The other warnings that do not make it fail."""
    cap_policy: str | None
    """It has a meaning only if there is a cap."""
    version: str


async def publish_report(connection: Connection, node_id: int, report: Report, valid_seconds: float) -> float:
    """Return the database's time, in seconds since 1970."""
    content = json.dumps({"valid_seconds": math.ceil(valid_seconds), **report._asdict()})
    now: float = await connection.fetchval(
        """insert into report values ($1, $2, now() + $3::interval)
           on conflict (node_id) do update set content = excluded.content, expires_at = excluded.expires_at
           returning extract(epoch from now())::float""",
        *(node_id, content, timedelta(seconds=valid_seconds)),
    )
    return now


async def withdraw_report(connection: Connection, node_id: int) -> None:
    await connection.execute("delete from report where node_id = $1", node_id)


async def wait_for_new_reports(session: DatabaseSession) -> None:
    """Return when each current report has been replaced or has expired. Raises `DatabaseError`."""

    async def read() -> set[object]:
        async with session.use() as connection:
            return set(await connection.fetch(CURRENT_EXPIRIES))

    unchanged = await read()
    while unchanged:
        await asyncio.sleep(_POLL_SECONDS)
        unchanged &= await read()


async def read_reports(connection: Connection, *, even_if_expired: Sequence[int] = ()) -> dict[int, Report]:
    """Return the reports of the running brokers by node id, without any fields that a later release has added."""
    query = f"select node_id, content from report where {IS_CURRENT} or node_id = any($1::integer[]) order by 1"
    rows = await connection.fetch(query, even_if_expired)
    return {node_id: Report._make(map(json.loads(content).get, Report._fields)) for node_id, content in rows}


async def can_another_lead(connection: Connection, node_id: int) -> bool:
    """Return whether another broker reports that it can lead. Unlike the reports, the result always fits a packet."""
    # This searches the text, because PostgreSQL refuses JSON in which a problem quotes a NUL character.
    query = f"""select exists (
        select from report where node_id <> $1 and {IS_CURRENT} and strpos(content, '"can_lead": true') > 0)"""
    return bool(await connection.fetchval(query, node_id))
