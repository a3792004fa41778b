"""The reserve and the allowance, step by step. `test_full_database.py` fills a real disk."""

import asyncio

import pytest

from ottla.cluster.allowance import Allowance
from ottla.cluster.data import reserve, space
from ottla.cluster.errors import DatabaseFull, LeaseLost, StoreFull
from tests.cluster.data.harness import LARGE, OTHER, TP, completed, durable, on_loop
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("database_store")

RESERVE_BYTES = 256 << 10
NO_ROOM = """create function refuse() returns trigger language plpgsql as 'begin raise disk_full; end';
    create trigger refuse before insert on reserve execute function refuse()"""


@pytest.fixture(autouse=True)
def small_reserve(monkeypatch):
    monkeypatch.setattr(reserve, "MIN_BYTES", RESERVE_BYTES)
    monkeypatch.setattr(reserve, "MAX_BYTES", 2 * RESERVE_BYTES)


async def execute(session, statements):
    async with session.use() as connection:
        await connection.execute(statements)


async def check(*nodes):
    """Return the size of the reserve after the next check of each node."""
    for node in nodes:
        node.cluster.clock.advance(space.NOTICE_SECONDS)
        await node.jobs.space.check()
    return await nodes[0].cluster.sql("select pg_relation_size('reserve')")


async def with_reserve(cluster):
    node = await cluster.start(TP, OTHER)
    await node.write(LARGE, LARGE, LARGE)
    await node.seal()
    assert await check(node) == RESERVE_BYTES
    return node


async def fill_disk(node):
    await execute(node.cluster.session, NO_ROOM)
    with pytest.raises(DatabaseFull):
        await execute(node.services.database.session(), "insert into reserve values ('')")
    await check(node)


async def has_room(node):
    """This can take several checks, because the server's statistics lag."""
    await check(node)
    return node.services.database.allowance.allows("chunk", len(LARGE))


def is_limited(node):
    return any("filled up" in problem.message for problem in node.jobs.problems())


@on_loop
async def test_the_reserve_grows_with_the_records_and_has_no_rows_to_dump(cluster):
    node = await cluster.start(TP)
    assert await check(node) == 0
    await node.write(LARGE, LARGE)
    assert await check(node, node) == RESERVE_BYTES
    await node.write(*[LARGE] * 30)
    assert await check(node, node) == 2 * RESERVE_BYTES
    assert await cluster.count("reserve") == 0


@on_loop
async def test_a_disk_without_room_for_a_larger_reserve_limits_nothing_and_is_not_filled_again(cluster):
    node = await with_reserve(cluster)
    await execute(cluster.session, NO_ROOM)
    await node.write(*[LARGE] * 15)
    assert await check(node, node) == RESERVE_BYTES
    assert not is_limited(node)
    await execute(cluster.session, "drop function refuse cascade; update reserve_state set tried_at = '-infinity'")
    assert await check(node) == RESERVE_BYTES
    await node.write(*[LARGE] * 4)
    assert await check(node) == 2 * RESERVE_BYTES


@pytest.mark.parametrize("has_room", [True, False])
@on_loop
async def test_a_reserve_that_a_crash_has_removed_is_replaced_or_counts_as_released(cluster, has_room):
    node = await with_reserve(cluster)
    await execute(cluster.session, "truncate reserve;" + ("" if has_room else NO_ROOM))
    assert (await check(node), is_limited(node)) == ((RESERVE_BYTES, False) if has_room else (0, True))


@on_loop
async def test_all_brokers_stop_before_the_release_and_resume_when_the_reserve_fits(cluster):
    node, peer = await with_reserve(cluster), await cluster.start()
    await fill_disk(node)
    await node.jobs.space.check()
    assert (await check(peer), is_limited(peer)) == (RESERVE_BYTES, True)
    assert await check(node) == 0
    ticket = node.append(LARGE)
    await until(node.services.database.lasting_failure)
    await execute(
        cluster.session, "drop function refuse cascade; update reserve_state set tried_at = now() - interval '6 s'"
    )
    assert await check(node, node, peer) == RESERVE_BYTES
    await durable(ticket)
    assert (is_limited(node), is_limited(peer)) == (False, False)


@on_loop
async def test_deleted_rows_count_as_free_only_once_no_snapshot_needs_them(cluster):
    node = await with_reserve(cluster)
    await fill_disk(node)
    async with cluster.services.database.session().transaction(is_snapshot=True) as backup:
        await backup.execute("select 1")
        await node.jobs.collector.collect()
        assert not await has_room(node)
    await until(lambda: has_room(node))


@on_loop
async def test_records_without_room_in_the_wal_are_uploaded_in_order(cluster):
    node = await cluster.start(TP)
    allowance = node.services.database.allowance
    allowance.refuse_all()
    tickets = [node.append(b"first")]
    await until(node.services.database.lasting_failure)
    tickets += [node.append(LARGE), node.append(b"last")]
    allowance.limit({"chunk": 1 << 20}, 1, allowance.mark())
    await asyncio.gather(*map(durable, tickets))
    assert await cluster.count("wal where inline_bytes is not null") == 0
    assert await (await cluster.fail_over(node)).values() == [b"first", LARGE, b"last"]


@on_loop
async def test_a_seal_without_room_writes_nothing_and_does_not_hold_up_deleted_segments(cluster, monkeypatch):
    monkeypatch.setattr("ottla.cluster.data.segments.PART_BYTES", 1)
    node = await cluster.start(TP, OTHER)
    for partition in (TP, OTHER):
        await node.write(b"v", partition=partition)
        node.log.log(partition).roll()
    await completed(node.log.delete_records, OTHER, 1)
    node.services.database.allowance.refuse_all()
    with pytest.raises(StoreFull):
        await node.jobs.seal()
    assert (await cluster.objects(), await cluster.count("partition where sealed_end = 1")) == ([], 1)


@on_loop
async def test_space_that_a_vacuum_returns_to_the_disk_can_be_used_again(cluster):
    node = await cluster.start(TP)
    await node.store.put("deleted", LARGE * 3)
    await check(node)
    await fill_disk(node)
    await node.store.delete(["deleted"])
    await until(lambda: has_room(node))
    assert await cluster.sql("select pg_table_size('chunk')") < len(LARGE)


@on_loop
async def test_a_dump_that_blocks_the_release_is_named(cluster, monkeypatch, caplog):
    node = await with_reserve(cluster)
    monkeypatch.setattr("ottla.cluster.data.vacuum.MAX_SECONDS", 0.1)
    await fill_disk(node)
    async with cluster.services.database.session().transaction(60) as dump:
        await dump.execute("lock reserve in access share mode")
        assert await check(node, node) == RESERVE_BYTES
    assert "if a dump is running" in caplog.text


@on_loop
async def test_a_write_that_waits_for_the_space_of_its_own_segment_ends_the_lease_once(cluster):
    async def wait_for_space(node):
        node.append(LARGE)
        await until(node.services.database.lasting_failure)
        await check(node)
        cluster.clock.advance(space.DEADLOCK_SECONDS)
        await check(node)

    node = await cluster.start(TP)
    await node.write(*[bytes(100_000)] * 8)
    await node.store.put("more than the WAL holds", LARGE * 4)
    await check(node)
    await fill_disk(node)
    with pytest.raises(LeaseLost, match="waiting writes"):
        await wait_for_space(node)
    successor = await cluster.fail_over(node, OTHER)
    await space.limit_if_full(successor.services.database.session())
    await successor.lead(TP)
    await wait_for_space(successor)
    await completed(successor.log.delete_records, TP, 8)
    await successor.jobs.seal()
    await successor.jobs.collector.collect()
    assert await cluster.count("wal") == 0


def test_a_write_counts_until_a_measurement_that_began_after_it():
    allowance = Allowance()
    with allowance.spending("chunk", 60):
        mark = allowance.mark()
    allowance.limit({"chunk": 100}, 1, mark)
    assert (allowance.allows("chunk", 40), allowance.allows("chunk", 41)) == (True, False)
    allowance.limit({"chunk": 100}, 2, mark)
    assert not allowance.allows("chunk", 1), "it has used its half"
    allowance.limit({"chunk": 100}, 2, allowance.mark())
    assert allowance.allows("chunk", 100)
