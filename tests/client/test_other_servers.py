"""Servers and gateways that differ from a current Kafka: idle limits, no sessions, old versions, empty responses."""

import asyncio
import socket

import pytest

from ottla.client import (
    Admin,
    ClientProperties,
    ClusterSettings,
    ConnectionSettings,
    Consumer,
    Producer,
    ProducerSettings,
    ShareConsumer,
    TopicPartition,
)
from ottla.client.errors import ConnectionLost
from ottla.client.network.dialer import Dialer, open_connection
from ottla.client.network.retry import Backoff
from ottla.client.requests.fetch_session import FetchPosition, FetchSessionHandler, forgotten_rows
from ottla.common.config.values import ConfigError
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.errors import RequestTimedOut
from ottla.testing.cluster import running_broker
from tests.client.scripted import BOOTSTRAP, T0, ScriptedCluster, silence
from tests.client.scripted_consumer import a_consumer, filled
from tests.simulation.applications.network import OLD_VERSIONS, PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

# ---- idle connections. The simulated network forgets them after 240 s.


@pytest.mark.parametrize("acks", [0, "all"])
@staged
async def test_a_send_after_a_long_pause_is_prompt_and_stored(script, acks):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, settings=ProducerSettings(acks=acks), clock=script.loop) as producer:
        await producer.send_and_wait("t", b"1")
        await asyncio.sleep(250)
        async with asyncio.timeout(1):
            await producer.send_and_wait("t", b"2")
        await asyncio.sleep(1)
    async with Consumer(PLAIN_ADDRESS) as consumer:
        assert await consumer.end_offsets([T0]) == {T0: 2}


@staged
async def test_an_admin_client_and_a_paused_consumer_survive_a_long_pause(script):
    await script.fill("t", 0)
    async with Admin(PLAIN_ADDRESS) as admin, Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest") as consumer:
        await consumer.assign([T0])
        assert await consumer.next_record(1000) is None
        consumer.pause(T0)
        await asyncio.sleep(250)
        await script.append("t", 1)
        consumer.resume(T0)
        async with asyncio.timeout(1):
            assert await consumer.next_record()
            assert await admin.describe_topic("t")


@staged
async def test_a_share_consumer_replaces_an_idle_connection_unless_it_holds_locks(script):
    await script.fill("t", 0)
    cluster = ClusterSettings(ConnectionSettings(connections_max_idle_ms=2000))
    async with ShareConsumer(PLAIN_ADDRESS, group="g", cluster=cluster) as consumer:
        await consumer.subscribe("t")
        assert await consumer.next_record(10_000) is None
        await asyncio.sleep(250)
        await script.append("t", 1)
        record = await consumer.next_record(1000)
        await asyncio.sleep(5)
        await consumer.accept(record)


@pytest.mark.parametrize(("limit", "connections"), [("2000", 2), ("1", 2), ("0", 1), ("-1", 1), ("9000", 1)])
def test_the_idle_limit_is_a_property(limit, connections):
    cluster = ScriptedCluster()
    settings = ClientProperties({"connections.max.idle.ms": limit}).cluster_settings()

    async def work():
        async with Producer(BOOTSTRAP, cluster=settings) as producer:
            await producer.send_and_wait("t", b"1")
            await asyncio.sleep(5)
            await producer.send_and_wait("t", b"2")

    cluster.run(work)
    assert cluster.attempts.count("node-1:9092") == connections


def test_a_connection_with_a_waiting_request_is_not_idle():
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.METADATA, silence)

    async def work():
        connection = await open_connection("boot", 9092, ConnectionSettings(connections_max_idle_ms=2000))
        response = connection.send(ApiKey.METADATA, MetadataRequest(topics=[]), 12)
        await asyncio.sleep(20)
        assert connection.check_usable()
        response.cancel()

    cluster.run(work)


@pytest.mark.parametrize("properties", [{}, {"socket.keepalive.enable": "false"}])
def test_keepalive_is_on_by_default(properties):
    async def work():
        async with running_broker() as running:
            host, port = running.address.split(":")
            settings = ClientProperties(properties).cluster_settings().connection
            connection = await open_connection(host, int(port), settings)
            option = connection._transport.get_extra_info("socket").getsockopt
            assert bool(option(socket.SOL_SOCKET, socket.SO_KEEPALIVE)) == (not properties)
            if not properties and hasattr(socket, "TCP_KEEPIDLE"):
                assert option(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) < 240
            await connection.close()

    asyncio.run(work())


@pytest.mark.parametrize("name", ["partitioner", "connections.max.idle.ms", "socket.keepalive.enable"])
def test_an_invalid_value_is_refused(name):
    with pytest.raises(ConfigError, match=f"{name}: .*expected"):
        ClientProperties({name: "sticky"})


@pytest.mark.parametrize("simultaneous", [1, 2])
def test_a_silent_ip_address_does_not_hide_the_others_of_its_host(simultaneous):
    cluster = ScriptedCluster()
    cluster.entrances["b:9092"] = 1

    async def work():
        loop = asyncio.get_running_loop()
        connect = loop.create_connection

        async def create_connection(factory, host, port, **options):
            await asyncio.sleep(3600 if host == "a" else 0)
            return await connect(factory, host, port)

        loop.create_connection, loop.hosts["node-1"] = create_connection, ["a", "b"]
        dialer = Dialer(ConnectionSettings(), Backoff(1, 1))
        attempts = [dialer.connect("node-1", 9092) for _ in range(simultaneous)]
        assert {type(end) for end in await asyncio.gather(*attempts, return_exceptions=True)} == {ConnectionLost}
        await (await dialer.connect("node-1", 9092)).close()

    cluster.run(work)


@pytest.mark.parametrize(
    ("lookup", "warnings"), [("use_all_dns_ips", 0), ("resolve_canonical_bootstrap_servers_only", 1)]
)
def test_the_properties_that_confluent_cloud_hands_out_cause_no_warning(lookup, warnings):
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    properties = {
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "PLAIN",
        "sasl.jaas.config": f"{module} required username='k' password='s';",
        "client.dns.lookup": lookup,
        "session.timeout.ms": 45000,
        "acks": "all",
    }
    assert len(ClientProperties(properties).warnings) == warnings


# ---- no fetch sessions


@pytest.mark.parametrize("slots", [0, 1000])
def test_a_batch_above_the_partition_limit_does_not_wait_for_the_backlog_of_others(slots):
    """The idle partition keeps its topic first in a request that groups partitions by topic."""
    idle, large, busy = TopicPartition("a", 0), TopicPartition("b", 0), TopicPartition("a", 1)
    limits = ClientProperties({"max.partition.fetch.bytes": 2000, "auto.offset.reset": "earliest"})

    async def work():
        async with running_broker({"max.incremental.fetch.session.cache.slots": slots, "num.partitions": 2}) as running:
            async with Producer(running.address, settings=ProducerSettings(batch_size=1)) as producer:
                await producer.enqueue("b", bytes(5000), partition=0)
                for _ in range(40):
                    await producer.enqueue("a", bytes(1000), partition=1)
            async with Consumer(running.address, settings=limits.fetch_settings()) as consumer:
                await consumer.assign([idle, busy, large])
                assert "b" in [(await consumer.next_record(30_000)).topic for _ in range(5)]

    asyncio.run(work())


# ---- old versions


@pytest.mark.parametrize("metadata_version", [8, 9])
@staged
async def test_a_consumer_reads_a_recreated_topic_on_a_broker_without_topic_ids(script, metadata_version):
    script.stage.network.versions = {ApiKey.METADATA: metadata_version}
    await script.fill("t", 0)
    await script.stage.world.machine.stop()
    await script.stage.world.machine.start()  # in a higher leader epoch
    await script.append("t", 3)
    async with Admin(PLAIN_ADDRESS) as admin, Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest") as consumer:
        await consumer.assign([T0])
        assert [(await consumer.next_record(5000)).offset for _ in range(3)] == [0, 1, 2]
        leader_epoch = (await admin.describe_topic("t")).partitions[0].leader_epoch
        assert leader_epoch == -1 if metadata_version < 9 else leader_epoch > 0
        consumer.pause(T0)
        await asyncio.sleep(1)
        await admin.delete_topic("t")
        await script.fill("t", 1)
        consumer.resume(T0)
        assert (await consumer.next_record(120_000)).offset == 0


@staged
async def test_until_end_finishes_in_a_shorter_recreated_topic_without_ids(script):
    script.stage.network.versions = OLD_VERSIONS
    await script.fill("t", 5)
    async with Admin(PLAIN_ADDRESS) as admin, Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest") as consumer:
        await consumer.assign([T0])
        records = consumer.records(until_end=True)
        assert (await anext(records)).offset == 0
        consumer.pause(T0)
        await admin.delete_topic("t")
        await script.fill("t", 2)
        consumer.seek(T0, 4)
        consumer.resume(T0)
        async with asyncio.timeout(120):
            assert [record.offset async for record in records] == [0, 1]


def test_a_session_by_name_keeps_a_recreated_topic():
    session = FetchSessionHandler()
    session.plan({T0: FetchPosition(b"o" * 16, 5, 0, 1000)})
    session.accept(42)
    plan = session.plan({T0: FetchPosition(b"n" * 16, 0, 0, 1000)})
    assert forgotten_rows(plan)
    assert not forgotten_rows(plan, by_name=True)


# ---- empty responses


def withhold_records(broker, request):
    response = broker.usual(request)
    response.responses[0].partitions[0].records = b""
    return response


@pytest.mark.parametrize(("count", "warnings"), [(20, 0), (110, 1)])
def test_an_empty_response_below_the_end_does_not_end_a_read(caplog, count, warnings):
    cluster = filled()
    cluster.reply(ApiKey.FETCH, *[withhold_records] * count)

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            return [record.value async for record in consumer.records(until_end=True)]

    assert cluster.run(work) == [b"a", b"b"]
    assert (
        sum("no records at offset 0, although the partition ends at 2" in line for line in caplog.messages) == warnings
    )


def test_until_end_raises_if_the_responses_stay_empty():
    cluster = filled()
    cluster.reply(ApiKey.FETCH, *[withhold_records] * 150)

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            with pytest.raises(RequestTimedOut, match="no records at offset 0, although the partition ends at 2"):
                await anext(consumer.records(until_end=True))
            assert (await consumer.next_record(60_000)).offset == 0

    cluster.run(work)


def test_an_idle_partition_causes_no_warning(caplog):
    async def work():
        async with a_consumer("latest") as consumer:
            await consumer.assign([T0])
            assert await consumer.next_record(100_000) is None

    filled().run(work)
    assert not caplog.messages
