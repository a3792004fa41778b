"""The reserve and the allowance, step by step. `test_full_database.py` fills a real disk."""

import asyncio

import pytest

from ottla.cluster.allowance import Allowance
from ottla.cluster.data import reserve, space
from ottla.cluster.errors import DatabaseFull, StoreFull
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


def is_limited(node):
    return any("filled up" in problem.message for problem in node.jobs.problems())


@on_loop
async def test_the_reserve_grows_with_the_records_and_has_no_rows_to_dump(cluster):
    node = await cluster.start(TP)
    assert await check(node) == 0
    await node.write(LARGE)
    assert await check(node, node) == RESERVE_BYTES
    await node.write(*[LARGE] * 30)
    assert await check(node, node) == 2 * RESERVE_BYTES
    assert await cluster.count("reserve") == 0


@on_loop
async def test_a_disk_without_room_for_a_larger_reserve_limits_nothing(cluster):
    node = await with_reserve(cluster)
    await execute(cluster.session, NO_ROOM)
    await node.write(*[LARGE] * 15)
    assert await check(node, node) == RESERVE_BYTES
    assert not is_limited(node)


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
        await check(node)
        assert not node.services.database.allowance.allows("chunk", len(LARGE))

    async def has_room():  # the server's statistics lag
        await check(node)
        return node.services.database.allowance.allows("chunk", len(LARGE))

    await until(has_room)


@on_loop
async def test_records_without_room_in_the_wal_are_uploaded_in_order(cluster):
    node = await cluster.start(TP)
    allowance = node.services.database.allowance
    allowance.limit({}, 1, allowance.mark())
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
    allowance = node.services.database.allowance
    allowance.limit({}, 1, allowance.mark())
    with pytest.raises(StoreFull):
        await node.jobs.seal()
    assert (await cluster.objects(), await cluster.count("partition where sealed_end = 1")) == ([], 1)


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
