"""A producer outlasts refused logins, moves, restarts and expired ids, and reports what it could not deliver."""

import asyncio
from functools import partial

import pytest

from ottla.client import ClusterSettings, ConnectionSettings, Producer, TopicPartition
from ottla.client.errors import DeliveryExpired
from ottla.client.producer import failures
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.init_producer_id import InitProducerIdResponse
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.errors import (
    ClusterAuthorizationFailed,
    InvalidRecord,
    InvalidTimestamp,
    NotEnoughReplicas,
    RequestTimedOut,
    SaslAuthenticationFailed,
)
from ottla.times import ExactTime
from tests.client.producer.either import producers
from tests.client.scripted import BOOTSTRAP, TOPIC, ScriptedCluster, hang_up, refuse, silence
from tests.client.scripted_producer import a_producer, send_each, sequences


def disconnect(cluster):
    for wire in list(cluster.brokers[1].wires):
        wire.close()


@pytest.mark.parametrize(("seconds", "written"), [(3, [b"a", b"b", b"c"]), (60, [b"a", b"c"])])
def test_records_wait_briefly_for_a_login_and_later_ones_try_again(seconds, written, caplog):
    cluster, refused_until = ScriptedCluster(), [0]

    async def log_in(connection):
        if asyncio.get_running_loop().time() < refused_until[0]:
            raise SaslAuthenticationFailed("wrong password")

    async def work():
        loop = asyncio.get_running_loop()
        settings = ClusterSettings(connection=ConnectionSettings(authenticate=log_in))
        async with Producer(BOOTSTRAP, cluster=settings) as producer:
            await producer.send_and_wait(TOPIC, b"a")
            refused_until[0] = loop.time() + seconds
            disconnect(cluster)
            (result,) = await asyncio.gather(producer.send_and_wait(TOPIC, b"b"), return_exceptions=True)
            assert isinstance(result, SaslAuthenticationFailed) == (b"b" not in written)
            assert loop.time() < refused_until[0] - seconds + 10
            await asyncio.sleep(seconds)
            assert len(cluster.attempts) < 30
            await producer.send_and_wait(TOPIC, b"c")

    cluster.run(work)
    assert cluster.logs[0].values == written
    assert caplog.messages == ["the producer cannot log in: wrong password"]


def test_a_producer_asks_again_for_an_id_that_it_was_denied():
    cluster = ScriptedCluster()
    cluster.reply(
        ApiKey.INIT_PRODUCER_ID, lambda *_: InitProducerIdResponse(error_code=ClusterAuthorizationFailed.code)
    )

    async def work():
        async with a_producer() as producer:
            with pytest.raises(ClusterAuthorizationFailed):
                await producer.send_and_wait(TOPIC, b"denied")
            await producer.send_and_wait(TOPIC, b"allowed")

    cluster.run(work)
    assert cluster.logs[0].values == [b"allowed"]


def from_new_cluster(broker, request):
    response = broker.usual(request)
    response.cluster_id = "new"
    return response


def test_a_batch_that_is_retried_on_a_replaced_cluster_does_not_keep_the_old_producer_id():
    """The new cluster may have given that id to another producer, and would take the batch for its duplicate."""
    cluster = ScriptedCluster()

    async def work():
        async with a_producer() as producer:
            await producer.send_and_wait(TOPIC, b"a")
            cluster.reply(ApiKey.METADATA, *[from_new_cluster] * 10)
            cluster.reply(ApiKey.PRODUCE, hang_up)
            await producer.send_and_wait(TOPIC, b"b")

    cluster.run(work)
    assert sequences(cluster.logs[0]) == [(1, 0, 0), (2, 0, 0)]


def test_a_replaced_cluster_assigns_a_new_producer_id(caplog):
    cluster = ScriptedCluster()

    async def work():
        async with a_producer() as producer:
            await producer.send_and_wait(TOPIC, b"a")
            cluster.reply(ApiKey.METADATA, *[from_new_cluster] * 10)
            await producer._cluster.refresh()
            await producer.send_and_wait(TOPIC, b"b")

    cluster.run(work)
    assert sequences(cluster.logs[0]) == [(1, 0, 0), (2, 0, 0)]
    assert "now leads to cluster new instead of scripted" in caplog.text


@pytest.mark.parametrize("notice", [None, "await", "flush", "callback"])
def test_a_rejected_record_is_logged_unless_the_application_sees_the_error(notice, caplog):
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, refuse(InvalidRecord))

    async def work():
        producer = a_producer()
        (delivery,) = await send_each(producer, b"a")
        if notice == "callback":
            delivery.add_done_callback(bool)
        elif notice is not None:
            with pytest.raises(InvalidRecord):
                await (delivery if notice == "await" else producer.flush())
        await asyncio.sleep(2)
        assert [text.startswith("1 record failed: t-0") for text in caplog.messages] == ([] if notice else [True])
        await producer.abandon()

    cluster.run(work)


def test_flush_raises_an_unseen_error_however_many_seen_ones_follow(monkeypatch):
    monkeypatch.setattr(failures, "MAX_FAILED_BATCHES", 2)
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, refuse(InvalidTimestamp), *[refuse(InvalidRecord)] * 3)

    async def work():
        async with a_producer() as producer:
            await send_each(producer, b"unseen")
            await asyncio.sleep(0.1)
            for _ in range(3):
                with pytest.raises(InvalidRecord):
                    await producer.send_and_wait(TOPIC, b"seen")
            with pytest.raises(InvalidTimestamp):
                await producer.flush()

    cluster.run(work)


@pytest.mark.parametrize("notice", ["await", "result", "callback"])
def test_seeing_one_error_does_not_hide_the_other_records_of_its_batch(notice, caplog):
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, refuse(InvalidRecord))

    async def work():
        producer = a_producer(linger_ms=100)
        first, *_ = [await producer.enqueue(TOPIC, value, partition=0) for value in (b"a", b"b", b"c")]
        if notice == "callback":
            first.add_done_callback(bool)
        await asyncio.sleep(0.5)
        if notice != "callback":
            with pytest.raises(InvalidRecord):
                await first if notice == "await" else first.result()
        await producer.abandon()

    cluster.run(work)
    assert [text.startswith("2 records failed: t-0") for text in caplog.messages] == [True]


@pytest.mark.parametrize("steps", range(1, 6))
def test_a_cancelled_close_does_not_hide_a_failure(steps, caplog):
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, refuse(InvalidRecord))

    async def work():
        producer = a_producer()
        await send_each(producer, b"a")
        await asyncio.sleep(0.5)
        closing = asyncio.create_task(producer.close())
        for _ in range(steps):
            await asyncio.sleep(0)
        closing.cancel()
        await asyncio.wait([closing])
        assert ("t-0" in caplog.text) if closing.cancelled() else isinstance(closing.exception(), InvalidRecord)

    cluster.run(work)


def test_an_expired_record_names_the_last_error():
    cluster = ScriptedCluster()

    async def work():
        async with a_producer(delivery_timeout_ms=10_000) as producer:
            await producer.send_and_wait(TOPIC, b"a")
            cluster.brokers[1].stop()
            with pytest.raises(DeliveryExpired, match="connection refused"):
                await producer.send_and_wait(TOPIC, b"b")

    cluster.run(work)


def test_max_block_ms_limits_the_wait_for_a_silent_broker():
    cluster = ScriptedCluster()

    async def work():
        async with a_producer(max_block_ms=10_000) as producer:
            cluster.reply(ApiKey.METADATA, *[silence] * 10)
            started = asyncio.get_running_loop().time()
            with pytest.raises(RequestTimedOut, match=r"max\.block\.ms"):
                await producer.enqueue(TOPIC, b"a")
            assert asyncio.get_running_loop().time() - started < 12

    cluster.run(work)


def test_an_idle_topic_leaves_the_metadata_requests_until_it_is_used_again():
    """Otherwise they grow without end, and recreate a deleted topic every five minutes."""
    cluster = ScriptedCluster()

    async def work():
        async with a_producer() as producer:
            await producer.send_and_wait(TOPIC, b"a")
            await asyncio.sleep(1000)
            assert cluster.sent(MetadataRequest)[-1][1].topics == []
            await producer.send_and_wait(TOPIC, b"b")

    cluster.run(work)
    assert sequences(cluster.logs[0]) == [(1, 0, 0), (1, 0, 1)]


@pytest.mark.parametrize(("number", "unit"), [(1_777_896_000, "seconds"), (1_777_896_000 * 10**6, "a smaller unit")])
def test_a_timestamp_in_another_unit_is_refused_unless_it_is_exact(number, unit):
    async def work():
        async with a_producer() as producer:
            with pytest.raises(ValueError, match=f"looks like {unit}"):
                await producer.send(TOPIC, b"a", timestamp_ms=number)
            for timestamp_ms in (0, 2026, 86_400_000, 1_777_896_000_000, ExactTime(number)):
                stored = await producer.send(TOPIC, b"a", timestamp_ms=timestamp_ms)
                assert stored.timestamp_ms == timestamp_ms

    ScriptedCluster().run(work)


# ---- both producers, on a real broker


@pytest.fixture(params=["asyncio", "blocking"])
def opened(request, ottla_broker):
    with producers(request.param, ottla_broker.address) as opened:
        yield partial(opened, ClusterSettings(retry_backoff_ms=5, reconnect_backoff_ms=5))


def numbers(broker):
    return [int(record.value) for record in broker.records("t")]


@pytest.mark.slow
@pytest.mark.ottla(brokers=3)
@pytest.mark.parametrize("max_in_flight", [1, 5])
def test_transactions_are_exact_while_brokers_bounce(ottla_broker, opened, max_in_flight):
    ottla_broker.create_topic("t", replication_factor=3)
    producer = opened(transactional_id="id", max_in_flight=max_in_flight, batch_size=100)
    for turn in range(6):
        producer.begin_transaction()
        for number in range(10):
            producer.add("t", b"%d" % (turn * 10 + number))
        node = ottla_broker.leader("t", 0) if turn < 3 else ottla_broker.coordinator(transactional_id="id")
        ottla_broker.stop_node(node)
        producer.send_offsets_to_transaction({TopicPartition("t", 0): turn}, "g")
        producer.abort_transaction() if turn % 2 else producer.commit_transaction()
        ottla_broker.start_node(node)
    assert numbers(ottla_broker) == [*range(10), *range(20, 30), *range(40, 50)]


@pytest.mark.ottla({"producer.id.expiration.ms": 60_000, "producer.id.expiration.check.interval.ms": 1000})
@pytest.mark.parametrize("transactional_id", [None, "id"])
def test_a_producer_continues_after_its_state_has_expired(ottla_broker, opened, transactional_id):
    producer = opened(transactional_id=transactional_id)
    for number in range(3):
        transactional_id and producer.begin_transaction()
        producer.deliver("t", b"%d" % number)
        transactional_id and producer.commit_transaction()
        ottla_broker.advance(120)
    assert numbers(ottla_broker) == [0, 1, 2]


def test_too_few_replicas_are_retried_until_the_delivery_timeout(ottla_broker, opened):
    patient, impatient = opened(), opened(delivery_timeout_ms=50)
    with ottla_broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS"):
        patient.add("t", b"1")
        with pytest.raises((NotEnoughReplicas, DeliveryExpired)) as failure:
            impatient.deliver("t", b"2")
    patient.flush()
    may_be_written = failure.errisinstance(DeliveryExpired)  # its last attempt can arrive after the fault has ended
    assert sorted(numbers(ottla_broker)) in ([[1], [1, 2]] if may_be_written else [[1]])
