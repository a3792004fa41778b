"""Brokers and commands after a database failover, and without a standby."""

import asyncio
from contextlib import ExitStack, closing

import pytest

from ottla.server.cluster.database.connector import is_standby_missing
from ottla.server.cluster.database.progress import find_working_processes
from ottla.server.cluster.database.sessions import Database
from ottla.server.server import StartError
from tests.server.cluster.services import Postgres
from tests.server.cluster.tools.harness import contents, fill, serve
from tests.support.polling import until, wait_until

pytestmark = pytest.mark.postgres

DATABASE = "ottla.cluster.database"


@pytest.fixture
def servers():
    with ExitStack() as stack:
        old = stack.enter_context(Postgres())
        old.sql("create user app; alter database postgres owner to app")  # without special rights
        new = stack.enter_context(Postgres(primary=old))
        old.require_standby()
        yield old, new


@pytest.fixture
def database_url(servers):
    return f"postgresql://app@127.0.0.1:{servers[0].port},127.0.0.1:{servers[1].port}/postgres"


def test_the_old_primary_returns(servers, tmp_path, tool, cluster_settings, seaweedfs):
    async def write(broker):
        await broker.append("orders", bytes(500_000))
        assert not (await asyncio.to_thread(tool, "health"))["problems"]
        return await contents(broker)

    old, new = servers
    serve(tmp_path / "cache", fill, cluster_settings)
    old.stop()
    new.promote()
    old.start()
    expected = serve(tmp_path / "cache", write, cluster_settings)
    assert tool("check", "--deep") == {"partitions": 6, "objects": 1, "unreferenced_objects": 0, "findings": []}
    assert not tool("accept-loss", "--yes")["losses"]
    tool("export", tmp_path / "out")
    assert serve(tmp_path / "out", contents) == expected
    assert tool("remove-broker", 1)["remaining_brokers"] == []

    new.stop()
    for words in (["health"], ["check"], ["accept-loss", "--yes"], ["export", tmp_path / "stale"]):
        message = tool(*words, code=3)
        assert "former primary" in message and "accept-loss" not in message
    with pytest.raises(StartError, match="unless the standby was promoted"):
        serve(tmp_path / "cache", contents, cluster_settings)


@pytest.mark.usefixtures("database_store")
def test_the_old_primary_returns_before_any_broker_used_the_new_one(servers, tmp_path, cluster_settings):
    old, new = servers
    serve(tmp_path / "cache", fill, cluster_settings)
    with old.stopped():
        new.promote()
    assert len(serve(tmp_path / "cache", contents, cluster_settings)) == 6


@pytest.mark.usefixtures("database_store")
def test_a_promotion_beside_running_brokers_does_not_split_the_cluster(servers, tmp_path, tool, cluster_settings):
    async def promote_by_mistake(broker):
        old.sql("alter system reset synchronous_standby_names")
        old.sql("select pg_reload_conf()")
        await asyncio.to_thread(new.promote)
        with pytest.raises(StartError, match=f"brokers are using postgresql://127.0.0.1:{old.port}/"):
            await asyncio.to_thread(serve, tmp_path / "second", contents, cluster_settings | {"node.id": "2"})
        await fill(broker)

    old, new = servers
    serve(tmp_path / "cache", promote_by_mistake, cluster_settings)
    with pytest.raises(StartError, match="lacks commits"):
        serve(tmp_path / "cache", contents, cluster_settings)
    assert "lacks commits" in tool("check", code=1)

    with old.stopped():  # the operator chooses the promoted server
        serve(tmp_path / "cache", contents, cluster_settings)
    assert tool("check")["partitions"] == 0


@pytest.mark.parametrize(("role", "names"), [("app", "*"), ("app", 'ANY 1 (other, "WalReceiver")'), ("ottla", "*")])
def test_a_backup_is_not_taken_for_the_standby(servers, database_url, names, role):
    async def states():
        """Return whether the standby is missing, and whether a commit that waits for it counts as progress."""
        with closing(Database(database_url.replace("app@", f"{role}@"))) as database:
            async with database.session().use() as connection:
                is_missing = await is_standby_missing(connection)
                if not is_missing:
                    return False, None
                other = await database.connect()
                committing = asyncio.create_task(other.execute("create table public.t ()"))
                await until(lambda: connection.fetch("select from pg_stat_activity where wait_event = 'SyncRep'"))
                is_working = other.get_server_pid() in await find_working_processes(connection)
                other.terminate()
                await asyncio.gather(committing, return_exceptions=True)
                return is_missing, is_working

    primary, standby = servers
    primary.sql(f"alter system set synchronous_standby_names = '{names}'")
    primary.sql("select pg_reload_conf()")
    with primary.streamed_to_backup():
        assert asyncio.run(states()) == (False, None)
        standby.stop()
        wait_until(lambda: primary.sql("select count(*) from pg_stat_replication") == "1")
        assert asyncio.run(states()) == (True, False)


def test_a_standby_may_be_called_backup(servers, database_url):
    async def is_missing():
        with closing(Database(database_url)) as database:
            async with database.session().use() as connection:
                return await is_standby_missing(connection)

    primary, standby = servers
    source = f"host=127.0.0.1 port={primary.port} user=ottla application_name=db-backup"
    standby.sql(f"alter system set primary_conninfo = '{source}'")
    standby.sql("select pg_reload_conf()")
    wait_until(lambda: primary.sql("select application_name, sync_state from pg_stat_replication") == "db-backup|sync")
    assert not asyncio.run(is_missing())


@pytest.mark.usefixtures("database_store")
@pytest.mark.parametrize("fault", ["stopped", "frozen"])
def test_health_names_a_lost_standby(servers, tmp_path, tool, cluster_settings, fault):
    async def lose_standby(broker):
        with standby.frozen() if fault == "frozen" else standby.stopped():
            # Health watches the lease for 3 s, and reports a commit that has waited for 2 s by then.
            waiting = "select 1 from pg_stat_activity where wait_event = 'SyncRep'"
            await until(lambda: asyncio.to_thread(primary.sql, waiting), "a commit that waits for the standby")
            problems = (await asyncio.to_thread(tool, "health", code=1))["problems"]
        assert "its synchronous standby is missing or does not respond" in problems[0]

    primary, standby = servers
    serve(tmp_path / "cache", lose_standby, cluster_settings | {"ottla.cluster.lease.ms": "3000"})
