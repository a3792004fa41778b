"""Whatever the data plane commits, or reads in order to act on it, depends on a lease that is not fenced."""

import asyncio
import math

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import NotLeaderOrFollower
from ottla.server.cluster.errors import CommitsLost, LeaseLost
from tests.server.cluster.data.harness import LARGE, TP, completed, on_loop, use_small_pages

pytestmark = pytest.mark.usefixtures("database_store")


async def stored(cluster):
    tables = ("partition", "segment", "garbage", "(select seq from wal)")
    return [await cluster.sql(f"select array_agg(row::text order by row::text) from {one} as row") for one in tables]


@pytest.mark.parametrize("values", [(), (b"v",)], ids=["empty", "with a tail"])
@on_loop
async def test_a_fenced_leader_does_not_serve_what_it_has_loaded(cluster, values):
    old, new = await cluster.start(TP), await cluster.start()
    await old.write(*values)
    await cluster.fence(old)
    await cluster.fence(new)
    with pytest.raises(NotLeaderOrFollower):
        await new.lead(TP)
    assert new.events == ["fenced"]


@on_loop
async def test_a_fenced_leader_does_not_use_the_segment_rows_that_it_reads(cluster, monkeypatch):
    use_small_pages(monkeypatch)
    old = await cluster.start(TP)
    for _ in range(3):
        await old.write(b"v")
        await old.seal()
    new = await cluster.fail_over(old)
    await cluster.fence(new)
    with pytest.raises(LeaseLost):
        await new.jobs.summarise()


@on_loop
async def test_a_fenced_leader_does_not_pack_the_rows_that_it_reads(cluster):
    node = await cluster.start(TP)
    await node.write(b"v")
    await cluster.fence(node)
    with pytest.raises(LeaseLost):
        await node.jobs.pack()
    assert not node.store.requests["put"]


@on_loop
async def test_reads_are_not_used_before_a_concurrent_fence_has_ended(cluster):
    node = await cluster.start(TP)
    await node.write(b"v")
    async with cluster.services.database.session().transaction() as fence:
        await fence.execute("update lease set fenced = true")
        packing = asyncio.create_task(node.jobs.pack())
        await cluster.until_exists("pg_locks where not granted")
    with pytest.raises(LeaseLost):
        await packing
    assert not node.store.requests["put"]


@on_loop
async def test_reads_from_a_database_that_lost_commits_are_not_used(cluster):
    node = await cluster.start(TP)
    await node.write(b"lost")
    await cluster.sql("delete from wal")
    with pytest.raises(CommitsLost):
        await node.jobs.pack()


@pytest.mark.parametrize("renewed_at", [math.inf, -math.inf], ids=["plain", "renewing"])
@pytest.mark.parametrize("value", [b"inline", LARGE, LARGE * 3], ids=["inline", "uploaded", "sealed directly"])
@on_loop
async def test_a_fenced_leader_commits_no_record(cluster, value, renewed_at):
    node = await cluster.start(TP)
    node.log.leadership.writer._renewed_at = renewed_at
    before = await stored(cluster)
    await cluster.fence(node)
    with pytest.raises(NotLeaderOrFollower):
        await node.write(value)
    assert (await stored(cluster), node.events) == (before, ["fenced"])


@pytest.mark.usefixtures("tiny_caps")
@pytest.mark.parametrize("change", ["seal", "retention", "compaction", "cap", "DeleteRecords"])
@on_loop
async def test_a_fenced_leader_changes_no_segment(cluster, change):
    configs = {
        "retention": LogConfig(retention_bytes=1),
        "compaction": LogConfig(cleanup_policy=frozenset({"compact"})),
    }
    cluster.config = configs.get(change, LogConfig())
    node = await cluster.start(TP, settings={"ottla.cluster.max.total.bytes": "100", "ottla.size.cap.policy": "delete"})
    for _ in range(2):
        await node.write(b"v", key=b"k")
        await node.seal()
    await node.write(b"v", key=b"k")
    before = await stored(cluster)
    await cluster.fence(node)
    work = {
        "seal": node.seal,
        "retention": node.jobs.apply_retention,
        "compaction": node.jobs.compact,
        "cap": node.jobs.cap.check,
        "DeleteRecords": lambda: completed(node.log.delete_records, TP, 1),
    }
    with pytest.raises((LeaseLost, NotLeaderOrFollower)):
        await work[change]()
    assert await stored(cluster) == before


@pytest.mark.parametrize("commit", ["renewing", "seal"])
@on_loop
async def test_a_commit_that_waited_for_a_renewal_renews_only_its_own_lease(cluster, commit):
    node, _ = await cluster.start(TP), await cluster.start()
    await node.write(b"0")
    node.log.leadership.writer._renewed_at = -math.inf
    async with cluster.services.database.session().transaction() as renewal:
        await renewal.execute("update lease set beat = 10")
        committing = asyncio.create_task(node.write(b"1") if commit == "renewing" else node.seal())
        await cluster.until_exists("pg_locks where not granted")
    await committing
    await node.write(b"2")
    assert await cluster.sql("select array_agg(beat > 10 order by node_id) from lease") == [True, False]
    assert (node.log.confirmed_seq, node.events) == (3, [])
