"""Recognises the states that a database failover leaves behind: no standby, a read-only server, a second primary."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from typing import Final

import asyncpg

from ottla.server.cluster.database.connector import is_standby_missing
from ottla.server.cluster.database.current_reports import CURRENT_EXPIRIES
from ottla.server.cluster.database.sessions import Database, DatabaseSession
from ottla.server.cluster.errors import ClusterError, DatabaseError

_POLL_SECONDS: Final = 0.1


async def find_missing_standby(database: Database, session: DatabaseSession) -> str | None:
    """Return the problem if commits wait for a synchronous standby that is not there. Raises `DatabaseError`."""
    if not await _lacks_standby(session):
        return None
    return (
        f"{database.connector.current_name} cannot commit, because its synchronous standby is missing or does not "
        "respond; start the standby or change synchronous_standby_names, unless the standby was promoted: then make it "
        "reachable through ottla.cluster.database"
    )


async def explain_silent_leases(database: Database, session: DatabaseSession, symptoms: list[str]) -> list[str]:
    """Name a read-only database, in which running brokers look as if they had stopped. Raises `DatabaseError`."""
    async with session.use() as connection:
        source = await connection.fetchval(
            "select source from pg_settings where name = 'default_transaction_read_only' and setting = 'on'"
        )
    if source is None:
        return symptoms
    name, effect = database.connector.current_name, "can neither write nor renew their leases"
    if source in ("user", "database user", "client"):  # a command may have a role of its own
        return [f"{name} is read-only for this role or URL; brokers that share it {effect}", *symptoms]
    return [
        f"{name} is read-only, so brokers {effect}; turn default_transaction_read_only off, after adding space if a "
        "managed service set it for a full disk"
    ]


@asynccontextmanager
async def naming_missing_standby(database: Database) -> AsyncIterator[None]:
    """Replace the timeout of a commit with its cause."""
    try:
        yield
    except DatabaseError:
        problem = None
        with closing(database.session()) as session, suppress(DatabaseError):
            problem = await find_missing_standby(database, session)
        if problem is None:
            raise
        raise DatabaseError(problem) from None


async def rule_out_second_primary(database: Database) -> None:
    """Raise `ClusterError` if brokers still use a primary whose standby was promoted, as by mistake.

    Starting on the promoted one would split the cluster in two. Call this after `Database.find_primary`.
    """
    for url in database.connector.former_primaries:
        with closing(Database(url)) as former, suppress(DatabaseError):
            if await _has_running_brokers(former.session()):
                raise ClusterError(
                    f"brokers are using {former.name}, although {database.connector.current_name} was promoted in its "
                    "place; stop the server that should not be the primary"
                )


async def _has_running_brokers(session: DatabaseSession) -> bool:
    """Watch the brokers' reports until one is replaced or all have expired."""

    async def read() -> set[object]:
        async with session.use() as connection:
            try:
                return set(await connection.fetch(CURRENT_EXPIRIES))
            except asyncpg.UndefinedTableError:
                return set()

    if await _lacks_standby(session):
        return False
    first = await read()
    while (latest := await read()) and latest <= first:
        await asyncio.sleep(_POLL_SECONDS)
    return bool(latest)


async def _lacks_standby(session: DatabaseSession) -> bool:
    async with session.use() as connection:
        return await is_standby_missing(connection)
