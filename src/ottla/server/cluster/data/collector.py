"""Removes the rows and objects that no log needs. Decisions come from the database alone, so any broker may collect.

An object is deleted only by way of the table `garbage`, after a delay that protects readers and database backups.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final
from uuid import UUID

from ottla.common.config.broker_config import BrokerConfig
from ottla.server.cluster.data.orphans import find_unreferenced, mark_orphans
from ottla.server.cluster.data.wal import delete_rows, read_live_runs
from ottla.server.cluster.database.schema import ACTIVE
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import DatabaseError
from ottla.server.cluster.services import Services
from ottla.server.cluster.store_owner import verify_owner

DELETE_DELAY: Final = "ottla.cluster.delete.delay.ms"
DATABASE_DELAY_MS: Final = 60_000
"""The default for objects in the database. Its backups contain them, so the delay only protects readers."""
_PAGE: Final = 1000
_OBJECTS_PER_VACUUM: Final = 4
_MAX_DELAY_MS: Final = 1000 * 365 * 86_400_000
"""Keeps dates within the range of PostgreSQL."""


def delete_delay_ms(config: BrokerConfig, services: Services, *, is_urgent: bool = False) -> int:
    if services.store.is_in_database and config.explicit(DELETE_DELAY) is None:
        return services.database.limits.short_delete_delay_ms if is_urgent else DATABASE_DELAY_MS
    return config.integer(DELETE_DELAY)


class Collector:
    """Each broker collects its own WAL. The one with the lowest lease id also does the shared work."""

    def __init__(
        self,
        services: Services,
        session: DatabaseSession,
        lease: UUID,
        delete_delay_ms: int,
        vacuum: Callable[[], Awaitable[None]],
    ) -> None:
        self._services = services
        self._session = session
        self._lease = lease
        self._vacuum = vacuum
        self._delete_delay_ms = delete_delay_ms

    async def collect(self, delay_ms: int | None = None) -> None:
        """Remove dead WAL rows, finished leases, the segments of deleted topics and expired garbage."""
        await self.collect_wal(self._lease)
        if not await self._has_shared_work():
            return
        async with self._session.use() as connection:
            fenced = await connection.fetch("select id from lease where fenced")
        for (lease,) in fenced:
            await self.collect_wal(lease)
            await self._collect_lease(lease)
        await self._collect_segments()
        await self._delete_garbage(self._delete_delay_ms if delay_ms is None else delay_ms)

    async def find_orphans(self) -> None:
        """List the store, and mark objects as garbage that were uploaded but can never be committed."""
        if await self._has_shared_work():
            await verify_owner(self._services, self._session)
            await mark_orphans(self._services, self._session)

    async def _has_shared_work(self) -> bool:
        async with self._session.use() as connection:
            first = "select lease.id from lease, cluster where not fenced and state = $1 order by 1 limit 1"
            return bool(await connection.fetchval(first, ACTIVE) == self._lease)

    async def collect_wal(self, lease: UUID) -> None:
        """Delete the rows whose records are all sealed or deleted, a page at a time."""
        async with self._session.use() as connection:
            end_seq = await connection.fetchval("select coalesce(max(seq), 0) from wal where lease = $1", lease)
        seq = 0
        while seq < end_seq:
            async with self._session.use() as connection:
                page = await read_live_runs(connection, lease, seq)
                if dead := [number for number, runs in page.items() if not runs]:
                    await delete_rows(connection, lease, dead)
            seq = max(page, default=end_seq)

    async def _collect_lease(self, lease: UUID) -> None:
        async with self._session.use() as connection:
            await connection.execute(
                """with deleted as (
                       delete from lease where id = $1 and fenced
                       and not exists (select from wal where wal.lease = $1)
                       and not exists (select from partition where partition.lease = $1) returning id)
                   update partition set tail_leases = array_remove(tail_leases, id)
                   from deleted where id = any(tail_leases)""",
                lease,
            )

    async def _collect_segments(self) -> None:
        async with self._session.use_patiently() as connection:
            # Steps through the index from one topic to the next, instead of visiting every row.
            deleted = await connection.fetch(
                """with recursive topic (id) as (
                       (select topic_id from segment order by 1 limit 1)
                       union all
                       select (select topic_id from segment where topic_id > id order by 1 limit 1)
                       from topic where id is not null)
                   select id from topic
                   where id is not null and not exists (select from partition where topic_id = id)"""
            )
        for (topic_id,) in deleted:
            await self._collect_topic(topic_id)

    async def _collect_topic(self, topic_id: bytes) -> None:
        count = _PAGE
        while count == _PAGE:
            async with self._session.use_patiently() as connection:
                count = await connection.fetchval(
                    """with deleted as (
                           delete from segment where object_key in (
                               select object_key from segment where topic_id = $1 order by number, base_offset limit $2)
                           and not exists (select from partition where topic_id = $1)
                           returning object_key),
                       marked as (insert into garbage select object_key from deleted on conflict do nothing)
                       select count(*) from deleted""",
                    topic_id,
                    _PAGE,
                )

    async def _delete_garbage(self, delay_ms: int) -> None:
        while True:
            async with self._session.use() as connection:
                # A plain read could see rows that a database failover takes back. A lock is replicated like an
                # update, but needs no space in a full database.
                rows = await connection.fetch(
                    """select object_key from garbage where since <= now() - $1::bigint * interval '1 millisecond'
                       order by since limit $2 for update""",
                    min(delay_ms, _MAX_DELAY_MS),
                    _PAGE,
                )
                if not rows:
                    return
                keys = [key for (key,) in rows]
                unreferenced = await find_unreferenced(connection, keys)  # an operator may have restored their rows
            await verify_owner(self._services, self._session)
            await self._delete_objects(unreferenced)
            async with self._session.use() as connection:
                await connection.execute("delete from garbage where object_key = any($1::text[])", keys)

    async def _delete_objects(self, keys: Sequence[str]) -> None:
        store = self._services.store
        if not store.is_in_database:
            return await store.delete(keys)
        for start in range(0, len(keys), _OBJECTS_PER_VACUUM):  # deletion would outrun the periodic vacuum
            await store.delete(keys[start : start + _OBJECTS_PER_VACUUM])
            with suppress(DatabaseError):  # that must not keep a full database from being freed
                await self._vacuum()
