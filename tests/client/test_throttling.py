"""The client waits for the throttle time that a broker reports (KIP-219)."""

import asyncio
from typing import Any, cast

import pytest

from ottla.client import Admin, Consumer, Producer, ProducerSettings
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.api_versions import ApiVersionsResponse
from ottla.common.protocol.messages.produce import ProduceRequest, ProduceResponse
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, ScriptedBroker, ScriptedCluster, settings


class Throttler:
    """Records when requests of one API arrive, and puts a throttle time in some of their responses."""

    def __init__(self, *throttle_times_ms: int) -> None:
        self.times: list[float] = []
        self._throttle_times_ms = list(throttle_times_ms)

    def __call__(self, broker: ScriptedBroker, request: Any) -> Message:
        self.times.append(asyncio.get_running_loop().time())
        response = broker.usual(request)
        if self._throttle_times_ms:
            cast(ProduceResponse, response).throttle_time_ms = self._throttle_times_ms.pop(0)
        return response

    @property
    def pauses(self) -> list[int]:
        """Whole seconds between one request and the next."""
        return [int(round(later - earlier, 6)) for earlier, later in zip(self.times, self.times[1:], strict=False)]


async def produce(*values: bytes, acks: int | str = "all", request_timeout_ms: int = 30_000) -> None:
    producer = Producer(
        BOOTSTRAP,
        settings=ProducerSettings(linger_ms=0, max_in_flight=1, acks=acks),
        cluster=settings(request_timeout_ms=request_timeout_ms),
    )
    async with producer:
        for value in values:
            await producer.send_and_wait(TOPIC, value, partition=0)


def test_a_producer_waits_for_the_throttle_time() -> None:
    cluster, throttler = ScriptedCluster(), Throttler(5_000, 2_000)
    cluster.reply(ApiKey.PRODUCE, throttler, throttler, throttler, throttler)
    cluster.run(lambda: produce(b"a", b"b", b"c", b"d"))
    assert throttler.pauses == [5, 2, 0]
    assert cluster.logs[0].values == [b"a", b"b", b"c", b"d"]


def test_throttle_time_does_not_count_toward_the_request_timeout() -> None:
    cluster, throttler = ScriptedCluster(), Throttler(60_000)
    cluster.reply(ApiKey.PRODUCE, throttler, throttler)
    cluster.run(lambda: produce(b"a", b"b", request_timeout_ms=1_000))
    assert throttler.pauses == [60]
    assert len(cluster.sent(ProduceRequest)) == 2


@pytest.mark.parametrize(("seconds", "is_logged"), [(100, False), (3_600, True)])
def test_a_long_throttle_is_logged_since_no_limit_ends_the_wait(caplog, seconds, is_logged) -> None:
    cluster, throttler = ScriptedCluster(), Throttler(seconds * 1000)

    async def work() -> None:
        async with Admin(BOOTSTRAP, cluster=settings()) as admin:
            await admin.cluster.refresh()
            cluster.reply(ApiKey.METADATA, throttler, throttler)
            await admin.cluster.refresh()
            await admin.cluster.refresh()

    cluster.run(work)
    assert throttler.pauses == [seconds]
    warning = "boot:9092 holds this client's requests back for 3600 s, because the client has exceeded a quota"
    assert caplog.messages == ([warning] if is_logged else [])


def test_closing_sends_throttled_records_with_acks_0() -> None:
    """With acks=0 a loss would go unnoticed, so closing must still send the record."""
    cluster, throttler = ScriptedCluster(), Throttler(60_000)
    cluster.reply(ApiKey.METADATA, throttler)
    cluster.run(lambda: produce(b"a", acks=0))
    assert len(cluster.sent(ProduceRequest)) == 1


def test_a_consumer_waits_too() -> None:
    cluster, throttler = ScriptedCluster(), Throttler(7_000)
    cluster.fill(0, b"first")
    cluster.reply(ApiKey.FETCH, throttler, throttler, throttler)

    async def work() -> None:
        async with Consumer(BOOTSTRAP, auto_offset_reset="earliest", cluster=settings()) as consumer:
            await consumer.assign([T0])
            assert await consumer.next_batch(1_000) is not None
            cluster.fill(0, b"second")
            assert await consumer.next_batch(5_000) is None
            assert await consumer.next_batch(5_000) is not None

    cluster.run(work)
    assert throttler.pauses[0] == 7


def test_the_client_adds_no_throttle_wait_for_brokers_before_2_0() -> None:
    """Before 2.0 a broker delayed the response itself, and reported the delay."""

    def old_versions(broker: ScriptedBroker, request: Any) -> Message:
        response = cast(ApiVersionsResponse, broker.usual(request))
        for row in response.api_keys:
            if row.api_key == ApiKey.API_VERSIONS:
                row.max_version = 1
        return response

    cluster, throttler = ScriptedCluster(), Throttler(5_000)
    cluster.reply(ApiKey.API_VERSIONS, old_versions, old_versions, old_versions)
    cluster.reply(ApiKey.PRODUCE, throttler, throttler)
    cluster.run(lambda: produce(b"a", b"b"))
    assert throttler.pauses == [0]
