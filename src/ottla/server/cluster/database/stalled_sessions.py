"""Ends the database sessions in which a paused or unreachable Ottla process holds locks or a snapshot.

PostgreSQL ends a session that is idle in a transaction, but only between two requests. A request consists of several
messages, and the server waits for the next one, or for the client to read a result, without any limit. Locks on the
broker's lease or on the cluster's row would then block its failover. So other processes apply the same limit there.

A session that only reads keeps its snapshot meanwhile, so nothing in the database is vacuumed and a cap fills. A large
result may rightly take long, so each session states how long its process waits for it, and is ended after that.

Every broker looks for such sessions when it renews its lease. So if a broker pauses while it changes the metadata, the
other brokers' changes wait for the stall limit and one more renewal, which is up to 6 s with the default lease.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from typing import Final

import asyncpg

from ottla.server.cluster.database.connector import LIMIT_MARK, SESSION_MARK
from ottla.server.cluster.database.sessions import Connection, Database
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.limits import Limits

# A transaction that has locked or changed a row holds an exclusive lock on its own id. PostgreSQL counts a session as
# idle in its transaction while it still sends the end of a result. `set_config` silences the warning about a session
# that another broker has just ended.
_END: Final = f"""
    with waiting_for_client as (
        select pid, now() - state_change as waited from pg_stat_activity
        where datname = current_database() and wait_event_type = 'Client'
        and (state = 'active' or (state <> 'idle' and wait_event = 'ClientWrite'))
        and state_change < now() - $1::float * interval '1 second'
    ), judged as (
        select * from waiting_for_client as session, lateral (
            select bool_or(locktype = 'advisory' and (classid::bigint << 32 | objid::bigint) = {SESSION_MARK})
                       as is_ours,
                   bool_or(mode = 'ExclusiveLock' and locktype <> 'virtualxid') as holds_locks,
                   max(objid::bigint) filter (where locktype = 'advisory' and classid = {LIMIT_MARK})
                       * interval '1 second' as own_limit
            from pg_locks where pid = session.pid and granted) as locks
    )
    select set_config('client_min_messages', 'error', true), pid, pg_terminate_backend(pid)
    from judged where is_ours and (holds_locks or waited > own_limit)"""
_IS_LOCK_AWAITED: Final = """select true from pg_stat_activity
    where datname = current_database() and wait_event_type = 'Lock'"""

_log = logging.getLogger(__name__)


async def end_stalled_sessions(connection: Connection, limits: Limits) -> None:
    """Roll back the transactions that have waited for their process too long. Other programs' are left alone."""
    try:
        for _, process_id, _ in await connection.fetch(_END, limits.stall_seconds):
            _log.warning("ended database session %d, which waited for a paused or unreachable process", process_id)
    except asyncpg.InsufficientPrivilegeError as error:
        _log.debug("cannot end stalled sessions: %s", error)


@asynccontextmanager
async def ending_stalled_sessions(database: Database) -> AsyncIterator[None]:
    """Keep a block from waiting for stalled sessions, where no lease keeper is free to end them.

    Sessions are ended only while a lock is awaited, because the block's own may be receiving a large result slowly.
    """
    ended = asyncio.get_running_loop().create_future()

    async def watch() -> None:
        with closing(database.session(is_background=True)) as session:
            while True:
                await asyncio.wait([ended], timeout=database.limits.lock_poll_seconds)
                if ended.done():
                    return
                with suppress(ClusterError):  # the block reports the outage
                    async with session.use() as connection:
                        if await connection.fetchval(_IS_LOCK_AWAITED):
                            await end_stalled_sessions(connection, database.limits)

    watching = asyncio.create_task(watch())
    try:
        yield
    finally:
        ended.set_result(None)
        with suppress(TimeoutError):  # asyncpg may log an error if it is cancelled while it connects
            async with asyncio.timeout(database.limits.lock_poll_seconds):
                await watching
