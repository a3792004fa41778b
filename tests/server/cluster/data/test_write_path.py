"""The inline budget and what commits and collection cost the database."""

import asyncio

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.server.cluster.data import inline_budget, writer
from ottla.server.cluster.data.inline_budget import InlineBudget
from ottla.testing.clock import ManualClock
from tests.server.cluster.data.harness import BUDGET, LARGE, OTHER, TP, durable, on_loop

RATE = 8 << 20


def drain(budget, size_bytes, **options):
    budget.refill()
    total_bytes = 0
    while budget.allows(size_bytes, **options):
        budget.spend(size_bytes)
        total_bytes += size_bytes
    return total_bytes


def test_large_writes_get_the_whole_rate_but_leave_a_reserve():
    clock = ManualClock(0)
    budget = InlineBudget(RATE, clock.monotonic)
    clock.advance(3600)
    assert drain(budget, 16384) == RATE / 2
    clock.advance(0.25)
    assert drain(budget, 16384) == RATE / 4
    assert drain(budget, 1024) == drain(budget, 1024, is_urgent=True) == RATE / 4


def test_the_budget_shrinks_while_commits_are_slow_and_recovers(caplog):
    budget, rates = InlineBudget(RATE, lambda: 0), []
    for seconds in [0.5] * 8 + [0.002] * 8:
        budget.note_commit(seconds)
        budget.adjust(RATE, 1, 0)
        rates.append(budget.bytes_per_second)
    assert (rates[0], min(rates), rates[-1]) == (RATE / 2, RATE / 64, RATE)
    assert caplog.text.count("commits take 500 ms") == 1


def test_the_budget_shrinks_only_while_an_oversized_table_grows():
    budget, limit, rates = InlineBudget(RATE, lambda: 0), RATE * inline_budget.TABLE_SECONDS, []
    for table_bytes in [0, limit] + [limit + 1] * 9:
        budget.adjust(RATE, 1, table_bytes)
        rates.append(budget.bytes_per_second)
    assert (rates[1], rates[2], rates[-1]) == (RATE, RATE / 64, RATE)


@on_loop
async def test_live_brokers_share_a_budget_that_can_be_changed(cluster):
    node, other = await cluster.start(settings={BUDGET: "1000"}), await cluster.start()
    budget = node.log.leadership.committer.budget
    await node.jobs.adjust_budget()
    assert budget.bytes_per_second == 500
    await cluster.fence(other)
    node.log.apply_settings(BrokerConfig.from_properties({BUDGET: "3000"}))
    await node.jobs.adjust_budget()
    assert budget.bytes_per_second == 3000


@on_loop
async def test_the_smallest_partition_goes_inline_first(cluster):
    node = await cluster.start(TP, OTHER, settings={BUDGET: "200000"})
    _, release = node.hold_next_upload()
    larger, smaller = node.append(b"x" * 90_000), node.append(b"x" * 20_000, OTHER)
    await durable(smaller)
    assert not larger.is_durable
    release.set()
    await durable(larger)


@on_loop
async def test_markers_keep_an_inline_budget_that_records_cannot_use(cluster):
    node = await cluster.start(TP, settings={BUDGET: "90"})
    await node.write(b"record")
    await durable(node.end_transaction(1, is_commit=True))
    assert await cluster.sql("select array_agg(object_key is null order by seq) from wal") == [False, True]


async def commit_slowly_with_more_in_flight(node, partitions):
    """Commit one batch, while one more arrives for each of these partitions."""
    async with node.log.leadership.writer._lock:
        first = node.append(b"first")
        await asyncio.sleep(1)  # a slow commit, half of which the committer may wait afterwards
        for partition in partitions:
            node.append(b"in flight", partition)
    await durable(first)
    await asyncio.sleep(0.01)  # the round trip after which the acknowledged producer sends again


@on_loop
async def test_the_requests_of_a_blocked_producer_do_not_stay_split_over_two_commits(cluster):
    cluster.limits["max_refill_seconds"] = 60
    node = await cluster.start(TP)
    await commit_slowly_with_more_in_flight(node, [TP] * 4)
    await node.write(b"refill")
    assert node.log.confirmed_seq == 2


@on_loop
async def test_a_commit_does_not_wait_for_a_producer_that_is_not_blocked(cluster):
    cluster.limits["max_refill_seconds"] = 60
    node = await cluster.start(TP, OTHER)
    await commit_slowly_with_more_in_flight(node, [TP, OTHER])
    await node.write(b"next")
    assert node.log.confirmed_seq == 3


@on_loop
async def test_tiny_objects_are_packed(cluster):
    node = await cluster.start(TP, settings={BUDGET: "0"})
    await node.write(b"0", b"1", b"2")
    await node.jobs.pack()
    assert (await cluster.count("wal"), await cluster.count("garbage")) == (1, 3)
    assert await (await cluster.fail_over(node)).values() == [b"0", b"1", b"2"]


@on_loop
async def test_commits_leave_no_row_versions_for_a_backup_to_pin(cluster):
    node = await cluster.start(TP)
    version = await cluster.sql("select xmin from lease")
    await node.write(b"0", LARGE, b"2")
    assert await cluster.sql("select xmin from lease") == version
    assert await cluster.sql("update lease set fenced = true returning seq") == 3


@pytest.mark.parametrize("statement", ["_APPEND", "_RENEW_AND_APPEND"])
@pytest.mark.parametrize("is_collected", [False, True])
@on_loop
async def test_a_delayed_copy_of_a_commit_has_no_effect(cluster, is_collected, statement):
    node = await cluster.start(TP, OTHER)
    await node.write(b"once", partition=OTHER)
    if is_collected:
        await cluster.sql("delete from partition where number = 1")
        await node.jobs.collector.collect()
        assert await cluster.count("wal") == 0
    assert await cluster.sql(getattr(writer, statement), node.lease, 1, [b""], [None], b"") is None
    await node.write(b"next")
    assert node.events == []


@on_loop
async def test_an_idle_collection_reads_few_rows(cluster):
    node = await cluster.start(TP, settings={"ottla.cluster.delete.delay.ms": str(2**63 - 1)})
    await cluster.sql(
        """insert into segment select topic_id, number, n, n + 1, n, 1, 0, 0, 0, 0, 0, '', ''
           from partition, generate_series(1, 20000) as n"""
    )
    await cluster.sql("insert into garbage select generate_series(-20000, -1)")
    await cluster.sql("analyze segment, garbage")
    await node.jobs.collector.collect()
    async with node.jobs._session.use() as connection:
        await connection.execute("select pg_stat_force_next_flush()")
    rows = "select sum(seq_tup_read + idx_tup_fetch) from pg_stat_user_tables where relname in ('segment', 'garbage')"
    assert await cluster.sql(rows) < 100
