"""The asyncio client under concurrent tasks, cancellation, closing and misbehaving user code."""

import asyncio
import pickle
import random

import pytest

from ottla.client import Admin, Consumer, GroupSettings, Producer, RebalanceListener
from ottla.client.errors import (
    ClientClosed,
    ClusterUnreachable,
    ConnectionLost,
    LogTruncated,
    NotAssigned,
    about_partition,
)
from ottla.common.protocol.apis import ApiKey
from ottla.errors import KafkaError, TopicAuthorizationFailed, UnknownTopicOrPartition
from tests.client.scripted import BOOTSTRAP, T0, T1, TOPIC, ScriptedCluster, refuse, silence
from tests.client.scripted_consumer import a_consumer, values
from tests.client.scripted_group import GroupCluster
from tests.client.scripted_producer import a_producer


@pytest.fixture
def cluster():
    cluster = GroupCluster(partitions=2)
    cluster.fill(0, b"0", b"1")
    cluster.fill(0, b"2", b"3")
    return cluster


@pytest.fixture(params=["classic", "consumer"])
def member(request):
    group = GroupSettings(group_id="g", group_protocol=request.param, enable_auto_commit=True)
    return Consumer(BOOTSTRAP, group=group, auto_offset_reset="earliest")


async def started(*coroutines):
    tasks = [asyncio.ensure_future(coroutine) for coroutine in coroutines]
    await asyncio.sleep(1)
    assert not any(task.done() for task in tasks)
    return tasks


async def outcomes(tasks):
    return [type(result) for result in await asyncio.wait_for(asyncio.gather(*tasks, return_exceptions=True), 5)]


# ---- consumer


def test_two_tasks_receive_every_record_once(cluster, member):
    seen = []

    async def read():
        while record := await member.next_record(5000):
            seen.append(record.offset)
            await asyncio.sleep(0)

    async def work():
        async with member:
            await member.subscribe(TOPIC)
            await asyncio.gather(read(), read())

    cluster.run(work)
    assert seen == [0, 1, 2, 3]
    assert cluster.committed[0][0] == 4


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_mixed_readers_survive_cancellation_and_pausing(cluster, member, seed):
    rng, seen = random.Random(seed), []

    async def read():
        while True:
            records = [await anext(member)] if rng.random() < 0.7 else (await member.next_batch()).records
            seen.extend(record.offset for record in records)
            await asyncio.sleep(rng.choice([0, 0.3]))

    async def work():
        async with member:
            await member.subscribe(TOPIC)
            tasks = [asyncio.create_task(read()) for _ in range(4)]
            for _ in range(50):
                cluster.fill(0, b"a", b"b", b"c")
                tasks.pop(rng.randrange(4)).cancel()
                tasks.append(asyncio.create_task(read()))
                rng.choice([member.pause, member.resume])()
                await asyncio.sleep(rng.choice([0, 0.5]))
            member.resume()
            await asyncio.sleep(20)
        await outcomes(tasks)

    cluster.run(work)
    assert seen == list(range(154))


def test_close_ends_iteration_and_fails_other_calls(cluster, member):
    async def drain(iterable):
        return [item async for item in iterable]

    async def work():
        cluster.reply(ApiKey.LIST_OFFSETS, silence, silence)
        await member.assign([T0])
        tasks = await started(
            drain(member), drain(member.batches()), member.next_batch(), member.position(T0), member.end_offsets([T0])
        )
        await asyncio.gather(member.close(), member.close())
        assert await outcomes(tasks) == [list, list, ClientClosed, ClientClosed, ClientClosed]
        assert await outcomes([member.next_batch(), member.subscribe(TOPIC)]) == [ClientClosed] * 2
        assert not cluster.brokers[1].wires

    cluster.run(work)


def test_unsubscribe_releases_a_waiting_poll(member):
    async def work():
        async with member:
            await member.subscribe(TOPIC)
            tasks = await started(member.next_batch())
            await member.unsubscribe()
            assert await outcomes(tasks) == [NotAssigned]

    GroupCluster().run(work)


@pytest.mark.parametrize("iterations", range(4))
@pytest.mark.parametrize("reassigns", [False, True])
def test_a_seek_that_races_with_a_fetch_skips_nothing(cluster, iterations, reassigns):
    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0, T1])
            consumer.seek(T0, 2)
            consumer.seek(T1, 0)
            for _ in range(iterations):
                await asyncio.sleep(0)
            if reassigns:
                await consumer.assign([T0])
            consumer.seek(T0, 0)
            assert await values(consumer, 4) == [b"0", b"1", b"2", b"3"]

    cluster.run(work)


def test_paused_partitions_do_not_starve_the_others(cluster):
    async def work():
        async with a_consumer(max_buffered_bytes=1) as consumer:
            await consumer.assign([T0, T1])
            await asyncio.sleep(1)
            consumer.pause(T0)
            cluster.fill(1, b"other")
            assert await values(consumer, 1) == [b"other"]

    cluster.run(work)


def test_a_failing_deserializer_raises_once_and_loses_no_other_record(cluster):
    cluster.fill(1, b"1", b"bad", b"3")

    async def work():
        async with Consumer(BOOTSTRAP, auto_offset_reset="earliest", value_deserializer=int) as consumer:
            await consumer.assign([T1])
            assert await values(consumer, 1) == [1]
            for retries in (True, False):
                with pytest.raises(ValueError, match="offset 1") as caught:
                    await consumer.next_record()
                assert await consumer.position(T1) == 1
                if retries:
                    consumer.seek(T1, caught.value.consumer_record.offset)
            assert await values(consumer, 1) == [3]

    cluster.run(work)


def test_a_record_whose_processing_raised_is_not_committed(cluster, member):
    async def work():
        async with member:
            await member.subscribe(TOPIC)
            await values(member, 3)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        cluster.run(work)
    assert cluster.committed[0][0] == 2


def listener(**methods):
    result = RebalanceListener()
    vars(result).update(methods)
    return result


async def cancelled():
    raise asyncio.CancelledError


@pytest.mark.parametrize(
    ("action", "error"),
    [
        (lambda _: 1 / 0, ZeroDivisionError),
        (lambda _: cancelled(), RuntimeError),
        (Consumer.next_batch, RuntimeError),
        (Consumer.unsubscribe, RuntimeError),
        (lambda consumer: consumer.subscribe(TOPIC), RuntimeError),
    ],
)
def test_a_listener_error_is_raised_once_and_loses_nothing(cluster, member, action, error):
    async def work():
        await member.subscribe(
            TOPIC, listener=listener(on_assigned=lambda _: action(member), on_revoked=lambda _: action(member))
        )
        with pytest.raises(error):
            await member.next_record()
        assert await values(member, 4) == [b"0", b"1", b"2", b"3"]
        with pytest.raises((error, ClientClosed)):
            await member.close()
        assert not cluster.brokers[1].wires

    cluster.run(work)
    assert cluster.committed[0][0] == 4


def test_a_listener_may_close_the_consumer(cluster, member):
    async def work():
        async with member:
            await member.subscribe(
                TOPIC, listener=listener(on_assigned=lambda _: member.close(), on_revoked=lambda _: member.close())
            )
            assert [record async for record in member] == []
        assert not cluster.brokers[1].wires

    cluster.run(work)


def test_close_interrupts_a_blocked_listener(cluster, member):
    async def work():
        async with member:
            await member.subscribe(TOPIC, listener=listener(on_assigned=lambda _: asyncio.Event().wait()))
            tasks = await started(member.next_batch())
        assert await outcomes(tasks) == [ClientClosed]

    cluster.run(work)


# ---- producer


def test_abandon_releases_every_waiting_call(cluster):
    async def work():
        cluster.reply(ApiKey.PRODUCE, silence)
        producer = a_producer(batch_size=100, buffer_memory=100)
        delivery = await producer.enqueue(TOPIC, bytes(100))
        tasks = await started(producer.enqueue(TOPIC, bytes(100)), producer.enqueue("missing", b""), delivery)
        await producer.abandon()
        kinds = await outcomes([producer.enqueue(TOPIC, b""), *tasks])
        assert kinds[:3] == [ClientClosed] * 3
        assert issubclass(kinds[3], KafkaError)

    cluster.run(work)


def test_a_send_that_races_with_close_is_delivered_or_rejected(cluster):
    accepted = []

    async def send(producer):
        while True:
            accepted.append(await producer.enqueue(TOPIC, b"x", partition=1))
            await asyncio.sleep(0)

    async def work():
        async with a_producer() as producer:
            task = asyncio.create_task(send(producer))
            while len(accepted) < 20:
                await asyncio.sleep(0)
        assert await outcomes([task]) == [ClientClosed]

    cluster.run(work)
    assert len(cluster.logs[1].values) == len(accepted)


@pytest.mark.parametrize("case", ["cancelled waiter", "awaited neighbour", "unawaited"])
def test_every_flush_reports_a_failure_that_no_waiter_received(cluster, case):
    async def work():
        cluster.reply(ApiKey.PRODUCE, refuse(TopicAuthorizationFailed))
        async with a_producer(linger_ms=10_000) as producer:
            delivery = await producer.enqueue(TOPIC, b"a", partition=1)
            tasks = [] if case == "unawaited" else await started(delivery)
            if case == "cancelled waiter":
                tasks[0].cancel()
            else:
                await producer.enqueue(TOPIC, b"b", partition=1)
            assert await outcomes([producer.flush(), producer.flush()]) == [TopicAuthorizationFailed] * 2
            await outcomes(tasks)

    cluster.run(work)


def test_bad_user_code_does_not_affect_other_records(cluster):
    async def work():
        async with Producer(
            BOOTSTRAP, value_serializer=lambda value: value, partitioner=lambda _, key, *rest: int(key or 1)
        ) as producer:
            (await producer.enqueue(TOPIC, b"a")).add_done_callback(lambda _: 1 / 0)
            bad = [
                producer.enqueue(TOPIC, [1]),
                producer.enqueue(TOPIC, b"", headers=[("h", [1])]),
                producer.enqueue(TOPIC, b"", timestamp_ms=1.5),
                producer.enqueue(TOPIC, b"", key="-1"),
            ]
            assert await outcomes(bad) == [TypeError, TypeError, TypeError, UnknownTopicOrPartition]
            await producer.enqueue(TOPIC, b"b")
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        cluster.run(work)
    assert cluster.logs[1].values == [b"a", b"b"]


# ---- all clients


def test_concurrent_first_calls_share_one_connection_and_end_on_close(cluster):
    async def work():
        cluster.reply(ApiKey.METADATA, *[silence] * 3)
        admin = Admin(f"PLAINTEXT://{BOOTSTRAP}")
        tasks = await started(admin.start(), admin.list_topics(), admin.list_topics())
        await admin.close()
        assert await outcomes(tasks) == [ClientClosed] * 3

    cluster.run(work)
    assert cluster.attempts == [BOOTSTRAP]


@pytest.mark.parametrize(
    ("kind", "call"),
    [(Producer, lambda it: it.send(TOPIC, b"")), (Consumer, Consumer.next_batch), (Admin, Admin.list_topics)],
)
def test_use_on_another_loop_fails_at_once(kind, call):
    cluster, client = ScriptedCluster(), kind(BOOTSTRAP)
    cluster.run(client.start)
    with pytest.raises(RuntimeError, match="another event loop"):
        cluster.run(lambda: call(client))


@pytest.mark.parametrize("library", ["asyncio", "uvloop"])
@pytest.mark.parametrize("call", [anext, Consumer.next_record])
def test_another_loop_is_rejected_whether_or_not_the_first_is_running(library, call):
    run, consumer = pytest.importorskip(library).run, Consumer(BOOTSTRAP)

    def use_another_loop():
        with pytest.raises(RuntimeError, match="another event loop"):
            run(call(consumer))

    async def work():
        await consumer.unsubscribe()  # binds it to this loop without connecting
        await asyncio.to_thread(use_another_loop)
        await consumer.unsubscribe()

    run(work())
    use_another_loop()


@pytest.mark.parametrize(
    "error",
    [ConnectionLost("h:1", "gone"), ClusterUnreachable({"h:1": "gone"}), LogTruncated("cut", 7), ClientClosed()],
)
def test_errors_survive_the_way_back_from_a_worker_process(error):
    for original in (error, about_partition(T0, error)):
        copy = pickle.loads(pickle.dumps(original))
        assert (type(copy), str(copy), vars(copy)) == (type(original), str(original), vars(original))


def test_a_closed_admin_reconnects_on_any_loop():
    cluster, admin = ScriptedCluster(), Admin(BOOTSTRAP)

    async def work():
        assert TOPIC in [topic.name for topic in await admin.list_topics()]
        await admin.close()

    cluster.run(work)
    cluster.run(work)
