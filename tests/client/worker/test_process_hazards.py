"""Situations in which other concurrent consumers have failed, according to their bug reports and change logs.

Each test names its source: Confluent's Parallel Consumer, pyrallel-consumer or faststream-concurrent-aiokafka.
"""

import asyncio
import json

import pytest

from ottla.client import Admin, Consumer, Producer, Retry, Skip
from ottla.client.consumer.consumer import core_of
from ottla.errors import GroupAuthorizationFailed
from tests.client.worker.processing import (
    FOREVER,
    PROTOCOLS,
    T0,
    Handler,
    committed,
    distinct,
    fill,
    member,
    process,
    processing,
)
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


async def visit(script, protocol, seconds=8):
    """Make the group rebalance twice, with a member that finishes nothing."""
    async with script.consumer(protocol, enable_auto_commit=False) as visitor:
        await visitor.subscribe("t")
        async with asyncio.timeout(seconds + 60):
            while not visitor.assignment:
                await visitor.next_record(500)
    await asyncio.sleep(seconds)


@staged
async def test_equal_keys_of_different_topics_do_not_wait_for_each_other(script):
    """Parallel Consumer, issue 184."""
    await fill(script, "a")
    await script.fill("other", 0)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.enqueue("other", "v", key="a")
    handler = Handler()
    async with member() as consumer:
        await consumer.subscribe("t", "other")
        await consumer.process(handler, concurrency=2, until_end=True)
    assert handler.most == 2


@staged
async def test_keys_stay_in_order_if_they_deserialize_to_objects_without_a_hash(script):
    """Parallel Consumer, issue 579."""
    await fill(script, ["[1]"] * 3)
    handler = Handler({0: 5})
    await process(member(key_deserializer=json.loads), handler, concurrency=3)
    assert handler.finished == [0, 1, 2]


@staged
async def test_the_commit_moves_on_after_the_log_was_trimmed_past_a_running_record(script):
    """Parallel Consumer, issue 409."""
    await fill(script, distinct(2))
    consumer, handler = member(), Handler({0: 30})
    async with processing(consumer, handler, concurrency=2, max_pending_records=2), Admin(PLAIN_ADDRESS) as admin:
        await asyncio.sleep(2)
        await script.append("t", 4)
        await admin.delete_records({T0: 5})
        await asyncio.sleep(10)
        assert await committed() == [0]
        await asyncio.sleep(40)
        assert (handler.finished, await committed()) == ([1, 0, 5], [6])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_partition_that_was_full_at_its_revocation_is_read_when_it_returns(script, protocol):
    """Parallel Consumer, issue 857."""
    await fill(script, ["key"] * 20, partitions=2)
    handler = Handler(default=FOREVER)
    options = {"concurrency": 4, "max_pending_records": 3, "drain_timeout_ms": 0}
    async with processing(script.consumer(protocol), handler, **options):
        await visit(script, protocol, 0)
        handler.seconds.clear()
        handler.seconds.default_factory = int
        await asyncio.sleep(30)
        assert 20 in await committed()


@staged
async def test_records_that_wait_for_a_retry_count_towards_the_limit(script):
    """Parallel Consumer, issue 832."""
    await fill(script, distinct(100))
    handler = Handler(errors=dict.fromkeys(range(100), OSError("down")), default=0)
    async with processing(member(), handler, concurrency=4, max_pending_records=10, on_error=lambda _: Retry()):
        await asyncio.sleep(20)
    assert (set(handler.started), await committed()) == (set(range(10)), [0])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_rebalances_without_new_records_never_commit_past_the_end(script, protocol):
    """Parallel Consumer, issue 894."""
    await fill(script, distinct(3), partitions=2)
    async with processing(script.consumer(protocol), Handler({1: 12}), concurrency=6, drain_timeout_ms=0):
        for _ in range(3):
            await visit(script, protocol)
            assert set(await committed()) <= {1, 3}
        await asyncio.sleep(30)
    assert await committed() == [3, 3]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_closing_during_a_revocation_ends_soon_and_loses_nothing(script, protocol):
    """Parallel Consumer, issue 826 and pull request 787."""
    await fill(script, distinct(3), partitions=2)
    consumer, handler = script.consumer(protocol), Handler({0: 1, 1: FOREVER})
    async with processing(consumer, handler, concurrency=6), script.consumer(protocol) as other:
        await other.subscribe("t")
        await asyncio.sleep(15)
        async with asyncio.timeout(31):
            await consumer.close()
        assert (handler.cancelled, await committed()) == ([1, 1], [1, 1])


@staged
async def test_a_dead_letter_that_cannot_be_written_is_not_committed_and_costs_no_membership(script):
    """pyrallel-consumer: "retry failed DLQ publishes" and "poll during pending DLQ retries"."""

    async def on_error(failed):
        await asyncio.sleep(20)
        return Retry() if failed.attempts < 3 else Skip()

    await fill(script, distinct(2))
    handler = Handler(errors={0: ValueError()})
    async with processing(script.consumer("eager", max_poll_interval_ms=5000), handler, on_error=on_error):
        await asyncio.sleep(50)
        assert await committed() == [0]
        await asyncio.sleep(30)
        assert (handler.started, await committed()) == ([0, 1, 0, 0], [2])


@staged
async def test_a_failed_commit_is_repeated_although_no_further_record_finishes(script):
    """pyrallel-consumer: "add commit exception defense with retry"."""
    await fill(script, distinct(2))
    consumer = member()
    async with processing(consumer, Handler()) as task:

        async def refuse(commit):
            del core_of(consumer).group.commits._sender._commit_once
            return {T0: GroupAuthorizationFailed()}

        core_of(consumer).group.commits._sender._commit_once = refuse
        await asyncio.sleep(15)
        assert (task.done(), len(script.warnings), await committed()) == (False, 1, [2])


@staged
async def test_the_death_of_the_reading_task_is_raised_and_does_not_hang_closing(script):
    """faststream-concurrent-aiokafka: "fix shutdown when committer task has died"."""
    await fill(script, distinct(3))
    consumer = member()
    async with processing(consumer, Handler()) as task:
        consumer._poller.sole_reader.cancel()
        with pytest.raises(RuntimeError, match="was cancelled"):
            await task
    assert await committed() == [1]


@staged
async def test_two_groups_in_one_program_commit_separately(script):
    """faststream-concurrent-aiokafka: "fix design issue with several subscribers"."""
    await fill(script, distinct(3))
    other = Consumer(PLAIN_ADDRESS, group="other", auto_offset_reset="earliest")
    async with processing(member(), Handler({1: FOREVER}), concurrency=3):
        await process(other, Handler())
        await asyncio.sleep(10)
        assert await committed() == [1]
