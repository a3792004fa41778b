"""With default arguments, the client skips nothing, reads nothing that was rolled back, and reports every refusal."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest

from ottla.client import (
    Admin,
    Consumer,
    GroupSettings,
    NewRecord,
    Producer,
    ProducerSettings,
    RebalanceListener,
    TopicPartition,
)
from ottla.client.admin import ConfigResource, NewTopic
from ottla.client.errors import BlockedByTransaction
from ottla.errors import InvalidConfig, MessageTooLarge, TopicAlreadyExists, UnknownTopicOrPartition
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

T0 = TopicPartition("t", 0)


def new_producer(script, **settings):
    return Producer(PLAIN_ADDRESS, settings=ProducerSettings(**settings), clock=script.loop)


async def handled(group=None):
    """Run a worker with default arguments up to the end, and return its offsets."""
    offsets = []
    async with Consumer(PLAIN_ADDRESS, group=group) as consumer:
        await (consumer.subscribe("t") if group else consumer.assign([T0]))
        await consumer.process(lambda record: offsets.append(record.offset), until_end=True)
    return offsets


@asynccontextmanager
async def open_transaction(script):
    """Yield a producer whose transaction has one record, and is followed by one record of another producer."""
    async with new_producer(script, transactional_id="x", transaction_timeout_ms=300_000) as producer:
        await producer.begin_transaction()
        await producer.send("t", b"undecided")
        await script.append("t", 1)
        yield producer


# ---- where a reader starts


@pytest.mark.parametrize("group", ["g", None])
@staged
async def test_a_new_reader_starts_at_the_oldest_record(script, group):
    await script.fill("t", 3)
    assert await handled(group) == [0, 1, 2]
    assert script.warnings == []


@staged
async def test_an_overtaken_group_gets_the_remaining_records_and_counts_the_lost_ones(script):
    await script.fill("t", 2)
    await handled("g")
    await script.append("t", 8)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.delete_records({T0: 7})
    assert await handled("g") == [7, 8, 9]
    (warning,) = script.warnings
    assert "losing 5 records: offsets 2 to 6" in warning


@staged
async def test_a_listener_may_seek_although_its_member_gets_no_partition(script):
    class Rewinder(RebalanceListener):
        def __init__(self, consumer):
            self.consumer = consumer

        def on_assigned(self, partitions):
            self.consumer.seek_to_beginning(partitions)
            assignments.append(partitions)

    async def read(consumer):
        await consumer.subscribe("t", listener=Rewinder(consumer))
        await consumer.next_record(10_000)

    await script.fill("t", 0)
    assignments = []
    async with script.consumer("eager") as first, script.consumer("eager") as second:
        await asyncio.gather(read(first), read(second))
    assert [] in assignments


# ---- transactions


@staged
async def test_aborted_records_are_not_read(script):
    await script.fill("t", 1)
    async with open_transaction(script) as producer:
        await producer.abort_transaction()
    assert await handled("g") == [0, 2]


@pytest.mark.parametrize(("seconds", "warnings"), [(2, 0), (20, 1)])
@staged
async def test_a_reader_says_that_it_waits_behind_a_lasting_transaction(script, seconds, warnings):
    await script.fill("t", 0)
    async with open_transaction(script) as producer, Consumer(PLAIN_ADDRESS) as consumer:
        await consumer.assign([T0])
        assert await consumer.next_record(seconds * 1000) is None
        await producer.commit_transaction()
        assert (await consumer.next_record()).offset == 0
    assert ["t-0 has an open transaction at offset 0" in line for line in script.warnings] == [True] * warnings


@pytest.mark.parametrize(("seconds", "warnings"), [(1, 0), (20, 1)])
@staged
async def test_a_read_to_the_end_waits_for_an_open_transaction(script, seconds, warnings):
    await script.fill("t", 1)
    async with open_transaction(script) as producer:
        reading = asyncio.create_task(handled())
        await asyncio.sleep(seconds)
        await producer.commit_transaction()
    assert await reading == [0, 1, 2]
    assert ["t-0 has an open transaction at offset 1" in line for line in script.warnings] == [True] * warnings


@staged
async def test_a_read_to_the_end_fails_at_a_transaction_that_stays_open(script):
    await script.fill("t", 1)
    async with open_transaction(script) as producer:
        with pytest.raises(BlockedByTransaction, match="t-0 has an open transaction at offset 1"):
            await handled("g")
        await producer.commit_transaction()
    assert await handled("g") == [1, 2]


@staged
async def test_a_read_to_the_end_does_not_wait_for_a_transaction_that_begins_later(script):
    await script.fill("t", 1)
    async with open_transaction(script) as first, new_producer(script, transactional_id="y") as second:
        reading = asyncio.create_task(handled())
        await asyncio.sleep(1)
        async with second.transaction():
            await second.send("t", b"later")
            await first.commit_transaction()
            assert await reading == [0, 1, 2]


@staged
async def test_a_member_that_waits_for_a_transaction_lets_its_group_rebalance(script):
    await script.fill("t", 1)
    async with open_transaction(script) as producer, Consumer(PLAIN_ADDRESS, group="g") as first:
        await first.subscribe("t")
        offsets = []
        working = asyncio.create_task(first.process(lambda record: offsets.append(record.offset), until_end=True))
        await asyncio.sleep(10)
        assert offsets == [0]
        joining = asyncio.create_task(handled("g"))
        await asyncio.wait([working, joining], timeout=20, return_when=asyncio.FIRST_COMPLETED)
        assert working.done() != joining.done()  # the member without the partition has nothing to wait for
        await producer.commit_transaction()
        await working
    assert offsets + await joining == [0, 1, 2]


@staged
async def test_a_transform_into_its_own_topic_does_not_wait_for_itself(script):
    await script.fill("t", 3)
    async with Consumer(PLAIN_ADDRESS, group="g") as consumer, new_producer(script, transactional_id="x") as producer:
        await consumer.subscribe("t")
        await consumer.transform(lambda record: NewRecord("t", b"copy"), producer, until_end=True)
    assert (len(await handled()), script.warnings) == (6, [])


# ---- loops


@pytest.mark.parametrize("is_member", [True, False])
@pytest.mark.parametrize(
    "read",
    [
        Consumer.next_record,
        Consumer.next_batch,
        anext,
        lambda consumer: anext(consumer.records(until_end=True)),
        lambda consumer: anext(consumer.batches()),
    ],
)
@staged
async def test_a_loop_in_a_group_must_choose_how_it_commits(script, read, is_member):
    await script.fill("t", 3)
    async with Consumer(PLAIN_ADDRESS, group="g") as consumer:
        await (consumer.subscribe("t") if is_member else consumer.assign([T0]))
        await asyncio.sleep(10)  # the records are buffered
        for _ in range(2):
            with pytest.raises(ValueError, match=r"(?s)process.*enable_auto_commit=True.*enable_auto_commit=False"):
                await read(consumer)
    assert await handled("g") == [0, 1, 2]


@staged
async def test_a_loop_after_a_worker_must_choose_too(script):
    await script.fill("t", 1)
    async with Consumer(PLAIN_ADDRESS, group="g") as consumer:
        await consumer.subscribe("t")
        await consumer.process(lambda record: None, until_end=True)
        with pytest.raises(ValueError, match="enable_auto_commit"):
            await consumer.next_record(0)


@staged
async def test_a_loop_that_declines_the_groups_offsets_needs_no_choice_until_it_subscribes(script):
    await script.fill("t", 2)
    async with Consumer(PLAIN_ADDRESS, group="g") as consumer:
        await consumer.assign([T0], resume=False)
        assert [record.offset async for record in consumer.records(until_end=True)] == [0, 1]
        await consumer.unsubscribe()
        await consumer.subscribe("t")
        with pytest.raises(ValueError, match="enable_auto_commit"):
            await consumer.next_record(0)
    assert await handled("g") == [0, 1]


@pytest.mark.parametrize(("choice", "left"), [(True, []), (False, [0, 1])])
@staged
async def test_the_consumers_argument_overrides_the_group_settings(script, choice, left):
    await script.fill("t", 2)
    group = GroupSettings(group_id="g", enable_auto_commit=not choice)
    async with Consumer(PLAIN_ADDRESS, group=group, enable_auto_commit=choice) as consumer:
        await consumer.subscribe("t")
        assert [record.offset async for record in consumer.records(until_end=True)] == [0, 1]
    assert await handled("g") == left


# ---- sending


@staged
async def test_send_raises_the_brokers_refusal(script):
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("t", configs={"max.message.bytes": "200"})
    async with new_producer(script) as producer:
        with pytest.raises(MessageTooLarge):
            await producer.send("t", bytes(500))


@staged
async def test_a_lone_send_does_not_linger_but_an_enqueued_record_does(script):
    await script.fill("t", 0)
    async with new_producer(script, linger_ms=30_000) as producer:
        began = script.loop.now
        assert [(await producer.send("t", b"")).offset for _ in range(3)] == [0, 1, 2]
        assert script.loop.now - began < 5
        delivery = await producer.enqueue("t", b"")
        await asyncio.sleep(20)
        assert not delivery.is_done


@staged
async def test_a_cancellation_aborts_an_open_transaction(script):
    await script.fill("t", 0)
    with suppress(asyncio.CancelledError):
        async with open_transaction(script):
            raise asyncio.CancelledError
    assert await handled() == [1]


# ---- changes


@pytest.mark.parametrize(
    "change",
    [
        lambda admin, **options: admin.delete_topics(["t", "missing"], **options),
        lambda admin, **options: admin.grow_topics({"t": 2, "missing": 2}, **options),
        lambda admin, **options: admin.alter_configs(
            {ConfigResource.topic(name): {"retention.ms": "-1"} for name in ("t", "missing")}, **options
        ),
        lambda admin, **options: admin.groups.commit("g", {T0: 0, TopicPartition("missing", 0): 0}, **options),
    ],
)
@staged
async def test_a_change_raises_if_one_item_is_refused(script, change):
    await script.fill("t", 0)
    async with Admin(PLAIN_ADDRESS) as admin:
        with pytest.raises(UnknownTopicOrPartition, match=r"missing.*accepted the other 1"):
            await change(admin)
        results = await change(admin, return_errors=True)
        assert any(isinstance(result, UnknownTopicOrPartition) for result in results.values())


@staged
async def test_an_existing_topic_does_not_hide_another_refusal(script):
    await script.fill("t", 0, partitions=2)
    topics = [NewTopic("t"), NewTopic("bad", configs={"retention.ms": "for ever"})]
    async with Admin(PLAIN_ADDRESS) as admin:
        for exist_ok in (False, True):
            with pytest.raises(InvalidConfig, match="bad"):
                await admin.create_topics(topics, exist_ok=exist_ok)
        with pytest.raises(TopicAlreadyExists):
            await admin.create_topic("t")
        assert (await admin.create_topic("t", partitions=5, exist_ok=True)).partitions == 2
