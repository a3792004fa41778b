"""Vacuums the tables of the database store soon after they change, because autovacuum comes up to a minute late.

By then a busy broker has deleted gigabytes of WAL rows whose space it could not reuse, so the table has grown by that
much. And PostgreSQL has written the changed pages to disk, so a late vacuum reads and writes them all again. With data
checksums, the default since PostgreSQL 18, it also logs a copy of each. Before the next checkpoint, the same work
costs almost nothing.
"""

from contextlib import suppress
from typing import Final

import asyncpg

from ottla.common.clock import Clock
from ottla.server.cluster.database.connector import UNAVAILABLE_FUNCTION
from ottla.server.cluster.database.sessions import Connection, DatabaseSession

MIN_LOG_BYTES: Final = 16 << 20
"""How far PostgreSQL's log advances between two runs. By default, checkpoints are about 540 MiB apart."""
INDEX_SHARE: Final = 0.01
"""A vacuum may read the whole index, which has this share of the table's size. So it also waits for that much log."""
MAX_TABLE_BYTES: Final = 25 << 30
"""In a larger table, it would then come too late."""
MAX_SECONDS: Final = 5
PAUSE_SECONDS: Final = 60
"""After a timeout, or while vacuuming would gain nothing."""


class PromptVacuum:
    """Leaves its table to autovacuum if that is locked, belongs to another role, or takes more than `MAX_SECONDS`."""

    def __init__(self, session: DatabaseSession, clock: Clock, table: str) -> None:
        self._session = session
        self._clock = clock
        self._table = table
        self._position = 0
        self._paused_until = self._blocked_until = clock.monotonic()

    async def run_if_due(self) -> None:
        if self._clock.monotonic() >= self._paused_until:
            async with self._session.use() as connection:
                if not await self._run_if_due(connection):
                    self._paused_until = self._clock.monotonic() + PAUSE_SECONDS

    async def run(self) -> None:
        """Vacuum for the space that this frees, on any server."""
        if self._clock.monotonic() >= self._blocked_until:
            async with self._session.use() as connection:
                if not await _vacuum(connection, self._table):
                    self._blocked_until = self._clock.monotonic() + PAUSE_SECONDS

    async def _run_if_due(self, connection: Connection) -> bool:
        """Return whether it is worth trying again soon."""
        try:
            position, table_bytes = await connection.fetchrow(
                f"select (pg_current_wal_lsn() - '0/0')::bigint, pg_table_size('{self._table}')"
            )
        except UNAVAILABLE_FUNCTION:
            return False
        if table_bytes > MAX_TABLE_BYTES:
            return False
        if abs(position - self._position) < max(MIN_LOG_BYTES, table_bytes * INDEX_SHARE):
            return True
        self._position = position
        return await _vacuum(connection, self._table)


async def _vacuum(connection: Connection, table: str) -> bool:
    """Return False if it ran out of time or space. Skips a table that is locked or belongs to another role."""
    has_finished = False
    # Skipping a table draws a warning. Any other error closes the connection, and these settings end with it.
    await connection.execute(f"set client_min_messages = error; set statement_timeout = '{MAX_SECONDS}s'")
    with suppress(asyncpg.QueryCanceledError, asyncpg.DiskFullError):
        await connection.execute(f"vacuum (skip_locked) {table}")
        has_finished = True
    await connection.execute("set client_min_messages = warning; set statement_timeout = 0")
    return has_finished
