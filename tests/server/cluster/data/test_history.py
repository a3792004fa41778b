"""Logs whose older segment rows are not in memory behave like any other."""

from unittest.mock import patch

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError, NotLeaderOrFollower
from ottla.model import MAX_TIMESTAMP
from ottla.server.cluster.data import block_cache, compactor, pager, retention
from ottla.server.cluster.errors import DatabaseError
from ottla.server.storage_interface import ReadLimit
from tests.server.cluster.data.harness import TP, completed, durable, on_loop, transactional, use_small_pages
from tests.server.cluster.proxy import Proxy
from tests.support.polling import until

HOUR = 3600
VALUES = [b"%02d" % number for number in range(12)]
COMPACTED = LogConfig(cleanup_policy=frozenset({"compact"}))
LIMIT = ReadLimit(1 << 20, len(VALUES), True)


@pytest.fixture
def store_url(tmp_path_factory):
    return tmp_path_factory.mktemp("store").as_uri()


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    use_small_pages(monkeypatch)


@pytest.fixture(params=["same leader", "new leader"])
def page_out(request, cluster):
    """A history is built from rows in memory, or summarised by the database."""

    async def apply(node):
        return node if request.param == "same leader" else await cluster.fail_over(node)

    return apply


async def write_hourly(cluster, options=lambda _: {}):
    node = await cluster.start(TP)
    node.jobs.sealer.recent_capacity_bytes = 0
    for number, value in enumerate(VALUES):
        await node.write(value, **options(number))
        cluster.clock.advance(HOUR)
        await node.jobs.seal()
        await node.jobs.summarise()
    return node


async def assert_holds(cluster, node, values):
    await node.jobs.summarise()
    assert node.log.size_bytes(TP) == await cluster.sql("select coalesce(sum(log_bytes), 0) from segment")
    assert await node.values() == values
    assert len(node.log.led(TP).sealed) <= 1


@on_loop
async def test_a_long_log_is_read_through_a_bounded_cache_of_rows(cluster, page_out, monkeypatch):
    monkeypatch.setattr(pager, "CACHE_BYTES", 0)
    monkeypatch.setattr(pager, "MIN_CACHED_PAGES", 3)
    node = await page_out(await write_hourly(cluster))
    assert await node.values() == VALUES
    await assert_holds(cluster, node, VALUES)
    assert (len(node.log.led(TP).history.pages), len(node.log.leadership.pager._cache)) == (4, 3)


@on_loop
async def test_timestamps_are_found_in_any_page(cluster, page_out):
    timestamps = [10, 20, 15, 30, 90, 25, 40, 70, 35, 70, 50, 60]
    node = await page_out(await write_hourly(cluster, lambda number: {"timestamp_ms": timestamps[number]}))

    async def find(*wanted):
        results = [await completed(node.log.offset_for_timestamp, TP, one) for one in wanted]
        return [found and found.offset for found in results]

    assert await find(MAX_TIMESTAMP, 5, 21, 80, 91) == [4, 0, 3, 4, None]
    await completed(node.log.delete_records, TP, 5)
    assert await find(MAX_TIMESTAMP, 5, 41, 80) == [7, 5, 7, None]


@on_loop
async def test_an_abort_marker_is_found_several_pages_later(cluster, page_out):
    node = await write_hourly(cluster, lambda number: transactional(number) if number < 3 else {})
    for producer_id in range(3):
        await durable(node.end_transaction(producer_id, is_commit=producer_id == 1))
        await node.seal()
    await assert_holds(cluster, await page_out(node), [VALUES[1], *VALUES[3:]])


@on_loop
async def test_retention_is_exact_across_pages(cluster, page_out):
    node = await page_out(await write_hourly(cluster))
    segment_bytes = await cluster.sql("select max(log_bytes) from segment")
    for config, kept in [
        (LogConfig(), 12),
        (LogConfig(retention_bytes=8 * segment_bytes), 8),
        (LogConfig(retention_ms=7 * HOUR * 1000), 7),
        (LogConfig(retention_ms=4 * HOUR * 1000), 4),
        (LogConfig(retention_ms=1), 0),
    ]:
        node.log.configure(TP, config)
        await node.jobs.apply_retention()
        await assert_holds(cluster, node, VALUES[12 - kept :])
        assert (await cluster.count("segment"), await cluster.count("garbage")) == (kept, 12 - kept)


@on_loop
async def test_pages_that_compaction_has_emptied_expire_with_the_next_record(cluster, page_out):
    cluster.config = COMPACTED._replace(segment_bytes=100)  # too small to merge two segments
    node = await write_hourly(cluster, lambda number: {"key": b"%d" % max(number, 7)})
    await node.jobs.compact()
    node = await page_out(node)
    for hours, rows, values in [(5, 12, VALUES[7:]), (4, 4, VALUES[8:])]:
        node.log.configure(TP, LogConfig(retention_ms=hours * HOUR * 1000))
        await node.jobs.apply_retention()
        assert (await cluster.count("segment"), await node.values()) == (rows, values)


@on_loop
async def test_records_are_deleted_from_a_page_that_was_never_loaded(cluster, page_out):
    node = await page_out(await write_hourly(cluster))
    await completed(node.log.delete_records, TP, 4)
    assert node.log.led(TP).history.pages is not None, "the whole history must be summarised again"
    await assert_holds(cluster, node, VALUES[4:])
    assert await cluster.count("segment") == 8


@on_loop
async def test_deleted_segments_of_a_page_that_cannot_be_read_do_not_count_towards_the_size(cluster):
    node = await cluster.fail_over(await write_hourly(cluster))
    with patch.object(pager.Pager, "load_rows", side_effect=DatabaseError("down")):
        await completed(node.log.delete_records, TP, 4)
    await assert_holds(cluster, node, VALUES[4:])


@on_loop
async def test_many_segments_are_deleted_in_several_commits(cluster, page_out, monkeypatch):
    monkeypatch.setattr(retention, "STEP_PAGES", 1)
    node = await page_out(await write_hourly(cluster))
    assert await completed(node.log.delete_records, TP, 10) == 10
    await assert_holds(cluster, node, VALUES[10:])
    assert await cluster.sql("select count(distinct xmin::text) from garbage") == 4


@on_loop
async def test_the_steps_of_a_deletion_end_at_its_offset(cluster, page_out, monkeypatch):
    monkeypatch.setattr(retention, "STEP_PAGES", 1)
    node = await page_out(await write_hourly(cluster))
    await completed(node.log.delete_records, TP, 4)
    await assert_holds(cluster, node, VALUES[4:])


@on_loop
async def test_a_topic_that_becomes_compacted_is_compacted_from_its_start(cluster, page_out):
    node = await page_out(await write_hourly(cluster, lambda number: {"key": b"k" if number else b"first"}))
    node.log.configure(TP, COMPACTED._replace(min_compaction_lag_ms=20 * HOUR * 1000))
    await node.jobs.compact()
    await assert_holds(cluster, node, VALUES)
    cluster.clock.advance(20 * HOUR)
    await node.jobs.compact()
    await assert_holds(cluster, node, [VALUES[0], VALUES[-1]])


@on_loop
async def test_a_failed_compaction_is_reported_and_retried(cluster):
    cluster.config = COMPACTED
    node = await write_hourly(cluster, lambda _: {"key": b"k"})
    key = await cluster.sql("select min(object_key) from segment")
    data = await node.store.get(key)
    await node.store.delete([key])
    await node.jobs.compact()
    assert [(problem.kind, problem.subject) for problem in node.log.problems()] == [("compaction", TP)]
    await node.store.put(key, data)
    cluster.clock.advance(compactor.RETRY_SECONDS)
    await node.jobs.compact()
    assert await node.values() == VALUES[-1:] and not list(node.log.problems())


@on_loop
async def test_a_database_outage_fails_old_reads_and_is_reported_while_it_lasts(cluster, postgres):
    def subjects():
        cluster.clock.advance(10)
        return [problem.subject for problem in node.log.problems()]

    cluster.limits["maintenance_tick_seconds"] = 0.01
    await cluster.fence(await write_hourly(cluster))
    with Proxy(postgres.port) as proxy:
        node = await cluster.start(TP, database_url=proxy.route(cluster.database_url))
        proxy.cut()
        with pytest.raises(KafkaStorageError):
            await node.values()
        node.log.start_maintenance()
        await until(lambda: "retention" in subjects())
        proxy.restore()
        await until(lambda: not subjects())
        assert await node.values() == VALUES and node.events == []


@on_loop
async def test_a_waiting_read_ends_with_the_lease(cluster):
    node = await cluster.fail_over(await write_hourly(cluster))
    pending = node.log.read(TP, 0, LIMIT).pending
    await cluster.fence(node)
    with pytest.raises(NotLeaderOrFollower):
        await durable(pending)
        await node.values()


@on_loop
async def test_reading_ahead_crosses_segments_once_a_consumer_moves_on(cluster, monkeypatch):
    monkeypatch.setattr(pager, "RESIDENT_ROWS", len(VALUES))
    node = await write_hourly(cluster)
    for offset, downloads in enumerate([2, 2 + block_cache.READ_AHEAD_BLOCKS]):
        while pending := node.log.read(TP, offset, LIMIT).pending:
            await durable(pending)
        await until(lambda: not node.log.blocks._downloads)
        assert len(node.log.blocks._blocks) == downloads
