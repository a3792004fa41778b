"""Orphans: objects that no row references and that can no longer be committed."""

import re
from collections.abc import Sequence
from datetime import timedelta
from typing import Final

from ottla.server.cluster.database.sessions import Connection, DatabaseSession
from ottla.server.cluster.services import Services

REPRIEVE: Final = timedelta(days=7)
"""How much longer than other garbage an object is kept if it may be the only copy of acknowledged records.

Released names call such an object *held*: the column `held_until`, and the JSON field `held_objects`.
"""

_OBJECT_KEY: Final = re.compile(r"[0-9a-f]{32}/(?P<lease>[0-9a-f]{32})/(?P<number>[0-9]{1,18})")
_UNREFERENCED: Final = """from unnest($1::text[]) as key
    where not exists (select from wal where object_key = key)
    and not exists (select from segment where object_key = key)"""
_UNKNOWN: Final = f"{_UNREFERENCED} and not exists (select from garbage where object_key = key)"


async def mark_orphans(services: Services, session: DatabaseSession, delay: timedelta = timedelta()) -> int:
    """List the store, mark new orphans as garbage after `delay`, and count them. Raises `ServiceError`."""
    count = 0
    async for page in services.store.list(services.key_prefix):
        async with session.use() as connection:
            # In this order: once an object can no longer be committed, the absence of references is final.
            final, _ = await _split_by_floor(connection, [found.key for found in page])
            mark = f"insert into garbage select key, now() + $2::interval {_UNKNOWN} on conflict do nothing returning 1"
            count += len(await connection.fetch(mark, final, delay))
    return count


async def reprieve_inherited_objects(session: DatabaseSession) -> None:
    """Keep the objects of all leases so far for `REPRIEVE`, even if they become garbage. Raises `DatabaseError`.

    A copy of the database does this before it takes over the store, because its original references them too.
    """
    async with session.use(session.database.limits.scan_seconds) as connection:
        await connection.execute(
            """insert into inheritance select lease, now() + $1::interval from (
                   select replace(id::text, '-', '') from lease
                   union select distinct split_part(object_key, '/', 2) from segment) as known (lease)
               order by lease on conflict (lease) do update set held_until = excluded.held_until""",
            REPRIEVE,
        )


async def find_unreferenced(connection: Connection, keys: Sequence[str]) -> list[str]:
    return [key for (key,) in await connection.fetch(f"select key {_UNREFERENCED}", keys)]


async def has_uncommitted_objects(services: Services, session: DatabaseSession) -> bool:
    """Return whether an unfenced lease has uploaded more than the database knows of. Raises `ServiceError`."""
    async for page in services.store.list(services.key_prefix):
        async with session.use() as connection:
            _, committable = await _split_by_floor(connection, [found.key for found in page])
            if await connection.fetchval(f"select true {_UNKNOWN}", committable):
                return True
    return False


async def _split_by_floor(connection: Connection, keys: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the keys that can no longer be committed, and those that can."""
    rows = await connection.fetch("select id, object_floor from lease where not fenced")
    floors = {lease.hex: floor for lease, floor in rows}
    final: list[str] = []
    committable: list[str] = []
    for key in filter(None, map(_OBJECT_KEY.fullmatch, keys)):
        (committable if _may_commit(int(key["number"]), floors.get(key["lease"])) else final).append(key[0])
    return final, committable


def _may_commit(number: int, object_floor: int | None) -> bool:
    return object_floor is not None and number >= object_floor
