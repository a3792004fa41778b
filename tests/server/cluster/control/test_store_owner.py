"""A copy of the database may use the store only in place of a stopped original."""

import asyncio
import itertools
import json
import shutil
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from ottla.cli.common.cluster_services import DATABASE, STORE
from ottla.server.cluster.control.leases import find_silent_leases
from ottla.server.cluster.control.startup import rule_out_store_copy
from ottla.server.cluster.errors import ClusterError, DatabaseError, MissingObject, NotOwner
from ottla.server.cluster.services import MARKER_KEY, open_services
from ottla.server.cluster.store_owner import CLAIM_KEY, Claimant, verify_owner
from ottla.server.cluster.tools.health import read_health
from ottla.server.server import StartError
from tests.server.cluster.control.harness import LARGE, clustered
from tests.server.cluster.services import Postgres
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("seaweedfs")


async def back_up(nodes):
    return await asyncio.to_thread(nodes.postgres.copy_database, nodes.services[DATABASE])


async def start_production(nodes, *, claims_every):
    nodes.limits["round_seconds"] = min(claims_every, 75)
    node = await nodes.start(1, {"ottla.cluster.lease.ms": "300000"})
    await node.wire.create("t")
    await node.wire.append("t", LARGE)
    return node


async def collect(node):
    jobs = node.control.leadership.log.leadership.maintenance
    await jobs.collector.find_orphans()
    await jobs.collector.collect()


@clustered
async def test_a_drill_is_refused_while_production_runs(nodes):
    production = await start_production(nodes, claims_every=0.1)
    nodes.services[DATABASE] = await back_up(nodes)
    await nodes.sql("update ottla.lease set timeout_ms = 1")

    with pytest.raises(ClusterError, match="brokers are using"):
        await nodes.accept_loss()
    with pytest.raises(StartError, match="outdated copy"):
        await nodes.start(2)

    assert "outdated copy" in (await nodes.tool(read_health)).problems[0]
    assert await production.wire.append("t", LARGE) == 1


@clustered
async def test_a_physical_copy_with_the_latest_claim_waits_for_the_next_one(nodes, monkeypatch):
    production = await start_production(nodes, claims_every=600)
    copy = await asyncio.to_thread(nodes.cleanup.enter_context, Postgres(primary=nodes.postgres))
    await asyncio.to_thread(copy.promote)
    url = nodes.services[DATABASE].replace(f":{nodes.postgres.port}/", f":{copy.port}/")

    async def claim_meanwhile(session):
        await production.control._monitor.probes.claim_store()
        return set()

    monkeypatch.setattr("ottla.server.cluster.control.startup.find_silent_leases", claim_meanwhile)
    with pytest.raises(StartError, match="outdated copy"):
        await nodes.start(2, {DATABASE: url})


@clustered
async def test_a_copy_with_the_default_lease_outwaits_a_late_claim(nodes, monkeypatch):
    await nodes.stop(await nodes.start(1))
    await nodes.sql("update ottla.lease set fenced = false, timeout_ms = 3000")
    seconds = itertools.count()
    monkeypatch.setattr("ottla.server.cluster.control.leases.time", SimpleNamespace(monotonic=seconds.__next__))
    assert await nodes.tool(lambda services: find_silent_leases(services.database.session()))
    assert next(seconds) > 10


@clustered
async def test_a_dump_from_just_before_a_crash_is_refused(nodes):
    production = await start_production(nodes, claims_every=600)
    nodes.services[DATABASE] = await back_up(nodes)
    await nodes.sql("update ottla.lease set timeout_ms = 1")
    await production.wire.append("t", LARGE)
    await nodes.crash(production)
    for _ in range(2):
        with pytest.raises(StartError, match="outdated copy"):
            await nodes.start(2)


@clustered
async def test_a_stopped_cluster_moves_to_another_database_and_retires_the_first(nodes):
    await nodes.stop(await start_production(nodes, claims_every=600))
    moved = await nodes.start(1, {DATABASE: await back_up(nodes)})
    assert await moved.wire.append("t", b"v") == 1
    with pytest.raises(StartError, match="outdated copy"):
        await nodes.start(2)


@clustered
async def test_a_mistaken_takeover_keeps_the_newer_objects_and_can_be_undone(nodes):
    production = await start_production(nodes, claims_every=0.1)
    original, nodes.services[DATABASE] = nodes.services[DATABASE], await back_up(nodes)
    await production.wire.append("t", LARGE)
    await nodes.stop(production)

    assert (await nodes.accept_loss()).held_objects >= 1
    drill = await nodes.start(1, {"ottla.cluster.delete.delay.ms": "0"})
    await collect(drill)
    await nodes.stop(drill)

    nodes.services[DATABASE] = original
    assert (await nodes.accept_loss()).losses == []
    production = await nodes.start(1)
    await until(lambda: production.led("t"))
    assert await production.wire.read_all("t") == [(0, LARGE), (1, LARGE)]


async def claim(services):
    await Claimant(services, services.database.session(), 0).claim()


@clustered
async def test_a_replaced_database_deletes_nothing(nodes):
    old = await start_production(nodes, claims_every=600)
    await nodes.sql("insert into ottla.garbage values ('key', '2000-01-01')")
    nodes.services[DATABASE] = await back_up(nodes)
    await nodes.tool(claim)
    with pytest.raises(NotOwner):
        await old.control.leadership.log.leadership.maintenance.collector.collect()


@clustered
async def test_a_broker_rewrites_an_empty_claim_and_halts_at_a_foreign_one(nodes):
    node = await start_production(nodes, claims_every=0.1)
    store = node.control._services.store
    await store.replace(CLAIM_KEY, b"")
    await until(lambda: store.get(CLAIM_KEY))
    assert not node.control.failure.done()

    async def take_over():  # repeated, because a claim of the broker may be in flight
        await nodes.tool(claim)
        return node.control.failure.done()

    nodes.services[DATABASE] = await back_up(nodes)
    await until(take_over)
    assert "halting the cluster" in node.control.failure.result()


@pytest.mark.parametrize("accepts_loss", [False, True])
@clustered
async def test_a_drill_on_a_stopped_cluster_deletes_none_of_its_objects(nodes, accepts_loss):
    await nodes.stop(await start_production(nodes, claims_every=0.1))
    original, nodes.services[DATABASE] = nodes.services[DATABASE], await back_up(nodes)
    if accepts_loss:
        await nodes.accept_loss()
    drill = await nodes.start(1, {"ottla.cluster.delete.delay.ms": "0"})
    await drill.wire.append("t", LARGE)
    own_key = await nodes.sql("select object_key from ottla.wal join ottla.lease on id = wal.lease where not fenced")
    await (await nodes.admin(drill)).delete_topic("t")
    await collect(drill)
    await nodes.stop(drill)
    with pytest.raises(MissingObject):
        await drill.control._services.store.get(own_key)

    nodes.services[DATABASE] = original
    assert (await nodes.accept_loss()).losses == []


@clustered
async def test_the_database_of_running_brokers_is_refused_with_a_copy_of_the_store(nodes, tmp_path):
    nodes.limits["report_seconds"] = 100
    store, alias, copy = (tmp_path / name for name in ("store", "alias", "copy"))
    store.mkdir()
    alias.symlink_to(store)
    nodes.services[STORE] = store.as_uri()
    production = await start_production(nodes, claims_every=0.1)
    shutil.copytree(store, copy, ignore=shutil.ignore_patterns("*#*"))  # uploads in progress
    await production.wire.append("t", LARGE)
    await nodes.start(2, {STORE: alias.as_uri()})

    nodes.limits["claim_seconds"] = 0.3
    expired = json.loads((copy / CLAIM_KEY).read_text()) | {"valid_ms": 0}  # or each refusal waits as long as a report
    (copy / CLAIM_KEY).write_text(json.dumps(expired))
    nodes.services[STORE] = copy.as_uri()
    with pytest.raises(ClusterError, match="only a copy of the store"):
        await nodes.accept_loss()
    with pytest.raises(StartError, match="only a copy of the store"):
        await nodes.start(3)


@clustered
async def test_a_store_whose_claims_come_slowly_is_not_taken_for_a_copy(nodes):
    nodes.limits["claim_seconds"] = 0
    production = await start_production(nodes, claims_every=600)
    probes, services = production.control._monitor.probes, production.control._services
    probes._claimant._valid_ms = 0
    async with probes._session.use():
        slow_claim = asyncio.create_task(probes._claimant.claim())
        await asyncio.sleep(0.3)
    await slow_claim
    assert (await probes._claimant.claim()).valid_ms > 1000

    probes._claimant._valid_ms = 600_000
    await probes._claimant.claim()
    reads = services.store.requests["get"]
    check = asyncio.create_task(rule_out_store_copy(services, services.database.session(), trusts_address=False))
    await until(lambda: check.done() or services.store.requests["get"] >= reads + 3)
    await probes._claimant.claim()
    await check


@pytest.mark.postgres
def test_a_former_primary_is_not_taken_for_a_copy(tmp_path):
    async def scenario():
        url = old.create_database()
        behind = await open_services(url, tmp_path.as_uri())
        new.promote()
        ahead = await open_services(url.replace(f":{old.port}/", f":{new.port}/"), tmp_path.as_uri())
        with closing(behind.database), closing(ahead.database):
            await claim(ahead)
            behind.database.limits = replace(behind.database.limits, query_seconds=0.5)
            with pytest.raises(DatabaseError, match="no response"):
                await verify_owner(behind, behind.database.session())

    with Postgres() as old, Postgres(primary=old) as new:
        old.require_standby()
        asyncio.run(scenario())


@clustered
async def test_an_emptied_bucket_is_an_outage(nodes):
    node = await start_production(nodes, claims_every=0.1)

    async def is_reported():  # repeated, because a claim of the broker may be in flight
        await node.control._services.store.delete([MARKER_KEY, CLAIM_KEY])
        return "emptied or replaced" in "".join(node.server.readiness_problems())

    await until(is_reported)


@clustered
async def test_an_expired_marker_is_written_again_by_a_running_or_a_starting_broker(nodes, caplog):
    node = await start_production(nodes, claims_every=0.1)
    store = node.control._services.store
    marker = await store.get(MARKER_KEY)
    await store.delete([MARKER_KEY])
    await until(lambda: "lifecycle rule" in caplog.text)
    assert await store.get(MARKER_KEY) == marker
    assert any("lifecycle rule" in one.message and not one.is_outage for one in node.broker.health.problems())

    await nodes.stop(node)
    await store.delete([MARKER_KEY])
    await nodes.stop(await nodes.start(1))
    assert await store.get(MARKER_KEY) == marker

    await store.delete([MARKER_KEY])
    await nodes.sql("delete from ottla.claim")  # now nothing shows whose store this is
    with pytest.raises(StartError, match="is not the store of cluster") as refusal:
        await nodes.start(1)
    assert str(refusal.value).endswith(marker.decode())


@clustered
async def test_garbage_whose_row_was_restored_is_kept(nodes):
    node = await start_production(nodes, claims_every=600)
    key = await nodes.sql(
        "insert into ottla.garbage select object_key, '2000-01-01' from ottla.wal returning object_key"
    )
    await collect(node)
    assert LARGE in await node.control._services.store.get(key)
    assert await nodes.sql(f"select count(*) from ottla.garbage where object_key = '{key}'") == "0"
