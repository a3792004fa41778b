"""A stage whose output topic is deleted, or whose transaction times out, says so and writes each output once."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ottla.client import Admin, ClusterSettings, Consumer, DeadLetters, NewRecord, Producer, ProducerSettings, Skip
from ottla.client.network.cluster import Cluster
from ottla.common.protocol.apis import ApiKey
from ottla.errors import TopicAuthorizationFailed, UnknownTopicOrPartition
from tests.client.worker.processing import PROTOCOLS, committed
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

BOTH_GENERATIONS = pytest.mark.parametrize("kip_890", [True, False], ids=["KIP-890", "KIP-98"])


class Router:
    """Writes each offset of the first partition to `gone`, and those of the second to `out`."""

    def __init__(self):
        self.calls, self.failures = [], []
        self.may_finish = asyncio.Event()
        self.may_finish.set()

    async def __call__(self, record):
        self.calls.append((record.partition, record.offset))
        if record.offset == 1:
            await self.may_finish.wait()
        return NewRecord("out" if record.partition else "gone", b"%d" % record.offset, key=b"%d" % record.offset)

    def skip(self, failed):
        self.failures.append(failed)
        return Skip()


@asynccontextmanager
async def running(script, handler, *, kip_890=True, creates_topics=False, timeout_ms=60_000, **options):
    """The block begins once the stage has committed one record of each partition. It gets an `Admin`."""
    async with Admin(PLAIN_ADDRESS) as admin:
        for topic, partitions in {"t": 2, "out": 1, "gone": 4}.items():
            await admin.create_topic(topic, partitions=partitions)
        script.stage.network.has_features = kip_890
        async with stage(script, handler, "stage", creates_topics=creates_topics, timeout_ms=timeout_ms, **options):
            await feed(script, 1)
            await asyncio.sleep(10)
            assert await committed() == [1, 1]
            yield admin


@asynccontextmanager
async def stage(script, handler, name, *, creates_topics=False, timeout_ms=60_000, protocol="eager", **options):
    settings = ProducerSettings(transactional_id=name, transaction_timeout_ms=timeout_ms)
    cluster = ClusterSettings(allow_auto_create_topics=creates_topics)
    consumer = script.consumer(protocol, isolation_level="read_committed")
    async with Producer(PLAIN_ADDRESS, settings=settings, cluster=cluster, clock=script.loop) as producer:
        async with consumer:
            await consumer.subscribe("t")
            task = asyncio.create_task(consumer.transform(handler, producer, concurrency=8, order="none", **options))
            yield
        await task


async def feed(script, count):
    for partition in (0, 1):
        await script.append("t", count, partition=partition)


async def numbers(topic):
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest", isolation_level="read_committed") as consumer:
        await consumer.assign_topics(topic)
        return sorted([int(record.value) async for record in consumer.records(until_end=True)])


def hide_in_metadata(monkeypatch, error, is_hidden):
    """Let the brokers report an error for `gone` while `is_hidden()` is true."""

    def update(cluster, response):
        for row in response.topics:
            if row.name == "gone" and is_hidden():
                row.error_code, row.partitions = error.code, []
        original(cluster, response)

    original = Cluster.update
    monkeypatch.setattr(Cluster, "update", update)


@BOTH_GENERATIONS
@pytest.mark.parametrize("has_waited", [False, True], ids=["new outputs", "waiting outputs"])
@staged
async def test_only_the_records_for_a_deleted_topic_fail(script, has_waited, kip_890):
    router = Router()
    async with running(script, router, kip_890=kip_890, on_error=router.skip) as admin:
        if has_waited:
            router.may_finish.clear()
            await feed(script, 50)
            await asyncio.sleep(1)
        await admin.delete_topics(["gone"])
        router.may_finish.set()
        if not has_waited:
            await feed(script, 50)
        await asyncio.sleep(9)
        assert await committed() == [51, 51]
    assert await numbers("out") == list(range(51))
    assert sorted(one.record[1:3] for one in router.failures) == [(0, offset) for offset in range(1, 51)]
    assert all(type(one.error) is UnknownTopicOrPartition and "'gone'" in str(one.error) for one in router.failures)
    assert len(router.calls) == 102
    (warning,) = script.warnings
    assert "topic 'gone'" in warning


@staged
async def test_a_deleted_topic_that_the_producer_may_not_create_fails_its_records(script, monkeypatch):
    router = Router()
    async with running(script, router, on_error=router.skip) as admin:
        await admin.delete_topics(["gone"])
        hide_in_metadata(monkeypatch, TopicAuthorizationFailed, lambda: True)
        await feed(script, 3)
        await asyncio.sleep(3)
        assert await committed() == [4, 4]
    assert [type(one.error) for one in router.failures] == [TopicAuthorizationFailed] * 3


@staged
async def test_a_deleted_topic_ends_a_stage_without_on_error(script):
    async def delete():
        async with running(script, Router()) as admin:
            await admin.delete_topics(["gone"])
            await feed(script, 3)
            await asyncio.sleep(9)

    with pytest.raises(UnknownTopicOrPartition, match="'gone'"):
        await delete()
    assert (await committed(), await numbers("out")) == ([1, 4], [0, 1, 2, 3])


@BOTH_GENERATIONS
@staged
async def test_retried_records_are_written_once_when_their_topic_is_back(script, kip_890):
    router = Router()
    async with running(script, router, kip_890=kip_890, on_error=DeadLetters("dead")) as admin:
        await admin.delete_topics(["gone"])
        await feed(script, 10)
        await asyncio.sleep(9)
        assert await committed() == [1, 11]
        await admin.create_topic("gone", partitions=1)
        await asyncio.sleep(10)
    assert (await numbers("gone"), await numbers("out")) == (list(range(1, 11)), list(range(11)))
    assert router.calls.count((0, 10)) == 1


@BOTH_GENERATIONS
@pytest.mark.parametrize(("seconds", "count"), [(0, 1), (3, 9), (None, 9)], ids=["at once", "soon", "automatically"])
@staged
async def test_no_record_fails_if_the_topic_is_created_again_with_fewer_partitions(script, count, seconds, kip_890):
    router = Router()
    async with running(script, router, kip_890=kip_890, creates_topics=seconds is None, on_error=router.skip) as admin:
        await admin.delete_topics(["gone"])
        if seconds == 0:
            await admin.create_topic("gone", partitions=1)
        await script.append("t", count)
        if seconds:
            await asyncio.sleep(seconds)
            await admin.create_topic("gone", partitions=1)
        await asyncio.sleep(4)
        assert await committed() == [count + 1, 1]
    assert await numbers("gone") == list(range(1, count + 1))
    assert router.failures == script.warnings == []


@BOTH_GENERATIONS
@staged
async def test_stale_metadata_fails_no_record_even_if_the_topic_was_once_missing(script, monkeypatch, kip_890):
    def disconnect_once(socket, api_key):
        """The producer then refreshes its metadata."""
        if api_key == ApiKey.PRODUCE:
            script.stage.network.heal()
            script.loop.call_soon(socket.broker_end.abort)
        return api_key == ApiKey.PRODUCE

    router = Router()
    async with running(script, router, kip_890=kip_890, on_error=router.skip) as admin:
        await admin.delete_topics(["gone"])
        await feed(script, 1)
        await asyncio.sleep(9)
        await admin.create_topic("gone")
        await feed(script, 1)
        await asyncio.sleep(1)
        fresh_at = script.loop.now + 3
        hide_in_metadata(monkeypatch, UnknownTopicOrPartition, lambda: script.loop.now < fresh_at)
        await script.append("t", 1)
        script.stage.network.is_silent = disconnect_once
        await asyncio.sleep(9)
    assert ([one.record.offset for one in router.failures], await numbers("gone")) == ([1], [2, 3])


@BOTH_GENERATIONS
@staged
async def test_a_deleted_dead_letter_topic_holds_back_only_the_partitions_with_bad_records(script, kip_890):
    async def handle(record):
        if record.partition == 0:
            raise ValueError("bad")
        return NewRecord("out", record.value)

    async with running(script, handle, kip_890=kip_890, on_error=DeadLetters("gone", bad=ValueError)) as admin:
        await admin.delete_topics(["gone"])
        await feed(script, 5)
        await asyncio.sleep(9)
        assert await committed() == [1, 6]
        assert "cannot store bad record t-0@1 in gone" in script.warnings[-1]
        await admin.create_topic("gone")
        await asyncio.sleep(20)
    assert (await committed(), await numbers("gone")) == ([6, 6], [0, 1, 2, 3, 4])


def delay(script, api_key, seconds):
    """Hold back the application's packets from its next such request on."""

    def hold(socket, key):
        if key == api_key:
            network.heal()
            network.unreachable.append(script)
            script.loop.call_later(seconds, network.heal)
        return False

    network = script.stage.network
    network.is_silent = hold


def timeouts(script):
    return [warning for warning in script.warnings if "transaction_timeout_ms" in warning]


@pytest.mark.parametrize(
    ("api_key", "kip_890"),
    [(ApiKey.PRODUCE, False), (ApiKey.TXN_OFFSET_COMMIT, True), (ApiKey.END_TXN, False), (ApiKey.END_TXN, True)],
)
@staged
async def test_transactions_that_time_out_are_reported_once_a_minute(script, api_key, kip_890):
    async with running(script, Router(), kip_890=kip_890, timeout_ms=2000):
        for count in (1, 1, 1, 2):
            await script.append("t", 1, partition=1)
            delay(script, api_key, 15)
            await asyncio.sleep(22)
            assert len(timeouts(script)) == count
    assert "has timed out" in timeouts(script)[0]
    assert await numbers("out") == [0, 1, 2, 3, 4]


@BOTH_GENERATIONS
@staged
async def test_a_timeout_during_a_commit_in_doubt_is_reported(script, kip_890):
    async with running(script, Router(), kip_890=kip_890, timeout_ms=2000):
        script.stage.network.is_silent = lambda _, key: key == ApiKey.END_TXN
        await feed(script, 1)
        await asyncio.sleep(70)
        script.stage.network.heal()
        await asyncio.sleep(40)
    assert (len(timeouts(script)), await numbers("out")) == (1, [0, 1])


@staged
async def test_a_timeout_that_only_the_brokers_clock_shows_is_reported(script):
    async with running(script, Router()):
        await script.append("t", 1, partition=1)
        delay(script, ApiKey.TXN_OFFSET_COMMIT, 15)
        await asyncio.sleep(1)
        script.loop.step_wall_clock(100)
        await asyncio.sleep(25)
    assert (len(timeouts(script)), await numbers("out")) == (1, [0, 1])


@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_rebalance_is_no_timeout(script, protocol):
    async with running(script, Router(), timeout_ms=2000, protocol=protocol):
        async with stage(script, Router(), "other", timeout_ms=2000, protocol=protocol):
            for _ in range(20):
                await feed(script, 1)
                await asyncio.sleep(0.5)
        await asyncio.sleep(10)
    assert (script.warnings, await numbers("out")) == ([], list(range(21)))
