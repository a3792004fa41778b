"""A session's time limit counts only the time without progress."""

import asyncio
import sys
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest
import uvloop

from ottla.server.cluster.database import progress
from ottla.server.cluster.database.sessions import Database
from ottla.server.cluster.errors import DatabaseError
from ottla.server.cluster.limits import COMMAND_LIMITS, Limits
from tests.server.cluster.degraded.services import SlowLink
from tests.server.cluster.proxy import Proxy
from tests.support.polling import until

LIMIT_SECONDS = 4
"""A check then has more than two seconds to find progress."""


async def run(url, statement, *arguments, timeout=LIMIT_SECONDS, before=lambda: None, **options):
    with closing(Database(url, **options)) as database:
        async with database.session().use(timeout) as connection:
            before()
            return await connection.fetchval(statement, *arguments)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts a connection's bytes")
def test_slow_statements_and_transfers_outlast_the_limit_but_a_silent_connection_does_not(postgres, database_url):
    """They run together, because each takes longer than the limit."""
    size_bytes = 100_000 * (LIMIT_SECONDS + 1)

    async def scenario():
        return await asyncio.gather(
            run(database_url, "select true from pg_sleep($1)", LIMIT_SECONDS + 1),
            run(slow.route(database_url), "select length($1::bytea)", bytes(size_bytes)),
            run(slow.route(database_url), "select repeat('x', $1)", size_bytes),
            run(silent.route(database_url), "select", before=silent.silence_connections),
            return_exceptions=True,
        )

    with SlowLink(postgres.port) as slow, Proxy(postgres.port) as silent:
        slow.bytes_per_second = 100_000
        *results, error = asyncio.run(scenario())
    assert results == [True, size_bytes, "x" * size_bytes]
    assert isinstance(error, DatabaseError) and f"no response within {LIMIT_SECONDS} s" in str(error)


@pytest.mark.parametrize(("received_bytes", "timeouts"), [(100, []), (0, [2])])
def test_a_response_that_arrives_while_the_process_pauses_is_progress(monkeypatch, received_bytes, timeouts):
    world, timed_out_at = SimpleNamespace(now=0, traffic=progress.Traffic()), []
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: world.now))
    monkeypatch.setattr(progress, "read_traffic", lambda connection: world.traffic)

    async def scenario():
        watch = progress.Progress(None, 1.5, 30, lambda seconds: None, lambda: timed_out_at.append(world.now))
        world.now, world.traffic = 2, progress.Traffic(received_bytes=received_bytes)
        watch._check()
        watch.stop()

    asyncio.run(scenario())
    assert timed_out_at == timeouts


@pytest.mark.parametrize("run_loop", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_an_idle_connection_that_the_server_has_closed_is_replaced(postgres, database_url, run_loop):

    async def scenario():
        with closing(Database(database_url, limits=replace(COMMAND_LIMITS, idle_seconds=0))) as database:
            session = database.session()
            async with session.use() as first:
                pass
            postgres.sql(f"select pg_terminate_backend({session.process_id})")
            await until(first.is_closed)
            async with session.use() as second:
                return await second.fetchval("select true")

    assert run_loop(scenario())


@pytest.mark.parametrize(("lease_ms", "expected"), [(500, "5s/20s"), (10_000, "5s/20s"), (24_000, "12s/48s")])
def test_a_longer_lease_stretches_the_servers_limits(database_url, lease_ms, expected):
    limits = "select current_setting('idle_in_transaction_session_timeout') || '/' || current_setting('lock_timeout')"
    assert asyncio.run(run(database_url, limits, limits=Limits.for_lease(lease_ms))) == expected


def test_a_longer_lease_stretches_a_sessions_limit(database_url):
    stated = "select objid::integer from pg_locks where pid = pg_backend_pid() and objsubid = 2"
    assert asyncio.run(run(database_url, stated, timeout=None, limits=Limits.for_lease(30_000))) == 30


def test_after_a_slow_use_sessions_ask_other_processes_for_more_time(database_url):
    async def scenario():
        with closing(Database(database_url)) as database:
            database.note_slow_use(limit_seconds=10, seconds=12)
            async with database.session().use() as connection:
                stated = "select objid::integer from pg_locks where pid = pg_backend_pid() and objsubid = 2"
                return await connection.fetchval(stated)

    assert asyncio.run(scenario()) == 24
