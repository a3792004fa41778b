"""Changes to the tables of `schema.py`, applied by the first process that knows them.

Brokers of the previous release keep running during an upgrade and may be started again, so a migration removes
nothing that they need. It may add tables, triggers, and trailing columns that have a default. It must also be quick,
because its locks hold up commits. Never edit a released migration; append another.
"""

import asyncio
import logging
import re
from typing import Final

import asyncpg

from ottla.server.cluster.database.schema import TABLES
from ottla.server.cluster.database.sessions import Connection, DatabaseSession
from ottla.server.cluster.errors import ClusterError, DatabaseError

MIGRATIONS: Final[dict[str, str]] = {
    # Inline payloads are deleted as fast as they are written, which throttled vacuuming cannot follow. Truncation
    # would lock out commits.
    "vacuum-wal-promptly": """
        alter table wal set (
            autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_scale_factor = 0,
            autovacuum_vacuum_cost_delay = 0, toast.autovacuum_vacuum_cost_delay = 0,
            vacuum_truncate = false, toast.vacuum_truncate = false)
    """,
    # A commit only locks its lease row, so `seq` lags behind the WAL until the next update by any process. The
    # planner settings keep a plan that was made for an empty table from scanning a full one.
    "number-commits-in-wal": """
        create function last_commit(lease_id uuid, known bigint) returns bigint language plpgsql
        set enable_seqscan = off set enable_sort = off as $$ begin
            return coalesce(
                (select seq from ottla.wal where lease = lease_id and seq > known order by seq desc limit 1), known);
        end $$;
        create function catch_up_seq() returns trigger language plpgsql as $$ begin
            new.seq = ottla.last_commit(new.id, new.seq);
            return new;
        end $$;
        create trigger catch_up_seq before update on lease for each row execute function catch_up_seq()
    """,
    # See `store_owner.py` and `control/reports.py`.
    "claims-and-reports": """
        create table claim (writer text primary key, number bigint not null);
        create table report (node_id integer primary key, content text not null, expires_at timestamptz not null)
    """,
    # See `data/orphans.py`. The second part of a key is its lease.
    "hold-inherited-objects": """
        create table inheritance (lease text primary key, held_until timestamptz not null);
        create function hold_inherited() returns trigger language plpgsql as $$ begin
            new.since = greatest(
                new.since, (select held_until from ottla.inheritance where lease = split_part(new.object_key, '/', 2)));
            return new;
        end $$;
        create trigger hold_inherited before insert on garbage for each row execute function hold_inherited()
    """,
    # See `store/database_store.py`. Chunks are not compressed, so a range is read without the rest of its chunk.
    # Vacuuming reads whole indexes, so unlike in `wal` it waits for a share of the table.
    "objects-in-chunks": """
        create table chunk (
            object_key text collate "C", number integer, data bytea not null, primary key (object_key, number)
        ) with (
            autovacuum_vacuum_scale_factor = 0.02, toast.autovacuum_vacuum_scale_factor = 0.02,
            autovacuum_vacuum_cost_delay = 0, toast.autovacuum_vacuum_cost_delay = 0,
            vacuum_truncate = false, toast.vacuum_truncate = false);
        alter table chunk alter data set storage external
    """,
    # A broker that was paused or cut off while the objects moved must not join again with its old store. Earlier
    # releases state no version. The lock orders a new lease with the move; see `tools/store_move.py`.
    "leases-match-the-format": """
        create function check_format() returns trigger language plpgsql as $$ begin
            if (select format_version from ottla.cluster for share)
                <> coalesce(nullif(current_setting('ottla.format_version', true), '')::integer, 1) then
                raise 'the cluster''s objects have moved; restart this broker with the new ottla.cluster.store';
            end if;
            return new;
        end $$;
        create trigger check_format before insert on lease for each row execute function check_format()
    """,
    # See `control/last_retention.py`.
    "last-retention": "alter table cluster add column retention text not null default ''",
}
"""The statements of each migration by name, in order. The table `migration` lists those that were applied.

That table may also list `reserve-space` and `empty-the-reserve`, which 0.16.0 applies. Do not use those names again.
"""

SCHEMA_LOCK: Final = int.from_bytes(b"ottla")
"""The advisory lock under which tables are created or changed."""
LOCK_TIMEOUT_MS: Final = 200
"""Running brokers queue behind a statement that waits for a table lock, so it gives up early and tries again."""
LAST_LOCK_TIMEOUT_MS: Final = 1500
"""Long enough for PostgreSQL to cancel an autovacuum that holds the lock."""
ATTEMPTS: Final = 10

_log = logging.getLogger(__name__)


async def migrate(session: DatabaseSession) -> None:
    """Apply the missing migrations, each in its own transaction. If there are none, nothing is written.

    Raises:
        ClusterError: The tables are only partly restored.
        DatabaseError: A statement failed, or a table stayed locked.
    """
    async with session.use() as connection:
        names = await _missing(connection)
        await _check_restored(connection, [TABLES, *(sql for name, sql in MIGRATIONS.items() if name not in names)])
    for name in names:
        for timeout_ms in [LOCK_TIMEOUT_MS] * (ATTEMPTS - 1) + [LAST_LOCK_TIMEOUT_MS]:
            if await _try_migration(session, name, timeout_ms):
                break
            await asyncio.sleep(session.database.limits.retry_seconds)
        else:
            raise DatabaseError(
                f"cannot apply the schema migration {name}: another session, such as a backup, keeps the cluster's "
                "tables locked; try again when it has ended"
            )


async def migrate_new_tables(connection: Connection) -> None:
    """Apply all migrations in the transaction that created the tables."""
    for name in MIGRATIONS:
        await _apply(connection, name)


async def _check_restored(connection: Connection, statements: list[str]) -> None:
    """Rows that a restore has yet to load would look like lost records. It creates keys and triggers after all rows."""
    rows = await connection.fetch(
        """with own as (select oid, relname from pg_class where relnamespace = 'ottla'::regnamespace)
           select 'table ' || relname from own join pg_index on indrelid = own.oid and indisprimary
           union all select 'trigger ' || tgname from own join pg_trigger on tgrelid = own.oid"""
    )
    expected = set(re.findall(r"create ((?:table|trigger) \w+)", "\n".join(statements)))
    if missing := expected - {name for (name,) in rows}:
        raise ClusterError(
            f"the database is only partly restored: the {min(missing)} is missing or incomplete; let the restore "
            "finish, or repeat it if it failed"
        )


async def _try_migration(session: DatabaseSession, name: str, lock_timeout_ms: int) -> bool:
    async with session.transaction() as connection:
        await connection.execute("select pg_advisory_xact_lock($1)", SCHEMA_LOCK)
        if name not in await _missing(connection):
            return True
        await connection.execute(f"set local lock_timeout = {lock_timeout_ms}")
        try:
            await _apply(connection, name)
        except asyncpg.LockNotAvailableError, asyncpg.DeadlockDetectedError:
            return False  # committing a failed transaction rolls it back
    _log.info("applied the schema migration %s", name)
    return True


async def _apply(connection: Connection, name: str) -> None:
    await connection.execute(
        "create table if not exists migration (name text primary key, applied_at timestamptz not null default now())"
    )
    await connection.execute(MIGRATIONS[name])
    await connection.execute("insert into migration (name) values ($1)", name)


async def _missing(connection: Connection) -> list[str]:
    has_table = "select true from pg_tables where (schemaname, tablename) = ('ottla', 'migration')"
    rows = await connection.fetch("select name from migration") if await connection.fetchval(has_table) else []
    applied = {name for (name,) in rows}
    return [name for name in MIGRATIONS if name not in applied]
