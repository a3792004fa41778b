"""Disk space that the cluster holds back, because PostgreSQL needs some even to delete and vacuum.

It consists of the empty pages of the unlogged table `reserve`. So it is in no log, standby or dump, and a server that
crashes for lack of space frees it when it restarts. The one row of `reserve_state` says how large it should be.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Final, NamedTuple

import asyncpg

from ottla.cluster.data.vacuum import vacuum
from ottla.cluster.database import Connection

MIN_BYTES: Final = 16 << 20
MAX_BYTES: Final = 128 << 20
TABLE_BYTES_PER_BYTE: Final = 8

_TABLE_BYTES: Final = "pg_table_size('wal') + pg_table_size('chunk')"


class Reserve(NamedTuple):
    size_bytes: int
    """As it was last filled."""
    held_bytes: int
    is_released: bool
    table_bytes: int
    """Of the tables that hold records."""
    full_at_bytes: int
    """Their size when the disk last turned out to be full, or too full for a larger reserve."""

    @property
    def is_missing(self) -> bool:
        return self.held_bytes < self.size_bytes

    @property
    def wanted_bytes(self) -> int:
        """It doubles as the tables grow. After a full disk, their growth must first show that there is space again."""
        larger = min(max(MIN_BYTES, 2 * self.size_bytes), MAX_BYTES)
        due_at_bytes = max(2 * self.size_bytes * TABLE_BYTES_PER_BYTE, self.full_at_bytes + 2 * larger)
        return larger if self.table_bytes >= due_at_bytes else self.size_bytes


async def read_reserve(connection: Connection) -> Reserve:
    return Reserve._make(
        await connection.fetchrow(
            f"""select coalesce(max(size_bytes), 0), pg_relation_size('reserve'), coalesce(bool_or(is_released), false),
                       {_TABLE_BYTES}, coalesce(max(full_at_bytes), 0) from reserve_state"""
        )
    )


async def announce_release(connection: Connection) -> None:
    await connection.execute(
        f"""update reserve_state set is_released = true, tried_at = now(), full_at_bytes = {_TABLE_BYTES}
            where not is_released"""
    )


async def release(connection: Connection) -> None:
    """Unlike `truncate`, this needs no new file or catalog row. It has no effect during a dump."""
    await vacuum(connection, "reserve", "truncate")


async def take_turn(connection: Connection, interval: timedelta) -> bool:
    """Return whether this broker may try to `fill`. A failed attempt fills the disk for a moment, so they are rare."""
    return bool(
        await connection.fetchval(
            """update reserve_state set tried_at = now()
               where tried_at not between now() - $1::interval and now() + $1 returning true""",
            interval,
        )
    )


async def fill(connection: Connection, size_bytes: int) -> bool:
    """Bring the reserve to this size, unless less than twice as much is free. Returns whether it did."""
    pages = "select '' from generate_series(1, {} / current_setting('block_size')::integer)"
    try:
        # No function tells the free space. This is a single message, so a broker that pauses leaves nothing behind.
        await connection.execute(
            f"""begin; create unlogged table probe (like reserve) with (fillfactor = 10);
                insert into probe {pages.format(2 * size_bytes)}; rollback;
                begin; insert into reserve {pages.format(size_bytes)}; rollback"""
        )
    except asyncpg.DiskFullError:
        await connection.execute("rollback")
        await connection.execute(f"update reserve_state set full_at_bytes = {_TABLE_BYTES} where not is_released")
        return False
    await vacuum(connection, "reserve")  # creates the maps that `release` would have no space for
    await connection.execute(
        """update reserve_state
           set size_bytes = least($1, pg_relation_size('reserve')), is_released = false, tried_at = '-infinity'""",
        size_bytes,
    )
    return True
