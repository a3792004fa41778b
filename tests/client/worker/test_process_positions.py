"""While `Consumer.process` runs, no position that the application gets or commits passes an unfinished record."""

import asyncio
from contextlib import suppress

import pytest

from ottla.client import Admin, OffsetAndMetadata, Producer, ProducerSettings, RebalanceListener
from ottla.client.consumer import offset_fetcher
from ottla.errors import RebalanceInProgress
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

STUCK_AT_1 = {"concurrency": 8, "drain_timeout_ms": 0}


def stuck_at_1():
    return Handler({1: FOREVER}, default=0)


async def left_over():
    handler = Handler(default=0)
    await process(member(), handler)
    return handler.finished


async def stored():
    async with Admin(PLAIN_ADDRESS) as admin:
        return (await admin.groups.committed("g"))[T0][::2]


def transactional(script):
    return Producer(PLAIN_ADDRESS, settings=ProducerSettings(transactional_id="copier"), clock=script.loop)


@staged
async def test_the_position_is_that_of_the_first_unfinished_record(script):
    await fill(script, distinct(6))
    consumer = member()
    async with processing(consumer, stuck_at_1(), **STUCK_AT_1):
        assert (await consumer.position(T0), consumer.known_position(T0)) == (1, 1)


@staged
async def test_a_commit_is_held_back_while_an_offset_reset_is_under_way(script, monkeypatch):
    await fill(script, distinct(3))
    consumer = member()
    async with processing(consumer, stuck_at_1(), **STUCK_AT_1), Admin(PLAIN_ADDRESS) as admin:
        consumer.pause()
        await asyncio.sleep(1)
        await script.append("t", 3)
        await admin.delete_records({T0: 5})
        monkeypatch.setattr(offset_fetcher, "list_offsets", lambda *_, **__: asyncio.sleep(FOREVER))
        consumer.resume()
        await asyncio.sleep(2)
        await consumer.commit({T0: 6})
        assert await committed() == [1]


@pytest.mark.slow
@pytest.mark.parametrize(("offset", "expected"), [(0, 0), (1, 1), (2, 1), (6, 1), (50, 1)])
@staged
async def test_a_commit_is_held_back_to_the_first_unfinished_record(script, offset, expected):
    await fill(script, distinct(6))
    consumer = member()
    async with processing(consumer, stuck_at_1(), **STUCK_AT_1):
        await consumer.commit({T0: offset})
        assert await committed() == [expected]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("cause", ["rebalance", "close"])
@pytest.mark.parametrize("saves", ["position", "highest"])
@staged
async def test_a_listener_that_commits_neither_skips_nor_repeats_a_record(script, protocol, cause, saves):
    class Listener(RebalanceListener):
        async def on_revoked(self, partitions):
            await consumer.commit(
                {one: await consumer.position(one) if saves == "position" else 6 for one in partitions}
            )
            seen.append(await committed())

    await fill(script, distinct(6), partitions=2)
    consumer, seen = script.consumer(protocol, enable_auto_commit=False), []
    async with processing(consumer, stuck_at_1(), Listener(), **STUCK_AT_1):
        if cause == "rebalance":
            async with script.consumer(protocol, enable_auto_commit=False) as other:
                await other.subscribe("t")
                while not seen:
                    await other.next_record(1000)
    assert set(seen[0]) == {1}
    assert await left_over() == [1, 1]


@staged
async def test_a_commit_for_a_partition_that_was_given_up_is_held_back_too(script):
    await fill(script, distinct(6), partitions=2)
    async with member() as consumer:
        await consumer.assign_topics("t")
        task = asyncio.create_task(consumer.process(stuck_at_1(), **STUCK_AT_1))
        await asyncio.sleep(1)
        await consumer.assign(consumer.assignment[1:])
        await consumer.commit({T0: 6})
        assert (await committed())[0] == 1
    await task


@pytest.mark.parametrize("way", ["directly", "in a transaction"])
@staged
async def test_an_abandoned_handler_cannot_move_the_next_owners_offset_back(script, way):
    async def handle(record):
        with suppress(asyncio.CancelledError):  # like a thread, it goes on
            await asyncio.sleep(FOREVER)
        await asyncio.sleep(10)
        try:
            if way == "directly":
                await consumer.commit({T0: 1})
            else:
                async with producer.transaction():
                    await producer.send_offsets_to_transaction({T0: 1}, "g")
        except RebalanceInProgress:
            refused.append(record.offset)

    await fill(script, distinct(3))
    await script.fill("other", 0)
    refused, settings = [], ProducerSettings(transactional_id="late")
    async with member() as consumer, Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        await consumer.assign([T0])
        task = asyncio.create_task(consumer.process(handle))
        await asyncio.sleep(1)
        await consumer.assign_topics("other")
        async with member() as next_owner:
            await next_owner.commit({T0: 3})
        await asyncio.sleep(20)
        assert (refused, (await stored())[0]) == ([0], 3)
    await task


@pytest.mark.parametrize("resume", [True, False], ids=["auto-commit", "own offsets"])
@staged
async def test_a_handler_commits_its_own_record_with_its_text(script, resume):
    async def handle(record):
        await consumer.commit({T0: OffsetAndMetadata(record.offset + 1, metadata=f"after {record.offset}")})
        seen.append(await stored())

    await fill(script, distinct(3))
    seen = []
    async with member() as consumer:
        await (consumer.subscribe("t") if resume else consumer.assign([T0], resume=False))
        await consumer.process(handle, until_end=True)
    assert [*seen, await stored()] == [(1, "after 0"), (2, "after 1"), (3, "after 2"), (3, "after 2")]


@staged
async def test_a_handlers_commit_follows_with_its_text_once_the_earlier_records_are_finished(script):
    async def handle(record):
        if record.offset == 0:
            await asyncio.sleep(3)
        else:
            await consumer.commit({T0: OffsetAndMetadata(2, metadata="after 1")})
            seen.append(await stored())

    await fill(script, distinct(2))
    consumer, seen = member(), []
    await process(consumer, handle, concurrency=2)
    assert [*seen, await stored()] == [(0, ""), (2, "after 1")]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["raises", "is abandoned"])
@pytest.mark.parametrize("way", ["directly", "committed", "aborted"])
@staged
async def test_process_never_takes_back_a_handlers_commit(script, way, ending):
    async def handle(record):
        if record.offset == 1:
            return
        if way == "directly":
            await consumer.commit({T0: 1})
        else:
            await producer.begin_transaction()
            await producer.send_offsets_to_transaction({T0: 1}, "g")
            await asyncio.sleep(2)  # automatic commits are due meanwhile
            await (producer.commit_transaction() if way == "committed" else producer.abort_transaction())
        for _ in range(3):
            seen.extend(await committed())
            await asyncio.sleep(1)
        if ending == "raises":
            raise LookupError
        await consumer.close()
        await asyncio.sleep(FOREVER)

    await fill(script, distinct(2))
    consumer, seen = script.consumer("eager", auto_commit_interval_ms=300), []
    async with transactional(script) as producer:
        with suppress(LookupError):
            await process(consumer, handle, concurrency=2, drain_timeout_ms=0)
    assert {*seen, *await committed()} == {0 if way == "aborted" else 1}
    assert await left_over() == ([0] if way == "aborted" else [])


@staged
async def test_a_handler_is_warned_once_that_the_position_excludes_its_record(script):
    async def handle(record):
        seen.append(await consumer.position(T0))

    await fill(script, distinct(3))
    consumer, seen = member(), []
    await process(consumer, handle)
    assert seen == [0, 1, 2]
    assert ["record.offset + 1" in warning for warning in script.warnings] == [True]


@staged
async def test_on_assigned_may_commit_the_offset_to_start_at(script):
    class Listener(RebalanceListener):
        async def on_assigned(self, partitions):
            await consumer.commit({T0: 4})
            await consumer.seek_to_committed()

    await fill(script, distinct(6))
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.groups.commit("g", {T0: 1})
    consumer, handler = member(), Handler(default=0)
    async with processing(consumer, handler, Listener()):
        await asyncio.sleep(1)
    assert handler.finished == [4, 5]


@staged
async def test_a_commit_after_process_has_ended_may_skip_the_record_that_failed(script):
    await fill(script, distinct(3))
    async with script.consumer("eager", enable_auto_commit=False) as consumer:
        await consumer.subscribe("t")
        with pytest.raises(LookupError):
            await consumer.process(Handler(errors={1: LookupError()}))
        await consumer.commit({T0: 2})
    assert await left_over() == [2]


@pytest.mark.slow
@pytest.mark.parametrize("is_by_id", [False, True], ids=["metadata", "id"])
@pytest.mark.parametrize(("order", "expected"), [("partition", [1, 2, 3]), ("none", [0, 0, 1])])
@staged
async def test_a_transaction_includes_its_handlers_record_but_passes_no_other(script, order, expected, is_by_id):
    async def handle(record):
        await asyncio.sleep(3 if record.offset == 0 else record.offset)
        async with producer.transaction():
            group = "g" if is_by_id else consumer.group_metadata()
            await producer.send_offsets_to_transaction({T0: record.offset + 1}, group)
        seen.extend([(await consumer.committed(T0))[T0].offset])

    await fill(script, distinct(3))
    consumer, seen = script.consumer("eager", enable_auto_commit=False, auto_commit_interval_ms=FOREVER), []
    async with transactional(script) as producer:
        await process(consumer, handle, concurrency=3, order=order)
    assert seen == expected
    assert len(script.warnings) == (order == "none")
