"""A cluster on a PostgreSQL server that it shares, and whose administrator restricts it."""

import asyncio
import subprocess

import asyncpg
import pytest

from ottla.cli.commands.ready import why_not_ready
from ottla.client.admin.configs import ConfigResource
from ottla.server.cluster.database.neighbours import SnapshotHolders
from ottla.server.cluster.errors import DatabaseError
from ottla.server.cluster.tools.health import read_health
from ottla.server.engines.base import StartError
from tests.server.cluster.control.harness import SHORT_LEASE, clustered
from tests.support.polling import until
from tests.support.process import OTTLA

pytestmark = pytest.mark.usefixtures("database_store", "frequent_checks")


@pytest.fixture
def role(postgres, database_url, cluster_settings):
    """The name of an ordinary role, which brokers and tools then use."""
    name = database_url.rpartition("/")[2]
    postgres.sql(f"create user {name}; grant create on database {name} to {name}")
    cluster_settings["ottla.cluster.database"] = database_url.replace("ottla@", f"{name}@")
    return name


@clustered
async def test_a_publication_of_the_clusters_tables_is_named(nodes, caplog):
    await nodes.sql("create table shop (id int); create publication harmless for table shop")
    await nodes.sql("create publication warehouse for all tables")
    await nodes.start(1)
    health = await nodes.tool(read_health)
    assert (health.problems, ["'warehouse'" in one for one in health.warnings]) == ([], [True])
    assert health.warnings[0] in caplog.text


@clustered
async def test_a_broker_with_another_search_path_may_create_a_cluster_or_return_but_not_join(
    nodes, database_url, caplog
):
    staging = {"ottla.cluster.database": f"{database_url}?options=-csearch_path%3Dstaging"}
    await nodes.stop(await nodes.start(1, staging))
    with pytest.raises(StartError, match="only one cluster"):
        await nodes.start(2, staging)
    caplog.clear()
    await nodes.start(1, staging)
    assert "only one cluster" in caplog.text
    assert [broker.node_id for broker in (await nodes.tool(read_health)).brokers] == [1]


@clustered
async def test_health_works_without_seeing_other_sessions(nodes, role, database_url):
    await asyncio.to_thread(nodes.postgres.sql, "revoke select on pg_stat_activity from public", database_url)
    await nodes.start(1)
    assert (await nodes.tool(read_health)).problems == []


@clustered
async def test_an_ordinary_role_names_only_a_transaction_that_it_has_seen_last(nodes, role, database_url):
    own = await asyncpg.connect(nodes.services["ottla.cluster.database"])
    neighbour = await asyncpg.connect(database_url)
    for connection in (own, neighbour):
        nodes.cleanup.callback(connection.terminate)
    looked_at = iter([0, 5, 10])
    holders = SnapshotHolders(lambda: next(looked_at))
    for ending in ("commit", "select"):
        await neighbour.execute("begin isolation level repeatable read; select 1")
        assert await holders.describe_oldest(own, 5, transactions=0) is None
        await neighbour.execute(ending)
    assert await holders.describe_oldest(own, 5, transactions=0) == f"database session {neighbour.get_server_pid()}"


@clustered
async def test_ready_names_the_databases_refusal_instead_of_guessing(nodes, role):
    node = await nodes.start(1, SHORT_LEASE)
    await asyncio.to_thread(nodes.postgres.sql, f"alter user {role} nologin")
    node.proxy.cut()
    node.proxy.restore()
    await until(lambda: "not permitted to log in" in "".join(node.control.problems()))
    assert "not permitted to log in" in str(await why_not_ready(node.server.address, 30))


@clustered
async def test_health_names_a_lost_standby_as_a_cause_of_too_many_connections(nodes, role):
    await asyncio.to_thread(nodes.postgres.sql, f"alter user {role} connection limit 0")
    with pytest.raises(DatabaseError, match=r"too many connections .*a lost synchronous standby"):
        await nodes.tool(read_health)


@clustered
async def test_a_cap_that_is_set_at_run_time_shows_in_health_with_the_usage(nodes):
    async def health_with_cap():
        return found if (found := await nodes.tool(read_health)).cap_bytes else None

    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", bytes(1000))
    await (await nodes.admin(node)).alter_configs(
        {ConfigResource.broker(None): {"ottla.cluster.max.total.bytes": "5000000"}}
    )
    health = await until(health_with_cap)
    assert health.cap_bytes == 5_000_000
    assert 1000 < health.size_bytes < health.occupied_bytes < health.table_bytes


@clustered
async def test_setting_the_single_brokers_cap_names_the_clusters(nodes, caplog):
    node = await nodes.start(1)
    words = ["configs", "set", "broker", "default", "ottla.log.max.total.bytes=5000000", "-b", node.server.address]
    done = await asyncio.to_thread(subprocess.run, [*OTTLA, *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "set ottla.cluster.max.total.bytes" in done.stderr
    assert "set ottla.cluster.max.total.bytes" in caplog.text
