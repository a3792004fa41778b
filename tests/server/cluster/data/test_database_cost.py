"""What spares PostgreSQL work when it is the store: direct and early seals, pauses in packing, and prompt vacuuming."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import asyncpg
import pytest

from ottla.common.config.log_config import LogConfig
from ottla.server.cluster.data import collector, old_snapshots, packer, sealer, vacuum, wal, writer
from ottla.server.cluster.errors import DatabaseFull, StoreError
from tests.server.cluster.data.harness import LARGE, OTHER, TP, durable, on_loop, transactional
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("database_store")

BULK = LARGE * 2


@pytest.fixture(autouse=True)
def small_thresholds(monkeypatch):
    monkeypatch.setattr(sealer, "DIRECT_SEAL_BYTES", len(BULK))
    for module in ("sealer", "maintenance"):
        monkeypatch.setattr(f"ottla.server.cluster.data.{module}.EARLY_SEAL_BYTES", len(LARGE))


@asynccontextmanager
async def old_snapshot(cluster):
    async with cluster.services.database.session().transaction(120, is_snapshot=True) as backup:
        await backup.execute("set idle_in_transaction_session_timeout = 0; select from wal")
        await cluster.sql("do $$ begin for _ in 0..2100 loop perform txid_current(); commit; end loop; end $$")
        yield


@on_loop
async def test_a_large_flush_is_written_once_and_takes_the_tail_with_it(cluster):
    node = await cluster.start(TP, OTHER)
    node.jobs.sealer.recent_capacity_bytes = 0
    await node.write(b"tail")
    await asyncio.gather(durable(node.append(LARGE, OTHER)), durable(node.append(BULK)))
    assert (await cluster.count("segment"), await cluster.count("wal"), node.store.requests["put"]) == (1, 2, 2)
    assert await node.values() == [b"tail", BULK]
    successor = await cluster.fail_over(node, TP, OTHER)
    assert (await successor.values(), await successor.values(OTHER)) == ([b"tail", BULK], [LARGE])


@on_loop
async def test_a_direct_seal_keeps_sequences_and_open_transactions(cluster):
    node = await cluster.start(TP)
    await node.write(BULK, **transactional(7))
    assert not await cluster.count("wal")
    successor = await cluster.fail_over(node)
    assert successor.append(BULK, **transactional(7)).is_duplicate
    await durable(successor.end_transaction(7, is_commit=False))
    await successor.write(b"later")
    assert await successor.values() == [b"later"]


@pytest.mark.parametrize("is_handed_over", [False, True])
@on_loop
async def test_later_records_and_a_handover_wait_for_a_direct_seal(cluster, is_handed_over):
    node = await cluster.start(TP, OTHER)
    stored, release = node.hold_next_upload()
    tickets = [node.append(BULK)]
    await stored.wait()
    tickets.append(node.append(b"later"))
    await node.write(b"unrelated", partition=OTHER)
    await node.jobs.seal()
    assert node.log.log(TP).high_watermark == 0
    if is_handed_over:
        tickets.append(node.log.resign(TP))
    release.set()
    await asyncio.gather(*map(durable, tickets))
    assert await cluster.count("segment") == (not is_handed_over)
    assert await (await cluster.fail_over(node)).values() == [BULK, b"later"]


@on_loop
async def test_large_flushes_behind_an_upload_share_one_segment(cluster):
    node = await cluster.start(TP, OTHER)
    stored, release = node.hold_next_upload()
    tickets = [node.append(LARGE)]
    await stored.wait()
    for _ in range(2):
        tickets.append(node.append(BULK))
        await node.write(LARGE, partition=OTHER)
    release.set()
    await asyncio.gather(*map(durable, tickets))
    assert await cluster.count("segment") == 1
    assert await (await cluster.fail_over(node)).values() == [LARGE, BULK, BULK]


@on_loop
async def test_a_direct_seal_waits_for_a_periodic_one_of_its_partition(cluster):
    node = await cluster.start(TP)
    await node.write(b"first")
    stored, release = node.hold_next_upload()
    periodic = asyncio.create_task(node.seal())
    await stored.wait()
    ticket = node.append(BULK)
    await until(lambda: len(node.log.led(TP).rolled) == 2)
    release.set()
    await asyncio.gather(periodic, durable(ticket))
    assert await cluster.count("segment") == node.store.requests["put"] == 2
    assert await (await cluster.fail_over(node)).values() == [b"first", BULK]


@on_loop
async def test_a_flush_goes_to_the_wal_if_the_second_of_its_segments_cannot_be_sealed(cluster):
    async def fail_the_second(key, data, **options):
        if key.endswith("/1"):
            raise StoreError("refused")
        await put(key, data, **options)

    cluster.config = LogConfig(segment_bytes=1 << 20)
    node = await cluster.start(TP)
    put, node.store.put = node.store.put, fail_the_second
    await asyncio.gather(durable(node.append(BULK)), durable(node.append(BULK + b"2")))
    assert (await cluster.count("segment"), await cluster.count("wal")) == (1, 1)
    assert await (await cluster.fail_over(node)).values() == [BULK, BULK + b"2"]


@pytest.mark.parametrize("reason", ["compaction", "producers"])
@on_loop
async def test_segments_stay_whole_where_more_of_them_would_be_costly(cluster, monkeypatch, reason):
    if reason == "compaction":
        cluster.config = LogConfig(cleanup_policy=frozenset({"compact"}))
    else:
        monkeypatch.setattr(sealer, "BYTES_PER_PRODUCER", 2 * len(BULK))
    node = await cluster.start(TP)
    await node.write(BULK, key=b"k", **transactional(7))
    await node.jobs.seal()
    assert not await cluster.count("segment")


@on_loop
async def test_segments_stay_whole_while_a_backup_holds_its_snapshot(cluster):
    def has_noticed():
        cluster.clock.advance(old_snapshots.MIN_SECONDS)
        return node.jobs.sealer.has_old_snapshot

    node = await cluster.start(TP)
    node.log.start_maintenance()
    async with old_snapshot(cluster):
        await until(has_noticed)
        await node.write(BULK)
        await node.jobs.seal()
        assert not await cluster.count("segment")
    await until(lambda: not has_noticed())
    await node.write(BULK)
    assert node.log.led(TP).sealed_end == 2


@on_loop
async def test_the_second_of_two_overlapping_snapshots_is_old_at_once(cluster):
    node = await cluster.start(TP)
    async with AsyncExitStack() as second:
        async with old_snapshot(cluster):
            await second.enter_async_context(old_snapshot(cluster))
            await node.jobs.check_snapshots()
        cluster.clock.advance(old_snapshots.MIN_SECONDS + 1)
        await node.jobs.check_snapshots()
        assert node.jobs.sealer.has_old_snapshot


@on_loop
async def test_a_snapshot_that_is_regularly_replaced_is_not_old(cluster):
    """An idle standby's is, however many transactions it lags."""
    node = await cluster.start(TP)
    for _ in range(3):
        async with old_snapshot(cluster):
            for _ in range(2):
                await node.jobs.check_snapshots()
                assert not node.jobs.sealer.has_old_snapshot
                cluster.clock.advance(10)


@on_loop
async def test_a_transaction_in_another_database_is_no_old_snapshot_and_hides_none(cluster):
    async def is_old():
        for _ in range(2):
            await node.jobs.check_snapshots()
            cluster.clock.advance(old_snapshots.MIN_SECONDS)
        return node.jobs.sealer.has_old_snapshot

    node = await cluster.start(TP)
    neighbour = await asyncpg.connect(cluster.database_url, database="postgres")
    try:
        await neighbour.execute("begin; select txid_current()")
        async with old_snapshot(cluster):
            assert await is_old()
        assert not await is_old()
    finally:
        await neighbour.close()


@on_loop
async def test_a_producer_does_not_wait_for_the_seals_of_many_small_segments(cluster):
    node = await cluster.start(TP)
    for _ in range(sealer.MAX_DIRECT_SEGMENTS + 1):
        await node.write(b"small")
        node.log.log(TP).roll()
    await node.write(BULK)
    assert node.store.requests["put"] == 1


@on_loop
async def test_direct_seals_start_no_search_for_dead_rows(cluster):
    node = await cluster.start(TP)
    await node.write(b"tail", BULK)
    await node.jobs.collect_sealed()
    assert await cluster.count("wal") == 1


@on_loop
async def test_a_direct_seal_does_not_delay_the_early_seal_of_another_partition(cluster):
    node = await cluster.start(TP, OTHER)
    await node.write(LARGE, partition=OTHER)
    stored, release = node.hold_next_upload()
    ticket = node.append(BULK)
    await stored.wait()
    await node.jobs.seal()
    assert node.log.led(OTHER).sealed_end == 1
    release.set()
    await durable(ticket)


@on_loop
async def test_a_busy_partition_is_sealed_early_and_its_rows_are_deleted_at_once(cluster):
    node = await cluster.start(TP, OTHER)
    await node.write(LARGE)
    await node.write(b"quiet", partition=OTHER)
    node.log.start_maintenance()
    await cluster.until_exists("garbage")
    assert (await cluster.count("segment"), await cluster.count("wal")) == (1, 1)


@pytest.mark.parametrize("situation", ["commits", "direct seals", "idle", "backlog"])
@on_loop
async def test_packing_pauses_for_commits_unless_it_is_far_behind(cluster, monkeypatch, situation):
    monkeypatch.setattr(writer, "PAUSE_FACTOR", 1e9)
    cluster.limits["max_pause_seconds"] = 3600
    monkeypatch.setattr(packer, "DATABASE_PACK_BYTES", 1)
    monkeypatch.setattr(packer, "LARGE_INLINE_RUN_BYTES", 1000)
    if situation == "backlog":
        monkeypatch.setattr(packer, "PACK_RUNS", 1)
    node = await cluster.start(TP, OTHER)
    for _ in range(2):
        await node.write(bytes(500), bytes(500))
        node.log.log(TP).roll()
    stored, release = node.hold_next_upload()
    running = node.log.leadership.tasks.spawn(node.jobs.pack())
    await stored.wait()
    if situation == "direct seals":
        await node.write(BULK, partition=OTHER)
    elif situation != "idle":
        await node.write(b"meanwhile")
    release.set()
    if situation == "direct seals":
        await node.write(*[BULK] * 10, partition=OTHER)
        assert node.store.requests["put"] == 1 + 11
    elif situation == "commits":
        await node.write(*[b"in the pause"] * 20)
        assert node.store.requests["put"] == 1
    else:
        await until(running.done)
        assert node.store.requests["put"] == 2


@on_loop
async def test_one_pass_seals_all_busy_partitions_and_deletes_their_rows_although_commits_go_on(cluster, monkeypatch):
    async def delete_beside_a_commit(*arguments):
        await wal.delete_rows(*arguments)
        await node.write(b"meanwhile")

    monkeypatch.setattr(wal, "PAGE_INLINE_BYTES", 200_000)
    monkeypatch.setattr(collector, "delete_rows", delete_beside_a_commit)
    node = await cluster.start(TP, OTHER)
    batches = len(LARGE) // 100_000 + 1
    for _ in range(batches):  # each row has runs of both partitions
        await asyncio.gather(*(durable(node.append(bytes(100_000), one)) for one in (TP, OTHER)))
    stored, release = node.hold_next_upload()
    sealing = asyncio.create_task(node.jobs.seal())
    await stored.wait()
    await node.write(b"meanwhile")
    release.set()
    await sealing
    assert [node.log.led(one).sealed_end for one in (TP, OTHER)] == [batches, batches]
    await node.jobs.collect_sealed()
    assert await cluster.sql("select count(*) from wal where length(inline_bytes) > 1000") == 0


@on_loop
async def test_garbage_is_deleted_although_the_vacuums_in_between_fail(cluster, monkeypatch):
    async def fail(_):
        remaining.append(len(await cluster.objects()))
        raise DatabaseFull("full")

    monkeypatch.setattr(vacuum.PromptVacuum, "run_if_due", fail)
    node, remaining = await cluster.start(TP), []
    await node.write(*[LARGE] * 5)
    await node.seal()
    await node.jobs.collector.collect()
    assert remaining == [2, 1]


@on_loop
async def test_a_prompt_vacuum_runs_when_the_log_has_advanced_and_restores_the_settings(cluster, monkeypatch):
    async def vacuums():
        cluster.clock.advance(vacuum.PAUSE_SECONDS)
        await node.jobs.check_snapshots()
        await node.jobs.vacuum()
        return await cluster.sql("select pg_stat_get_vacuum_count('wal'::regclass)")

    node, other = await cluster.start(TP), cluster.services.database.session()
    node.jobs._vacuums = [vacuum.PromptVacuum(cluster.session, cluster.clock, "wal")]
    settings = "select array_agg(setting order by name) from pg_settings"
    before = await cluster.sql(settings)
    assert (await vacuums(), await vacuums()) == (1, 1)
    for name in ("MIN_LOG_BYTES", "INDEX_SHARE"):
        monkeypatch.setattr(vacuum, name, 0)
    async with other.transaction() as autovacuum:
        await autovacuum.execute("lock wal in share update exclusive mode")
        assert await vacuums() == 1
    async with old_snapshot(cluster):
        await node.jobs.check_snapshots()
        assert await vacuums() == 1
    assert await vacuums() == 2
    assert await cluster.sql(settings) == before


@on_loop
async def test_a_broker_vacuums_only_after_it_has_changed_something(cluster, monkeypatch):
    async def vacuums():
        await node.jobs.vacuum_after_changes()
        return await cluster.sql("select pg_stat_get_vacuum_count('wal'::regclass)")

    for name in ("MIN_LOG_BYTES", "INDEX_SHARE"):
        monkeypatch.setattr(vacuum, name, 0)
    node = await cluster.start(TP)
    await node.write(LARGE)
    await node.jobs.seal()
    assert (await vacuums(), await vacuums()) == (1, 1)
    await node.jobs.collect_sealed()
    assert (await vacuums(), await vacuums()) == (2, 2)
