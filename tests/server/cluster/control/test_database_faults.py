"""Brokers, `health` and `ready` when the database is full, is read-only or has lost commits."""

import asyncio
from dataclasses import replace
from uuid import uuid4

import asyncpg
import pytest

from ottla.model import TopicPartition
from ottla.server.cluster.data.maintenance import Maintenance
from ottla.server.cluster.database.sessions import Database
from ottla.server.cluster.tools.health import read_health
from ottla.server.cluster.tools.stopped import fence_stopped_brokers
from tests.server.cluster.control.harness import LARGE, SHORT_LEASE, clustered, until_reported
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("database_store", "frequent_checks")

FILL_DISK = """create function refuse() returns trigger language plpgsql as 'begin raise disk_full; end';
    create trigger refuse before insert on ottla.wal execute function refuse();
    create trigger refuse before insert on ottla.chunk for each row when (length(new.data) > 1000)
    execute function refuse()"""


@pytest.mark.parametrize("value", [b"small", LARGE], ids=["inline", "uploaded"])
@clustered
async def test_a_full_database_is_an_outage_in_which_retention_continues(nodes, monkeypatch, value):
    monkeypatch.setattr(Maintenance, "start", lambda *_: None)
    nodes.limits["upload_seconds"] = 0
    node = await nodes.start(1)
    await node.wire.create("t", configs={"retention.bytes": "1"})
    await nodes.start(2, {"auto.leader.rebalance.enable": "false"})
    log, lease_id = node.control.leadership.log, node.lease.incarnation_id
    jobs = log.leadership.maintenance
    await node.wire.append("t", b"expired")
    log.log(TopicPartition("t", 0)).roll()
    await jobs.seal()
    await node.wire.append("t", b"kept")

    await nodes.sql(FILL_DISK)
    waiting = asyncio.create_task(node.wire.append("t", value))
    await until_reported(nodes, "is full")
    assert "is full" in node.server.readiness_problems()[0]
    async with asyncio.timeout(30):
        await jobs.apply_retention()
    assert await nodes.sql("select count(*) from ottla.segment") == "0"

    await nodes.sql("drop function refuse cascade")
    await asyncio.gather(waiting, return_exceptions=True)  # on a busy machine, the request times out first
    await until(lambda: not node.server.readiness_problems())
    await until(lambda: log.offsets(TopicPartition("t", 0)).high_watermark == 3)
    assert node.lease.incarnation_id == lease_id, "the broker gave up its partitions"


@clustered
async def test_a_broker_whose_commits_are_refused_is_not_ready(nodes):
    node = await nodes.start(1)
    await node.wire.create("t")
    await nodes.sql("alter table ottla.wal add constraint refused check (false) not valid")
    waiting = asyncio.create_task(node.wire.append("t", b"v"))
    await until_reported(nodes, 'constraint "refused"')
    assert node.server.readiness_problems()
    waiting.cancel()


@pytest.mark.parametrize("scope", ["database", "role ottla in database"])
@clustered
async def test_health_and_ready_name_a_read_only_database(nodes, database_url, scope):
    node, name = await nodes.start(1, SHORT_LEASE), database_url.rpartition("/")[2]
    await nodes.sql(f"alter {scope} {name} set default_transaction_read_only = on")
    node.proxy.cut()
    node.proxy.restore()
    await until(lambda: "read-only" in "".join(node.control.problems()))
    problems = (await nodes.tool(read_health)).problems
    assert "is read-only" in problems[0]
    assert ("no broker is running" in problems) == (scope != "database"), "the brokers may have another role"


@clustered
async def test_health_passes_if_only_the_brokers_may_write(nodes, database_url):
    await nodes.sql(f"alter database {database_url.rpartition('/')[2]} set default_transaction_read_only = on")
    await nodes.start(1, {"ottla.cluster.database": f"{database_url}?options=-cdefault_transaction_read_only%3Doff"})
    assert (await nodes.tool(read_health)).problems == []


@clustered
async def test_health_only_warns_of_a_snapshot_that_keeps_old_renewals(nodes, database_url, monkeypatch):
    monkeypatch.setattr("ottla.server.cluster.tools.health.OLD_LEASE_VERSIONS", 10)
    await nodes.start(1)
    backup = await asyncpg.connect(database_url)
    nodes.cleanup.callback(backup.terminate)
    await backup.execute("begin isolation level repeatable read; select 1")

    async def health_with_warnings():
        return found if (found := await nodes.tool(read_health)).warnings else None

    health = await until(health_with_warnings)
    assert f"session {backup.get_server_pid()} (from 127.0.0.1) keeps old rows" in health.warnings[0]
    assert health.problems == []


@clustered
async def test_health_names_an_unreachable_peer_port(nodes):
    reporter, blocked = await nodes.start_all(2)
    listener = blocked.server._peer_listener
    listener.stop_accepting()
    await listener.drain(0)
    await until_reported(nodes, f"broker 1: cannot reach broker 2 at 127.0.0.1:{listener.port}")
    assert not reporter.server.readiness_problems()

    await nodes.stop(blocked)
    await until(lambda: not reporter.broker.health.problems())


async def pause_in_a_metadata_change(nodes, database, table="cluster"):
    database.limits = replace(database.limits, stall_seconds=0.2, watch_seconds=0.1)
    paused = await Database(nodes.services["ottla.cluster.database"]).connect()
    nodes.cleanup.callback(paused.terminate)
    await paused.execute(f"begin; select from {table} for update")
    await paused.prepare("select 1")


@clustered
async def test_a_paused_broker_cannot_block_a_command(nodes):
    async def fence(services):
        await pause_in_a_metadata_change(nodes, services.database)
        return await fence_stopped_brokers(services.database.session(), "an export")

    await nodes.stop(await nodes.start(1))
    assert await nodes.tool(fence)


@pytest.mark.parametrize("table", ["lease", "cluster"])
@clustered
async def test_a_paused_broker_cannot_keep_another_from_changing_its_lease(nodes, table):
    """The keeper's loop is stopped. It could not help, because the statement that waits has its session."""
    node = await nodes.start(1)
    node.control._tasks.cancel_running()
    await pause_in_a_metadata_change(nodes, node.control._services.database, table)
    keeper, lease_id = node.control._keeper, uuid4()
    await keeper.release()
    await keeper.acquire(lease_id, node.control._peer)
    assert await nodes.sql("select id from ottla.lease where not fenced") == str(lease_id)
    await nodes.crash(node)


@clustered
async def test_a_paused_broker_cannot_prevent_a_halt(nodes):
    node = await nodes.start(1)
    node.control._tasks.cancel_running()
    await pause_in_a_metadata_change(nodes, node.control._services.database)
    node.control.on_regression("commits are lost")
    await until(lambda: node.control._tasks.is_idle)
    assert await nodes.sql("select state from ottla.cluster") == "halted"


@clustered
async def test_a_broker_that_is_fenced_after_its_commits_were_lost_halts_the_cluster(nodes):
    """It learns of the fence from the metadata, before its next renewal."""
    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", b"lost")
    async with node.control._keeper._session.use():
        await nodes.sql("delete from ottla.wal; update ottla.lease set seq = 0, fenced = true")
        node.control.on_fenced()
    await until(lambda: node.control.failure.done() or node.control.is_member)
    assert "the database has 0 of this broker's 1 commits" in node.control.failure.result()
