"""A broker that has vanished, or that gives no metadata, costs the client seconds. A slow one keeps its requests."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ottla.client import Producer
from ottla.client.errors import ConnectionLost
from ottla.client.network.cluster import Cluster
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataResponse
from ottla.common.protocol.messages.produce import ProduceRequest
from ottla.errors import RebootstrapRequired
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, HangUp, ScriptedCluster, Silence, settings, silence
from tests.client.scripted_consumer import a_consumer, values

FENCE_SECONDS = 3.2


def now():
    return asyncio.get_running_loop().time()


def vanish(cluster, node_id, *, successor):
    """The broker responds to nothing more. After a while, the others take over."""

    def fence():
        listed = [row for row in cluster.broker_rows() if row.node_id != node_id]
        cluster.broker_rows = lambda: listed
        for log in cluster.logs:
            log.move(successor)

    cluster.brokers[node_id].receive = lambda wire, frame: None
    asyncio.get_running_loop().call_later(FENCE_SECONDS, fence)


def delay(broker, seconds):
    receive = broker.receive
    broker.receive = lambda *request: asyncio.get_running_loop().call_later(seconds, receive, *request)


def asked_nodes(cluster):
    return [node_id for node_id, request in cluster.sent(MetadataRequest) if request.topics == []]


@asynccontextmanager
async def started(bootstrap, **options):
    client = Cluster(bootstrap, settings(**options))
    try:
        await client.start()
        yield client
    finally:
        await client.close()


@pytest.mark.parametrize("brokers", [2, 3, 10])
@pytest.mark.parametrize("bootstrap", [BOOTSTRAP, "node-1:9092"])
@pytest.mark.parametrize("is_connected", [True, False], ids=["during a request", "while connecting"])
def test_a_producer_leaves_a_vanished_leader_soon_after_the_cluster_has_fenced_it(brokers, bootstrap, is_connected):
    cluster = ScriptedCluster(brokers)

    async def work():
        async with Producer(bootstrap, cluster=settings()) as producer:
            await (producer.send(TOPIC, b"before") if is_connected else producer.partitions_of(TOPIC))
            vanish(cluster, 1, successor=2)
            async with asyncio.timeout(FENCE_SECONDS + 1):
                await producer.send(TOPIC, b"after")

    cluster.run(work)
    assert cluster.logs[0].values.count(b"after") == 1


def test_a_consumer_leaves_a_vanished_leader_soon_after_the_cluster_has_fenced_it():
    cluster = ScriptedCluster(brokers=3)
    cluster.fill(0, b"a")

    async def work():
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 1)
            vanish(cluster, 1, successor=2)
            cluster.fill(0, b"b")
            async with asyncio.timeout(FENCE_SECONDS + 1):
                assert await values(consumer, 1) == [b"b"]

    cluster.run(work)


@pytest.mark.parametrize("bootstrap", [BOOTSTRAP, "node-1:9092"])
def test_a_call_on_the_bootstrap_connection_leaves_a_vanished_broker(bootstrap):
    cluster = ScriptedCluster(brokers=3)

    async def work():
        async with started(bootstrap) as client:
            vanish(cluster, 1, successor=2)
            async with asyncio.timeout(FENCE_SECONDS + 1.5):
                await client.refresh()
            assert sorted(client.brokers) == [2, 3]

    cluster.run(work)


def test_a_second_vanished_broker_does_not_hold_up_the_questions():
    cluster = ScriptedCluster(brokers=3)

    async def work():
        async with Producer(BOOTSTRAP, cluster=settings()) as producer:
            await producer.send(TOPIC, b"before")
            vanish(cluster, 1, successor=3)
            vanish(cluster, 2, successor=3)
            async with asyncio.timeout(FENCE_SECONDS + 1):
                await producer.send(TOPIC, b"after")

    cluster.run(work)


def test_a_slow_broker_keeps_its_request_while_others_are_asked_every_half_second():
    cluster = ScriptedCluster(brokers=10)

    async def work():
        async with Producer(BOOTSTRAP, cluster=settings()) as producer:
            await producer.send(TOPIC, b"before")
            cluster.requests.clear()
            delay(cluster.brokers[1], 20.2)
            await producer.send(TOPIC, b"slow")
            await asyncio.sleep(60)

    cluster.run(work)
    assert len(cluster.sent(ProduceRequest)) == 1
    asked = asked_nodes(cluster)
    assert len(asked) == len(range(2000, 20_200, 500))
    assert len(set(asked)) == 2 and 1 not in asked


@pytest.mark.parametrize("brokers", [1, 3])
def test_the_wait_of_a_fetch_is_no_silence(brokers):
    cluster = ScriptedCluster(brokers)

    async def work():
        async with a_consumer(fetch_max_wait_ms=10_000) as consumer:
            await consumer.assign([T0])
            await consumer.next_record(1000)
            cluster.requests.clear()
            await consumer.next_record(60_000)

    cluster.run(work)
    assert not asked_nodes(cluster)


def test_a_broker_that_lists_nobody_fences_nobody():
    cluster = ScriptedCluster(brokers=2)

    async def work():
        async with Producer(BOOTSTRAP, cluster=settings()) as producer:
            await producer.send(TOPIC, b"before")
            cluster.brokers[2]._metadata = lists_nobody
            delay(cluster.brokers[1], 10)
            await producer.send(TOPIC, b"slow")

    cluster.run(work)
    assert len(cluster.sent(ProduceRequest)) == 2 and asked_nodes(cluster)


def test_closing_ends_the_questions():
    cluster = ScriptedCluster(brokers=3)

    async def work():
        async with started(BOOTSTRAP) as client:
            cluster.reply(ApiKey.METADATA, *[silence] * 10)
            client.refresh_soon()
            await asyncio.sleep(4)
        assert len(asyncio.all_tasks()) == 1
        attempts = len(cluster.attempts)
        await asyncio.sleep(60)
        assert len(cluster.attempts) == attempts
        assert not any(broker.wires for broker in cluster.brokers.values())

    cluster.run(work)


def disconnects(request):
    raise HangUp


def stays_silent(request):
    raise Silence


def lists_nobody(request):
    return MetadataResponse(brokers=[], topics=[])


def refuses(request):
    return MetadataResponse(brokers=[], topics=[], error_code=RebootstrapRequired.code)


@pytest.mark.parametrize("api_timeout_ms", [0, 1000, 60_000])
@pytest.mark.parametrize(("fault", "seconds"), [(disconnects, 0), (lists_nobody, 0), (refuses, 0), (stays_silent, 10)])
def test_a_bootstrap_address_that_gives_no_metadata_has_failed(fault, seconds, api_timeout_ms):
    cluster = ScriptedCluster(brokers=2)
    cluster.brokers[1]._metadata = fault

    async def work():
        began_at = now()
        async with started("node-1:9092,node-2:9092", api_timeout_ms=api_timeout_ms) as client:
            assert (client.entrance, now() - began_at) == ("node-2:9092", pytest.approx(seconds))
            assert not cluster.brokers[1].wires

    cluster.run(work)


def test_the_next_ip_address_is_tried_after_one_that_gives_no_metadata():
    cluster = ScriptedCluster(brokers=2)
    cluster.brokers[1]._metadata = disconnects

    async def work():
        asyncio.get_running_loop().hosts["service"] = ["node-1", "node-2"]
        async with asyncio.timeout(1), started("service:9092") as client:
            assert len(client.brokers) == 2

    cluster.run(work)


def test_a_known_broker_that_gives_no_metadata_is_asked_last():
    cluster = ScriptedCluster(brokers=2)

    async def work():
        async with started(BOOTSTRAP) as client:
            cluster.brokers[1]._metadata = disconnects
            for _ in range(20):
                for wire in [wire for broker in cluster.brokers.values() for wire in broker.wires]:
                    wire.close()
                await asyncio.sleep(5)
                await client.refresh()

    cluster.run(work)
    assert cluster.attempts.count("node-1:9092") <= 2  # the second asks whether a login is missing


@pytest.mark.parametrize("is_over_in_time", [True, False])
def test_a_new_client_waits_for_an_outage_that_all_running_brokers_share(is_over_in_time):
    cluster = ScriptedCluster(brokers=2)
    cluster.brokers[1]._metadata = disconnects
    cluster.brokers[2].stop()

    async def work():
        seconds = 20 if is_over_in_time else 100
        asyncio.get_running_loop().call_later(seconds, delattr, cluster.brokers[1], "_metadata")
        async with started("node-1:9092,node-2:9092") as client:
            assert list(client.brokers) == [1]

    if is_over_in_time:
        cluster.run(work)
    else:
        with pytest.raises(ConnectionLost, match="node-1:9092"):
            cluster.run(work)
