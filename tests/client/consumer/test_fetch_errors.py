"""How a consumer handles positions out of range, and when it raises errors that persist."""

import asyncio

import pytest

from ottla.client import Admin, Consumer
from ottla.client.errors import ConnectionLost
from ottla.common.protocol.apis import ApiKey
from ottla.common.records.batch import MAGIC_AT
from ottla.errors import KafkaError, NotLeaderOrFollower, OffsetOutOfRange
from tests.client.scripted import BOOTSTRAP, T0, ScriptedCluster, refuse, settings, silence
from tests.client.scripted_consumer import a_consumer, filled, values
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


@pytest.mark.parametrize(("reset", "first"), [("earliest", b"c"), ("latest", b"d")])
def test_a_position_that_retention_overtook_is_reset_as_the_settings_say(reset: str, first: bytes) -> None:
    cluster = filled(brokers=1)
    cluster.fill(0, b"c")
    del cluster.logs[0].batches[0]
    cluster.logs[0].start_offset = 2

    async def work() -> None:
        async with a_consumer(reset) as consumer:
            await consumer.assign([T0])
            consumer.seek(T0, 1)
            reading = asyncio.ensure_future(values(consumer, 1))
            await asyncio.sleep(5)
            cluster.fill(0, b"d")
            assert await reading == [first]

    cluster.run(work)


def test_without_a_reset_policy_offset_out_of_range_is_raised_once() -> None:
    cluster = filled(brokers=1)

    async def work() -> None:
        async with a_consumer("none") as consumer:
            await consumer.assign([T0])
            consumer.seek(T0, 7)
            await asyncio.sleep(30)
            with pytest.raises(OffsetOutOfRange, match="t-0"):
                await consumer.next_record(1000)
            assert await consumer.next_record(1) is None, "what was tried meanwhile is no second error"
            consumer.seek(T0, 1)
            assert await values(consumer, 1) == [b"b"]

    cluster.run(work)


@pytest.mark.parametrize("reset", ["latest", "none"])
def test_buffered_records_are_returned_before_offset_out_of_range(reset: str) -> None:
    """The next fetch finds the log cut off while the application still has records to read."""
    cluster = ScriptedCluster()
    cluster.fill(0, b"a", b"b")
    cluster.fill(0, b"c")

    async def work() -> None:
        async with a_consumer(reset) as consumer:
            await consumer.assign([T0])
            consumer.seek(T0, 0)
            assert await values(consumer, 1) == [b"a"]
            cluster.logs[0].batches.clear()
            cluster.logs[0].start_offset = 10
            await asyncio.sleep(60)
            assert await values(consumer, 2) == [b"b", b"c"]
            assert consumer.known_position(T0) == 3
            if reset == "none":
                with pytest.raises(OffsetOutOfRange):
                    await consumer.next_record(10_000)
            else:
                assert await consumer.next_record(10_000) is None
                assert consumer.known_position(T0) == 10

    cluster.run(work)


@staged
async def test_without_a_reset_policy_a_topic_that_is_created_again_is_not_read_from_the_old_position(script) -> None:
    await script.fill("t", 2)
    async with (
        Consumer(PLAIN_ADDRESS, auto_offset_reset="none", cluster=settings()) as consumer,
        Admin(PLAIN_ADDRESS) as admin,
    ):
        await consumer.assign([T0])
        consumer.seek(T0, 0)
        await values(consumer, 2)
        await admin.delete_topics(["t"])
        await script.fill("t", 5)
        with pytest.raises(OffsetOutOfRange, match="deleted at offset 2 and created again"):
            await consumer.next_record(30_000)
        consumer.seek(T0, 0)
        assert await values(consumer, 1) == [b"0"]


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda data: data[:MAGIC_AT] + b"\x09" + data[MAGIC_AT + 1 :], "t-0 at offset 0: .* magic 9"),
        (lambda data: data[:-1], "t-0: the batch at 0 is too large"),
    ],
    ids=["unknown format", "cut off"],
)
def test_a_response_without_one_readable_batch_is_raised_and_nothing_is_skipped(damage, message: str) -> None:
    cluster = filled(brokers=1)

    def damaged(broker, request):
        response = broker.usual(request)
        (row,) = response.responses[0].partitions
        row.records = damage(row.records)
        return response

    cluster.reply(ApiKey.FETCH, *[damaged] * 1000)

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            with pytest.raises(KafkaError, match=message):
                await consumer.next_record(120_000)
            cluster.scripts.clear()
            assert await values(consumer, 2) == [b"a", b"b"]

    cluster.run(work)


def test_a_record_whose_deserializer_is_interrupted_is_returned_by_the_next_poll() -> None:
    class Interrupt(BaseException):
        """Like `KeyboardInterrupt`, it says nothing about the record."""

    interrupts = [Interrupt()]

    def deserialize(data: bytes) -> bytes:
        if interrupts:
            raise interrupts.pop()
        return data

    async def work() -> None:
        async with Consumer(BOOTSTRAP, auto_offset_reset="earliest", value_deserializer=deserialize) as consumer:
            await consumer.assign([T0])
            with pytest.raises(Interrupt):
                await consumer.next_record(10_000)
            assert await values(consumer, 2) == [b"a", b"b"]

    filled(brokers=1).run(work)


def test_a_silent_broker_fails_a_poll_after_the_api_timeout() -> None:
    """Ten failures of half a minute each are more than anybody waits for."""
    cluster = ScriptedCluster()
    cluster.fill(0, b"a")
    cluster.reply(ApiKey.FETCH, *[silence] * 20)

    async def work() -> None:
        async with a_consumer("earliest") as consumer:
            await consumer.assign([T0])
            started = asyncio.get_running_loop().time()
            with pytest.raises(ConnectionLost, match=r"t-0: .*no response to Fetch"):
                await consumer.next_record(600_000)
            assert asyncio.get_running_loop().time() - started < 125

    cluster.run(work)


def test_retries_are_bounded_by_time_and_the_consumer_stays_usable() -> None:
    cluster = ScriptedCluster()
    cluster.fill(0, b"a")
    cluster.reply(ApiKey.FETCH, *[refuse(NotLeaderOrFollower)] * 90)

    async def work() -> None:
        async with a_consumer("earliest") as consumer:
            await consumer.assign([T0])
            assert await consumer.next_record(55_000) is None
            with pytest.raises(NotLeaderOrFollower):
                await consumer.next_record(600_000)
            assert await values(consumer, 1) == [b"a"]

    cluster.run(work)


def test_an_unexpected_exception_while_a_fetch_is_planned_is_raised_by_the_poll(monkeypatch) -> None:
    cluster = filled(brokers=1)
    monkeypatch.setattr("ottla.client.network.cluster.Cluster.leader_epoch_of", lambda *_: 1 // 0)

    async def work() -> None:
        async with a_consumer("earliest") as consumer:
            await consumer.assign([T0])
            consumer.seek(T0, 0)  # so that no lookup meets the exception first
            with pytest.raises(ZeroDivisionError):
                await consumer.next_record(10_000)

    cluster.run(work)
