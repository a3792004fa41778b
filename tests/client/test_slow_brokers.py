"""Slow is not dead: no time limit ends a call while its work goes on, or while a quota holds it back."""

import asyncio

import pytest

from ottla.client import Admin, ClusterSettings, ConnectionSettings, Producer, ProducerSettings, TopicPartition
from ottla.client.admin import QuotaEntity
from ottla.client.errors import ConnectionLost
from ottla.common.protocol.apis import ApiKey
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

LIMITED = ClusterSettings(api_timeout_ms=7000)
T0 = TopicPartition("t", 0)


async def limit_bytes_per_second(rate):
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.users.alter_quotas({QuotaEntity(client_id="ottla"): {"producer_byte_rate": rate}})


def slow_down(script):
    """Make each round trip take two seconds."""
    script.stage.network.delay = lambda: 1.0


def transactional(script, cluster=None, **settings):
    settings = ProducerSettings(transactional_id="x", transaction_timeout_ms=600_000, **settings)
    return Producer(PLAIN_ADDRESS, settings=settings, cluster=cluster, clock=script.loop)


@staged
async def test_a_throttled_transaction_commits_with_the_default_limits(script):
    await script.fill("t", 0)
    await limit_bytes_per_second(20_000)
    began = script.loop.now
    async with transactional(script) as producer, producer.transaction():
        for _ in range(190):
            await producer.enqueue("t", bytes(10_000))
    assert (producer.delivered_count, script.loop.now - began > 70) == (190, True)


@pytest.mark.parametrize("ending", ["commit_transaction", "abort_transaction"])
@staged
async def test_a_transaction_ends_after_one_throttle_that_is_longer_than_every_limit(script, ending):
    await script.fill("t", 0)
    await limit_bytes_per_second(10_000)
    async with transactional(script) as producer:
        await producer.begin_transaction()
        sockets, began = list(script.sockets), script.loop.now
        for size_bytes in (900_000, 70_000, 70_000):
            await producer.enqueue("t", bytes(size_bytes))
        await asyncio.sleep(1)
        await getattr(producer, ending)()
        assert script.loop.now - began > 70
        assert set(sockets) <= set(script.sockets)
        assert not [warning for warning in script.warnings if "no response" in warning]


@staged
async def test_a_request_that_a_quota_holds_in_the_broker_does_not_time_out(script):
    """It is already on its way when the previous response announces the throttle."""
    await script.fill("t", 0)
    await limit_bytes_per_second(10_000)
    cluster = ClusterSettings(connection=ConnectionSettings(request_timeout_ms=5000))
    async with Producer(PLAIN_ADDRESS, cluster=cluster, clock=script.loop) as producer:
        await producer.send_and_wait("t", b"first")
        connection = producer._cluster.open_connection_to(producer._cluster.leader_of(T0))
        slow_down(script)
        await producer.enqueue("t", bytes(300_000))
        await asyncio.sleep(1.5)
        await producer.enqueue("t", b"held")
        await producer.flush()
        assert connection.is_open


@staged
async def test_a_transaction_commits_over_a_slow_link_but_not_once_it_falls_silent(script):
    await script.fill("t", 0)
    async with transactional(script, LIMITED, batch_size=0, max_in_flight=1) as producer:

        async def write_ten():
            await producer.begin_transaction()
            for _ in range(10):
                await producer.enqueue("t", b"x")
            await producer.commit_transaction()

        await producer.partitions_of("t")
        slow_down(script)
        await write_ten()
        network, silent_from = script.stage.network, script.loop.now + 11
        network.is_silent = lambda socket, api_key: api_key == ApiKey.PRODUCE and script.loop.now > silent_from
        with pytest.raises(ConnectionLost, match="within 8 s"):
            await write_ten()
        assert script.loop.now - silent_from == pytest.approx(9, abs=1.1)
        await producer.abandon()


@staged
async def test_queued_commits_wait_for_as_long_as_earlier_ones_succeed(script):
    await script.fill("t", 10)
    async with script.consumer("consumer", cluster=LIMITED, enable_auto_commit=False) as consumer:
        await consumer.assign([T0])
        await consumer.committed()
        slow_down(script)
        await asyncio.gather(*(consumer.commit({T0: offset}) for offset in range(1, 11)))
        assert (await consumer.committed())[T0].offset == 10


@staged
async def test_queued_offsets_of_a_transaction_wait_for_as_long_as_earlier_ones_succeed(script):
    await script.fill("t", 10)
    async with transactional(script, LIMITED) as producer, producer.transaction():
        await producer.send_offsets_to_transaction({T0: 0}, "g")
        slow_down(script)
        await asyncio.gather(*(producer.send_offsets_to_transaction({T0: offset}, "g") for offset in range(1, 11)))
    async with Admin(PLAIN_ADDRESS) as admin:
        assert (await admin.groups.committed("g"))[T0].offset == 10


@staged
async def test_an_exception_waits_for_the_records_for_as_long_as_they_are_acknowledged(script):
    await script.fill("t", 0)
    producer = Producer(PLAIN_ADDRESS, settings=ProducerSettings(batch_size=0, max_in_flight=1), clock=script.loop)

    async def send_and_fail():
        async with producer:
            await producer.send_and_wait("t", b"x")
            slow_down(script)
            for _ in range(20):
                await producer.enqueue("t", b"x")
            raise LookupError

    with pytest.raises(LookupError):
        await send_and_fail()
    assert (producer.delivered_count, producer.failed_count) == (21, 0)
