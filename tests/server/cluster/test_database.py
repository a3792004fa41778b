"""Database connections: URLs, silent hosts and connections, stalls and poolers."""

import asyncio
import time
from contextlib import closing, suppress
from dataclasses import replace

import asyncpg
import pytest

from ottla.server.cluster.database import stalled_sessions
from ottla.server.cluster.database.sessions import Database
from ottla.server.cluster.database.url import parse_database_url
from ottla.server.cluster.errors import ClusterError, DatabaseError
from ottla.server.cluster.limits import COMMAND_LIMITS
from ottla.server.cluster.services import open_services
from tests.server.cluster.proxy import Proxy
from tests.server.cluster.services import PgBouncer, Postgres
from tests.server.cluster.tools.harness import contents, fill, serve
from tests.support.polling import until
from tests.support.ports import find_free_port


async def query(session, statement="select 1", timeout=60):
    async with session.use(timeout) as connection:
        return await connection.fetchval(statement)


def run(url, scenario, **limits):
    async def main():
        with closing(Database(url, limits=replace(COMMAND_LIMITS, **limits))) as database:
            return await scenario(database)

    return asyncio.run(main())


def show(url, setting):
    return run(url, lambda database: query(database.session(), f"show {setting}"))


@pytest.mark.parametrize(
    ("url", "hosts"),
    [
        ("postgres://u:p@a,b:6,[::1]:7/d", ["u:p@a", "u:p@b:6", "u:p@[::1]:7"]),
        ("postgresql:///d?host=a,::1&port=6,7", ["a:6", "[::1]:7"]),
        ("postgresql://a,b/d?port=6", ["a:6", "b:6"]),
        ("postgresql:///d?host=/run/db", ["%2Frun%2Fdb"]),
        ("postgresql://a:6/d?hostaddr=127.0.0.1", ["127.0.0.1:6"]),
        ("postgresql:///d", [""]),
    ],
)
def test_each_host_gets_its_own_url(url, hosts):
    assert list(parse_database_url(url).host_urls) == [f"postgresql://{one}/d?application_name=ottla" for one in hosts]


@pytest.mark.parametrize(
    ("rest", "name"),
    [
        ("u:p@a:6/d?host=b", "host"),
        ("u:p@a,b/d?host=a", "host"),
        (":6/d?host=b", "host"),
        ("a:6/d?port=7", "port"),
        ("a:6,b/d?port=7", "port"),
        ("a:6/d?port=", "port"),
        ("a/d?dbname=e", "dbname"),
        ("a/?dbname=e", "dbname"),
        ("a/d?dbname=", "dbname"),
        ("u@a/d?user=v", "user"),
        ("u:hunter1@a/d?password=hunter2", "password"),
        ("u@a/d?password=hunter+2", "password"),
        ("u@a/d?passfile=/a+b", "passfile"),
        ("u:p+q@a:6/d+e?host=a&port=6&user=u&password=p%2Bq&dbname=d%2Be&application_name=a+b", None),
        ("[::1],b:6?host=::1,b&port=6&user=u&password=p%20q&dbname=d", None),
        ("/d?host=a,b&port=6,7", None),
    ],
)
def test_a_url_that_libpq_reads_differently_is_ambiguous(rest, name):
    found = parse_database_url(f"postgresql://{rest}").ambiguities
    assert [name in one and "hunter" not in one for one in found] == ([True] if name else [])


@pytest.mark.parametrize(
    "url",
    [
        "ottla@127.0.0.1:{port}/postgres?dbname=template1",
        "ottla@127.0.0.1:{port}/?dbname=template1",
        "ottla@127.0.0.1:{port}?dbname=template1",
        "ottla@127.0.0.1:{port}/postgres?dbname=postgres&user=ottla",
        "ottla@127.0.0.1:{port}/postgres?user=pg_monitor",
        "127.0.0.1:{port}/postgres?user=ottla",
        "ottla@127.0.0.1:{port}/postgres?port={closed}",
        "ottla@127.0.0.1:{closed}/postgres?port={port}",
        "ottla@127.0.0.1/postgres?port={port}",
        "ottla@127.0.0.1:{port}/postgres?host={folder}",
        "ottla@/postgres?host=127.0.0.1&port={port}",
        "ottla@127.0.0.1:{port}/postgres?options=-cottla.x%3Da+-cottla.y%3Db",
        "ottla@127.0.0.1:{port}/postgres?options=-cottla.x%3Da%2Bb",
    ],
)
def test_a_url_is_ambiguous_exactly_if_psql_gets_another_session(postgres, url):
    url = "postgresql://" + url.format(port=postgres.port, closed=find_free_port(), folder=postgres.directory)
    session = "select concat(current_database(), '/', session_user, '/', current_setting('ottla.x', true))"
    ours = theirs = None
    with suppress(DatabaseError):
        ours = run(url, lambda database: query(database.session(), session))
    with suppress(RuntimeError):
        theirs = postgres.sql(session, url)
    assert ours or theirs
    assert bool(parse_database_url(url).ambiguities) == (ours != theirs)


@pytest.mark.parametrize(
    ("parameters", "schema"),
    [
        ("options=-csearch_path%3Dstaging", "staging"),
        ("options=-c%20SEARCH_PATH%3D%22staging%22,ottla%20-cwork_mem%3D9MB", "staging"),
        ("options=--search-path%3Dstaging", "staging"),
        ("search_path=staging", "staging"),
        ("options=-csearch_path%3Dottla,public", None),
        ("options=-cwork_mem%3D9MB", None),
    ],
)
def test_another_schema_is_recognised_in_any_spelling(parameters, schema):
    assert parse_database_url(f"postgresql://a/d?{parameters}").other_schema == schema


@pytest.mark.parametrize("parameter", ["channel_binding=require", "require_auth=md5", "connect_timeout=soon"])
def test_a_parameter_that_cannot_be_honoured_is_refused_by_name(parameter):
    with pytest.raises(ClusterError, match=parameter.partition("=")[0]):
        parse_database_url(f"postgresql://127.0.0.1/d?{parameter}")


def test_libpq_parameters_are_accepted_but_cannot_weaken_commits(database_url):
    url = (
        f"{database_url}?connect_timeout=10&keepalives=1&keepalives_idle=5&channel_binding=prefer&gssencmode=disable"
        "&target_session_attrs=read-write&application_name=east&options=-c%20synchronous_commit%3Doff%20-cwork_mem%3D9MB"
    )
    assert [show(url, name) for name in ("synchronous_commit", "application_name", "work_mem")] == ["on", "east", "9MB"]


@pytest.mark.postgres
def test_tls_verifies_the_name_of_each_host():
    with Postgres() as server:
        rest = f"{server.port}/postgres?sslmode=verify-full&sslrootcert={server.enable_tls()}"
        with pytest.raises(DatabaseError, match="certificate verify failed"):
            show(f"postgresql://ottla@localhost:{rest}", "ssl")
        assert show(f"postgresql://ottla@localhost:{server.port},127.0.0.1:{rest}", "ssl") == "on"


def test_a_url_with_ssl_true_never_connects_without_tls(database_url):
    with pytest.raises(DatabaseError, match="rejected SSL"):
        show(f"{database_url}?ssl=true", "ssl")


@pytest.mark.postgres
def test_the_systems_certificates_always_verify_the_name_of_the_host(monkeypatch):
    """Anyone can get a certificate from one of those authorities, for a name of their own."""
    with Postgres() as server:
        monkeypatch.setenv("SSL_CERT_FILE", str(server.enable_tls()))
        rest = f"{server.port}/postgres?sslrootcert=system"
        assert show(f"postgresql://ottla@127.0.0.1:{rest}", "ssl") == "on"
        with pytest.raises(DatabaseError, match="certificate verify failed"):
            show(f"postgresql://ottla@localhost:{rest}", "ssl")
        with pytest.raises(ClusterError, match="needs sslmode=verify-full"):
            show(f"postgresql://ottla@localhost:{rest}&sslmode=require", "ssl")


def test_a_read_only_host_is_used_only_if_it_is_the_only_one(postgres, database_url):
    postgres.sql(f"alter database {database_url.rpartition('/')[2]} set default_transaction_read_only = on")
    assert show(database_url, "transaction_read_only") == "on"
    with pytest.raises(DatabaseError, match="read-only"):
        show(database_url.replace("@", f"@127.0.0.1:{postgres.port},"), "transaction_read_only")


def test_all_sessions_leave_a_silent_host_together(postgres, database_url):
    async def scenario(database):
        waiting = database.session()
        async with waiting.use(600) as connection:
            first.responses.clear()
            assert await query(database.session()) == 1
            await connection.execute("select")

    with Proxy(postgres.port) as first, pytest.raises(DatabaseError, match="another host"):
        run(database_url.replace("@", f"@127.0.0.1:{find_free_port()},127.0.0.1:{first.port},"), scenario)


def test_a_primary_whose_standby_was_promoted_is_left_for_good(postgres):
    async def scenario(database):
        session = database.session()
        with pytest.raises(DatabaseError, match="no response"):
            await query(session, "create table public.waits_for_the_standby ()", timeout=0.2)
        assert await query(session, "select inet_server_port()") == new.port
        new.stop()
        with pytest.raises(DatabaseError, match="former primary"):
            await query(database.session())
        second.target_port = postgres.port  # another installation, as after pg_upgrade
        assert await query(database.session(), "select inet_server_port()") == postgres.port

    with Postgres() as old, Postgres(primary=old) as new, Proxy(new.port) as second:
        old.require_standby()
        new.promote()
        url = f"postgresql://ottla@127.0.0.1:{old.port},127.0.0.1:{second.port}/postgres"
        run(url, scenario, next_host_seconds=60)  # or a slow connect lets the other host win


@pytest.mark.parametrize("sslmode", ["prefer", "disable"])
def test_a_slow_lookup_does_not_count_as_connecting(database_url, slow_lookups, sslmode):
    url = f"{database_url.replace('127.0.0.1', slow_lookups.name)}?sslmode={sslmode}"
    slow_lookups.seconds = 2.6
    assert run(url, lambda database: query(database.session()), connect_seconds=2.5) == 1


def test_a_lookup_that_hangs_fails_at_its_own_limit(database_url, slow_lookups):
    with pytest.raises(DatabaseError, match="timed out"):
        run(database_url.replace("127.0.0.1", slow_lookups.name), Database.connect, lookup_seconds=0.05)


def test_an_idle_connection_that_went_silent_is_replaced_before_use(postgres, database_url):
    async def scenario(database):
        session = database.session()
        await query(session)
        proxy.silence_connections()
        assert await query(session, timeout=10) == 1

    with Proxy(postgres.port) as proxy:
        run(proxy.route(database_url), scenario, idle_seconds=0, ping_seconds=0.1)


def test_a_timeout_between_two_steps_of_a_query_is_a_database_error(database_url):
    async def scenario(database):
        session, loop = database.session(), asyncio.get_running_loop()
        with pytest.raises(DatabaseError, match="no response"):
            async with session.use(60) as connection:
                loop.call_soon(time.sleep, 0.3)  # the first response and the timeout arrive together
                loop.call_later(0.1, session.interrupt, "no response")
                await connection.fetch("select $1::uuid[]", [])
        assert await query(session) == 1

    run(database_url, scenario)


def test_commits_are_synchronous_behind_a_session_pooler(postgres, database_url, tmp_path):
    role = database_url.rpartition("/")[2]  # without special rights, as on a managed service
    postgres.sql(f"create user {role}; alter database {role} owner to {role}")
    postgres.sql(f"alter user {role} set synchronous_commit = off")
    with PgBouncer(postgres, "session", role) as pooler:
        settings = {"ottla.cluster.database": pooler.route(database_url), "ottla.cluster.store": tmp_path.as_uri()}
        serve(tmp_path / "cache", fill, settings)
        assert len(serve(tmp_path / "cache", contents, settings)) == 6
        assert show(pooler.route(database_url), "synchronous_commit") == "on"


@pytest.mark.parametrize("mode", ["transaction", "statement"])
def test_a_pooler_that_shares_sessions_is_refused_before_they_are_changed(postgres, database_url, tmp_path, mode):
    # PgBouncer sets the two excluded parameters for each client.
    changes = """select name from pg_settings
        where source = 'session' and name not in ('application_name', 'client_encoding')
        union all select name from pg_prepared_statements
        union all select mode from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()"""
    with PgBouncer(postgres, mode) as pooler:
        with pytest.raises(ClusterError, match="pool_mode=session"):
            asyncio.run(open_services(pooler.route(database_url), tmp_path.as_uri()))
        assert postgres.sql(changes, pooler.route(database_url)) == ""


def test_only_ottlas_stalled_sessions_are_ended(database_url):
    async def stall(connection):
        await connection.execute("begin; select pg_current_xact_id()")
        await connection.prepare("select 1")

    async def scenario(database):
        foreign, own, reader = await asyncpg.connect(database_url), await database.connect(), await database.connect()
        await asyncio.gather(stall(foreign), stall(own), reader.prepare("select 1"))

        async def has_ended():
            async with database.session().use() as connection:
                await stalled_sessions.end_stalled_sessions(connection, replace(COMMAND_LIMITS, stall_seconds=0))
            return own.is_closed()

        await until(has_ended)
        for connection in (foreign, reader):
            assert await connection.fetchval("select 1") == 1
            await connection.close()

    run(database_url, scenario)


def test_a_session_that_cannot_send_its_result_is_ended_once_its_process_has_given_up(postgres, database_url):
    """The proxy hides the loss from the server's kernel, as a pooler does."""

    async def download(session, timeout, responses):
        async with session.use(timeout) as connection:
            if timeout == 60:  # its process has been paused for the rest
                await session._state_limit(connection, 0)
            await responses.wait()
            proxy.responses.clear()
            return await connection.execute("select repeat('x', 1000000) from generate_series(1, 32)")

    async def scenario(database):
        responses = asyncio.Barrier(2)
        limits = replace(COMMAND_LIMITS, stall_seconds=0, long_query_seconds=60)
        lost, slow = (asyncio.create_task(download(database.session(), one, responses)) for one in (60, 600))
        with closing(Database(database_url)) as other:
            session = other.session()
            blocked = "select count(*) from pg_stat_activity where wait_event = 'ClientWrite'"

            async def has_blocked(count):
                return await query(session, blocked) == count

            await until(lambda: has_blocked(2))
            async with session.use() as connection:
                await stalled_sessions.end_stalled_sessions(connection, limits)
            await until(lambda: has_blocked(1), seconds=20)
        proxy.restore()
        assert await slow == "SELECT 32"
        with pytest.raises(DatabaseError):
            await lost

    with Proxy(postgres.port) as proxy:
        run(proxy.route(database_url), scenario)


@pytest.mark.parametrize("has_schema", [False, True])
def test_the_error_for_a_role_without_privileges_has_a_statement_that_grants_them(postgres, database_url, has_schema):
    role = f"role_{database_url.rpartition('_')[2]}"
    postgres.sql(f"create role {role} login; {'create schema ottla' if has_schema else ''}", database_url)
    url = database_url.replace("//ottla@", f"//{role}@")
    with pytest.raises(ClusterError, match=f"the role {role} may not create") as refusal:
        asyncio.run(open_services(url, "database"))
    postgres.sql(str(refusal.value).split("`")[-2], database_url)
    assert asyncio.run(open_services(url, "database")).state == "active"
