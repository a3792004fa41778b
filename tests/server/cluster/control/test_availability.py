"""A broker serves its partitions, or gives them up and says so."""

import asyncio
import errno
import os
from concurrent.futures import Future
from unittest.mock import AsyncMock

import pytest

from ottla.cli.commands.ready import why_not_ready
from ottla.client import Admin, ClusterSettings, Consumer
from ottla.client.errors import ConnectionLost
from ottla.model import TopicPartition
from ottla.server.cluster.control.probes import Probes
from ottla.server.cluster.errors import ClusterError, DatabaseError, StoreError
from ottla.server.cluster.limits import COMMAND_LIMITS
from ottla.server.cluster.store.object_store import ObjectStore
from ottla.server.cluster.tools.removal import remove_broker
from tests.server.cluster.control.harness import LARGE, SHORT_LEASE, clustered, until_reported
from tests.server.cluster.proxy import EXPIRED_TOKEN, Proxy
from tests.support.polling import until
from tests.support.process import started

STORE = "ottla.cluster.store"
pytestmark = pytest.mark.usefixtures("frequent_checks")


async def gives_up_and_returns(nodes, faulty, healthy, reason, repair):
    await until(lambda: len(healthy.led("t")) == 2)
    await until_reported(nodes, reason)
    assert reason in "".join(faulty.server.readiness_problems())
    for partition in range(2):
        await healthy.wire.append("t", LARGE, partition=partition)
    assert not faulty.control.is_member
    repair()
    await until(lambda: faulty.led("t") and not faulty.server.readiness_problems())


@clustered
async def test_a_broker_with_expired_credentials_yields_only_to_a_healthy_peer(nodes, seaweedfs):
    proxy = nodes.cleanup.enter_context(Proxy(seaweedfs.port))
    faulty = await nodes.start(1, {STORE: proxy.route(nodes.services[STORE])})
    await faulty.wire.create("t", partitions=2)
    proxy.cut(EXPIRED_TOKEN)
    await until_reported(nodes, "credentials have expired")
    assert await faulty.wire.append("t", b"needs only the database") == 0
    await gives_up_and_returns(nodes, faulty, await nodes.start(2), "credentials have expired", proxy.restore)


@clustered
async def test_a_broker_that_can_renew_its_lease_but_not_connect_yields(nodes):
    faulty, healthy = await nodes.start_all(2)
    faulty.proxy.is_down = True
    await healthy.wire.create("t", partitions=2)
    await gives_up_and_returns(nodes, faulty, healthy, "cannot connect", faulty.proxy.restore)


@pytest.mark.parametrize("damage", [os.remove, lambda path: os.truncate(path, 0)], ids=["deleted", "truncated"])
@clustered
async def test_a_consumer_gets_the_records_of_a_cached_file_that_is_lost(nodes, database_store, damage):
    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", b"old")
    lease_id = node.lease.incarnation_id
    damage(node.control.leadership.log.log(TopicPartition("t", 0)).active.file.path)
    async with Consumer(node.server.address, auto_offset_reset="earliest") as consumer:
        await consumer.assign([("t", 0)])
        assert (await consumer.next_record(30_000)).value == b"old"
    assert await node.wire.append("t", b"new") == 1
    assert node.lease.incarnation_id == lease_id, "the broker gave up all its partitions"


@clustered
async def test_a_broker_with_a_full_cache_disk_stays_out(nodes):
    def full():
        raise OSError(errno.ENOSPC, "No space left")

    faulty, healthy = await nodes.start_all(2)
    await healthy.wire.create("t", partitions=2)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(faulty.control._monitor.probes, "_probe_cache", full)
        await gives_up_and_returns(nodes, faulty, healthy, "No space left", patch.undo)


@clustered
async def test_the_only_broker_returns_although_its_large_probes_fail(nodes, database_store, monkeypatch):
    node = await nodes.start(1)
    monkeypatch.setattr(node.control._services.store, "probe", AsyncMock(side_effect=DatabaseError("too slow")))
    node.control.on_storage_failure("a write to the cache failed")
    await until(lambda: node.control.is_member)


@pytest.mark.parametrize("cause", ["fenced", "storage"])
@clustered
async def test_absences_grow_while_a_fault_recurs_and_end_with_the_last_peer(nodes, database_store, cause):
    nodes.limits |= {"absences_seconds": (0.2, 600), "report_seconds": 100}
    faulty, healthy = await nodes.start_all(2)
    await faulty.control._monitor.report()
    for _ in range(2):
        lease_id = await until(lambda: faulty.lease.incarnation_id)
        await nodes.expire(faulty) if cause == "fenced" else faulty.control.on_storage_failure("the disk is too small")
        await until(lambda ended=lease_id: faulty.lease.incarnation_id != ended)
    await asyncio.sleep(1)  # five times the first absence
    assert "joining again after at least 600 s" in faulty.control.problems()[0]
    with pytest.raises(ClusterError, match="is running"):
        await nodes.tool(remove_broker, faulty.id)
    await nodes.stop(healthy)
    await until(lambda: faulty.control.is_member)


@pytest.mark.parametrize("is_refused", [False, True])
@clustered
async def test_an_unreadable_object_is_reported_and_spares_other_topics(nodes, seaweedfs, monkeypatch, is_refused):
    nodes.limits |= {"load_seconds": 0, "reload_seconds": 0.2}
    node, store, get_range = await nodes.start(1), ObjectStore(nodes.services[STORE]), ObjectStore.get_range
    for topic in ("corrupt", "intact"):
        await node.wire.create(topic)
        await node.wire.append(topic, LARGE)
    await nodes.stop(node)
    key = await nodes.sql("select object_key from ottla.wal order by seq limit 1")
    content = await store.get(key)
    await store.replace(key, b"")

    async def refuse(self, wanted, *arguments):
        if is_refused and wanted == key:
            raise StoreError("access denied")
        return await get_range(self, wanted, *arguments)

    monkeypatch.setattr(ObjectStore, "get_range", refuse)
    node = await nodes.start(1)
    await until(lambda: node.led("intact"))
    await until_reported(nodes, "corrupt-0 has been loading" if is_refused else "empty or truncated")
    if is_refused:
        await until_reported(nodes, f"cannot load corrupt-0: access denied (object {key})")
    assert node.broker.health.offline_partitions() == {TopicPartition("corrupt", 0)}

    await store.replace(key, content)
    monkeypatch.setattr(ObjectStore, "get_range", get_range)
    await until(lambda: node.led("corrupt") and not node.server.readiness_problems())


@pytest.mark.parametrize("turns", range(6))
def test_a_probe_of_the_cache_never_swallows_a_cancellation(turns):
    """Otherwise the broker would not exit on SIGTERM."""

    async def scenario():
        finished = Future()
        finished.set_result(None)
        asyncio.get_running_loop().run_in_executor = lambda *_: asyncio.wrap_future(finished)
        probes = Probes.__new__(Probes)
        probes._probe_cache, probes._limits = None, COMMAND_LIMITS
        probing = asyncio.create_task(probes.cache())
        for _ in range(turns):
            await asyncio.sleep(0)
        was_running = probing.cancel()
        await asyncio.wait([probing])
        assert probing.cancelled() is was_running

    asyncio.run(scenario())


def test_a_fatal_error_ends_the_process(tmp_path, postgres, database_url, cluster_settings):
    with started(tmp_path, *map("=".join, cluster_settings.items())) as broker:
        postgres.sql("update ottla.cluster set metadata_end = 0", database_url)
        assert broker.process.wait(60) == 1
        assert "ottla: halting the cluster" in broker.printed
    assert postgres.sql("select state from ottla.cluster", database_url) == "halted"


@clustered
async def test_a_stopped_broker_counts_as_a_replica_until_it_is_removed(nodes):
    nodes.limits["report_seconds"] = 100
    first, second, third = await nodes.start_all(3, {"default.replication.factor": "2"})
    await (await nodes.admin(first)).create_topic("t", partitions=3, replication_factor=3)
    with pytest.raises(ClusterError, match="is running"):
        await nodes.tool(remove_broker, 3)
    await nodes.stop(second)
    await nodes.stop(third)
    await until(lambda: len(first.led("t")) == 3)
    assert first.server.readiness_problems() == []
    assert await why_not_ready(first.server.address, 60) is None

    assert await nodes.tool(remove_broker, 3) == [1, 2]
    await until(lambda: all(one.replicas == (1, 2) for one in first.broker.image.topic("t").partitions))
    for node_id, reason in [(3, "not registered"), (2, "default.replication.factor is 2")]:
        with pytest.raises(ClusterError, match=reason):
            await nodes.tool(remove_broker, node_id)


@clustered
async def test_the_last_broker_can_be_removed_after_a_crash(nodes):
    node = await nodes.start(1)
    await node.wire.create("t")
    await node.wire.append("t", b"kept")
    await nodes.crash(node)
    await nodes.sql("update ottla.lease set timeout_ms = 1")
    assert await nodes.tool(remove_broker, 1) == []
    assert await (await nodes.start(2)).wire.append("t", b"next") == 1


@clustered
async def test_a_partition_that_moves_during_its_load_is_not_reported_as_lost(nodes, monkeypatch):
    node = await nodes.start(1)
    monkeypatch.setattr("ottla.server.cluster.data.loader.Loader._read_manifests", lambda *_: asyncio.sleep(0, {}))
    await (await nodes.admin(node)).create_topic("t", partitions=1)
    await until(lambda: node.broker.partitions_of("t")[0].load_error)
    assert "accept-loss" not in "".join(node.server.readiness_problems())


@clustered
async def test_a_client_that_connects_during_an_outage_of_the_database_does_not_ask_about_sasl(nodes):
    node = await nodes.start(1, SHORT_LEASE)
    node.proxy.cut()
    await until(lambda: not node.lease.is_valid())
    node.control.leadership.has_lapsed = True  # as when a peer has said that this broker is fenced
    with pytest.raises(ConnectionLost, match=r"the broker closed the connection$"):
        async with Admin(node.server.address, cluster=ClusterSettings(api_timeout_ms=0)):
            pass
    node.proxy.restore()


@clustered
async def test_the_first_broker_of_a_cluster_logs_no_error_about_the_missing_ones(nodes, caplog):
    first = await nodes.start(1, {"offsets.topic.replication.factor": "2"})
    assert "start the missing brokers" in first.server.readiness_problems()[0]
    assert [entry.message for entry in caplog.records if entry.levelname == "ERROR"] == []
