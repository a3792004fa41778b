"""The collector removes all that no log needs, a page at a time, and nothing else."""

import asyncio
from uuid import uuid4

import pytest

from ottla.model import TopicPartition
from ottla.server.cluster.data import collector, orphans, wal
from ottla.server.cluster.errors import NotOwner
from ottla.server.cluster.ownership import delete_topics
from ottla.server.cluster.store_owner import Claimant
from tests.server.cluster.data.harness import LARGE, OTHER, TP, durable, on_loop, topic_id

pytestmark = pytest.mark.usefixtures("database_store")

DELETED = TopicPartition("deleted", 0)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(wal, "PAGE_ROWS", 2)
    monkeypatch.setattr(collector, "_PAGE", 2)


async def put_garbage(cluster, node):
    key = node.services.object_key(node.lease, 1000)
    await node.store.put(key, b"garbage")
    await cluster.sql("insert into garbage values ($1, '2000-01-01')", key)
    return key


@on_loop
async def test_a_row_stays_until_all_its_runs_are_sealed(cluster):
    node = await cluster.start(TP, OTHER)
    for value in (b"0", b"1", b"2"):
        await node.write(b"alone")
        await asyncio.gather(durable(node.append(value)), durable(node.append(value, OTHER)))
    await node.seal()
    await node.write(b"next")
    await node.jobs.collector.collect()
    assert await cluster.sql("select array_agg(seq order by seq) from wal") == [2, 4, 6, 8]
    node = await cluster.fail_over(node, TP, OTHER)
    assert await node.values() == [b"alone", b"0", b"alone", b"1", b"alone", b"2", b"next"]
    assert await node.values(OTHER) == [b"0", b"1", b"2"]


@on_loop
async def test_the_rows_of_a_fenced_lease_stay_and_are_found_by_later_leaders(cluster):
    node = await cluster.start(TP, OTHER)
    await node.write(b"sealed", partition=OTHER)
    await node.seal(OTHER)
    await node.write(b"first")
    node = await cluster.fail_over(node, TP, OTHER)
    await node.write(b"second")  # its row has the same number as the sealed one
    await node.jobs.collector.collect()
    assert await (await cluster.fail_over(node)).values() == [b"first", b"second"]


@on_loop
async def test_a_deleted_topic_is_collected_to_its_last_page_and_takes_no_other_with_it(cluster):
    node = await cluster.start(TP, DELETED)
    for partition in [TP, *[DELETED] * 5]:
        await node.write(b"v", partition=partition)
        await node.seal(partition)
    async with cluster.session.use() as connection:
        await delete_topics(connection, [topic_id(DELETED)])
    await node.jobs.collector.collect()
    assert (await cluster.count("segment"), await cluster.count("garbage"), len(await cluster.objects())) == (1, 0, 1)
    assert await (await cluster.fail_over(node)).values() == [b"v"]


@on_loop
async def test_the_segments_of_a_topic_that_was_restored_since_the_search_are_kept(cluster):
    node = await cluster.start(TP)
    await node.write(b"v")
    await node.seal()
    await node.jobs.collector._collect_topic(topic_id(TP))
    assert await cluster.count("segment") == 1


@on_loop
async def test_an_object_that_a_row_references_is_neither_an_orphan_nor_garbage(cluster):
    node = await cluster.start(TP)
    await node.write(b"sealed")
    await node.seal()
    await node.write(LARGE)
    node = await cluster.fail_over(node)
    await node.jobs.collector.find_orphans()
    assert await cluster.count("garbage") == 0
    await cluster.sql("insert into garbage select unnest($1::text[])", await cluster.objects())
    await node.jobs.collector.collect()
    assert await (await cluster.fail_over(node)).values() == [b"sealed", LARGE]


@on_loop
async def test_a_halted_cluster_deletes_no_object(cluster):
    node = await cluster.start(TP)
    key = await put_garbage(cluster, node)
    await cluster.sql("update cluster set state = 'halted'")
    await node.jobs.collector.collect()
    assert await cluster.objects() == [key]


@on_loop
async def test_garbage_is_locked_before_its_object_is_deleted(cluster):
    """The commit of that lock shows that the standby has the rows too."""
    node = await cluster.start(TP)
    key = await put_garbage(cluster, node)
    async with cluster.services.database.session().transaction() as connection:
        await connection.execute("update garbage set since = now() + interval '7 days'")
        collecting = asyncio.create_task(node.jobs.collector.collect())
        await cluster.until_exists("pg_locks where not granted")
    await collecting
    assert await cluster.objects() == [key]


@pytest.mark.parametrize("job", ["collect", "find_orphans"])
@on_loop
async def test_a_database_that_does_not_own_the_store_collects_nothing(cluster, job):
    node = await cluster.start(TP)
    key = await put_garbage(cluster, node)
    await Claimant(cluster.services, cluster.session, valid_ms=0).claim()
    await cluster.sql("update claim set number = number - 1")
    with pytest.raises(NotOwner):
        await getattr(node.jobs.collector, job)()
    assert await cluster.objects() == [key]


@on_loop
async def test_objects_that_may_be_the_only_copy_are_held(cluster):
    node = await cluster.start(TP)
    await node.write(b"of a lease that is collected")
    await node.seal()
    node = await cluster.fail_over(node)
    await node.jobs.collector.collect()
    await node.write(LARGE)
    await node.store.put(node.services.object_key(uuid4(), 0), b"of a lease that this database never knew")
    held = await cluster.objects()

    await orphans.reprieve_inherited_objects(cluster.session)
    await orphans.mark_orphans(cluster.services, cluster.session, orphans.REPRIEVE)
    async with cluster.session.use() as connection:
        await delete_topics(connection, [topic_id(TP)])
    await node.jobs.collector.collect()
    assert await cluster.count("garbage") == 3 and await cluster.objects() == held


@on_loop
async def test_a_collected_lease_takes_no_other_with_it(cluster):
    node = await cluster.start(TP)
    await node.write(b"first")
    idle = await cluster.fail_over(node)
    node = await cluster.fail_over(idle)
    await node.jobs.collector.collect()
    assert not await cluster.count(f"lease where id = '{idle.lease}'")
    assert await (await cluster.fail_over(node)).values() == [b"first"]


@on_loop
async def test_a_lease_without_rows_stays_while_it_is_held_or_owns_a_partition(cluster):
    owner, idle = await cluster.start(TP), await cluster.start()
    await cluster.fence(owner)
    for node in (owner, idle):
        await idle.jobs.collector._collect_lease(node.lease)
    assert await cluster.count("lease") == 2
