"""Gets a cluster out of a full database.

When the disk fills, the reserve is released for metadata changes, deletion and vacuuming. Producers would use it up
within a second, so records may then only take the space that is free *inside* the tables. That lasts until the disk has
room for the reserve again.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator
from datetime import timedelta
from typing import Final

import asyncpg

from ottla.clock import Clock
from ottla.cluster.allowance import REMEDY
from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.reserve import Reserve, announce_release, fill, read_reserve, release, take_turn
from ottla.cluster.data.vacuum import vacuum
from ottla.cluster.database import Connection, DatabaseSession
from ottla.cluster.errors import DatabaseFull, LeaseLost, StoreFull
from ottla.health import Problem, ProblemKind

NOTICE_SECONDS: Final = 1.0
"""Between the announcement and the release, in which the other brokers stop writing records."""
URGENT_RETRY: Final = timedelta(seconds=5)
"""How often to look for added space while records are refused."""
RETRY: Final = timedelta(minutes=5)
PAUSE_FACTOR: Final = 3
"""Measuring pauses this many times as long as it took."""
TIMEOUT_SECONDS: Final = 60
DEADLOCK_SECONDS: Final = 15
SMALL_TABLE_SHARE: Final = 0.25
"""A table may grow to this share of the reserve, or one that was still empty could never take a record."""

_USABLE_SHARES: Final = {"wal": 0.5, "chunk": 0.98}
"""Rows of mixed sizes leave gaps."""
_ROW_BYTES: Final = {"wal": "length(directory) + coalesce(length(inline_bytes), 0)", "chunk": "length(data)"}
_LIVE_BYTES: Final = "select coalesce(sum(({}) * 1.03 + 512), 0)::bigint from {}"
"""With PostgreSQL's overhead, which stores long values as rows of at most 2 KiB."""
_FILE_AND_DEAD_BYTES: Final = """select sum(pg_relation_size(part))::bigint,
                                        sum(pg_stat_get_dead_tuples(part))::bigint * 2048
    from pg_class, unnest(array[oid, reltoastrelid]) as part where oid = $1::text::regclass"""

_log = logging.getLogger(__name__)


async def limit_if_full(session: DatabaseSession) -> None:
    """Call this before joining the cluster. Raises `DatabaseError`."""
    async with session.use() as connection:
        if await connection.fetchval("select is_released from reserve_state"):
            _log.warning("the database is full, so partitions are not balanced; restart this broker once it has space")
            session.database.allowance.refuse_all()
        else:
            session.database.allowance.lift()


class SpaceKeeper:
    """Every broker should call `check` at least once per `NOTICE_SECONDS`."""

    def __init__(self, session: DatabaseSession, clock: Clock, partitions: Collection[LedPartition]) -> None:
        self._partitions = partitions
        self._session = session
        self._clock = clock
        self._allowance = session.database.allowance
        self._paused_until = clock.monotonic()
        self._is_permitted = True
        self._was_release_blocked = False
        self._deadlocked_since: float | None = None

    def problems(self) -> Iterator[Problem]:
        if self._allowance.is_limited:
            message = "the database's disk has filled up, so new records only replace deleted ones; add space"
            yield Problem(ProblemKind.MAINTENANCE, "the reserve", message)

    async def check(self) -> None:
        """Raises `DatabaseError`, or `LeaseLost` to end the lease."""
        if not self._is_permitted:
            return
        async with self._session.use(TIMEOUT_SECONDS) as connection:
            try:
                await self._check(connection)
            except (asyncpg.InsufficientPrivilegeError, asyncpg.FeatureNotSupportedError) as error:
                _log.warning("cannot reserve space in the database; if it fills up, only adding space helps: %s", error)
                self._is_permitted = False
                self._allowance.lift()
                if connection.is_in_transaction():
                    await connection.execute("rollback")

    async def _check(self, connection: Connection) -> None:
        allowance = self._allowance
        reserve = await read_reserve(connection)
        is_full, allowance.has_met_full_disk = allowance.has_met_full_disk, False
        if reserve.is_released and allowance.is_limited:
            await self._recover(connection, reserve)
        elif reserve.is_released or (is_full and reserve.size_bytes):
            await self._stop_records(connection)
        else:
            if allowance.is_limited:
                _log.info("the database has free space again")
                allowance.lift()
            await self._maintain(connection, reserve)

    async def _maintain(self, connection: Connection, reserve: Reserve) -> None:
        """Enlarge the reserve, or replace it after a crash, a failover or a restore of the database."""
        if reserve.is_missing:
            if await take_turn(connection, URGENT_RETRY) and not await fill(connection, reserve.size_bytes):
                await self._stop_records(connection)
        elif reserve.wanted_bytes > reserve.size_bytes and await take_turn(connection, RETRY):
            await fill(connection, reserve.wanted_bytes)

    async def _stop_records(self, connection: Connection) -> None:
        _log.warning("the database's disk is full, so new records can only replace deleted ones; %s", REMEDY)
        self._allowance.refuse_all()
        await announce_release(connection)
        self._paused_until, self._deadlocked_since = self._clock.monotonic() + NOTICE_SECONDS, None

    async def _recover(self, connection: Connection, reserve: Reserve) -> None:
        allowance, started_at = self._allowance, self._clock.monotonic()
        if started_at < self._paused_until:
            return
        if reserve.held_bytes:
            await self._release(connection)
        interval, allowance.has_refused = URGENT_RETRY if allowance.has_refused else RETRY, False
        if await take_turn(connection, interval) and await fill(connection, reserve.size_bytes):
            return
        mark = allowance.mark()
        # Before the vacuum, so that a row that is deleted meanwhile still counts.
        live = {table: await connection.fetchval(_LIVE_BYTES.format(_ROW_BYTES[table], table)) for table in _ROW_BYTES}
        free = {table: usable - live[table] for table, usable in (await _vacuum_and_measure(connection)).items()}
        allowance.limit(free, await connection.fetchval("select count(*) from lease where not fenced"), mark)
        now = self._clock.monotonic()
        self._paused_until = now + (now - started_at) * PAUSE_FACTOR
        self._break_deadlock(has_large_wal=live["wal"] > reserve.size_bytes)

    async def _release(self, connection: Connection) -> None:
        await release(connection)
        is_blocked = (await read_reserve(connection)).held_bytes > 0
        if is_blocked and self._was_release_blocked:  # the first time, another broker may have been releasing it
            _log.warning("cannot release the database's reserve of space; if a dump is running, end it")
        self._was_release_blocked = is_blocked

    def _break_deadlock(self, *, has_large_wal: bool) -> None:
        """A segment cannot be deleted while a write to it waits, and that write may be waiting for the segment's space.

        Ending the lease fails those writes. The next leader rolls the segments before the clients send them again.
        """
        is_waiting = isinstance(self._session.database.lasting_failure(), DatabaseFull | StoreFull)
        holds_up_records = any(  # however few, because they keep the WAL rows that they share with others
            segment.base_offset < partition.log.high_watermark < segment.next_offset
            for partition in self._partitions
            for segment in partition.unsealed
        )
        if not (is_waiting and has_large_wal and holds_up_records):
            self._deadlocked_since = None
        elif self._deadlocked_since is None:
            self._deadlocked_since = self._clock.monotonic()
        elif self._clock.monotonic() - self._deadlocked_since >= DEADLOCK_SECONDS:
            _log.warning("the database is full, and waiting writes keep records from being deleted; ending the lease")
            raise LeaseLost("this broker ended its lease to fail the waiting writes")


async def _vacuum_and_measure(connection: Connection) -> dict[str, int]:
    """Estimate how many live bytes each table can hold. One that is too large for a short vacuum awaits autovacuum."""
    for table in _USABLE_SHARES:
        await vacuum(connection, table, "index_cleanup", "truncate")
    reserve, usable = await read_reserve(connection), {}
    for table, share in _USABLE_SHARES.items():
        file_bytes, dead_bytes = await connection.fetchrow(_FILE_AND_DEAD_BYTES, table)
        if table == "chunk":  # takes what either table has returned to the disk, because any record can go there
            file_bytes += max(reserve.full_at_bytes - reserve.table_bytes, 0)
        usable[table] = int(max(file_bytes * share, reserve.size_bytes * SMALL_TABLE_SHARE)) - dead_bytes
    return usable
