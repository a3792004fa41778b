"""Third-party clients that stay alive through faults, restarts and clock jumps."""

import asyncio

import aiokafka
import kafka
import pytest
from confluent_kafka import KafkaException

from ottla.client import sync
from ottla.model import TopicPartition
from ottla.testing import WaitTimeout

DAY = 86_400
PROTOCOLS = [{"heartbeat.interval.ms": 50}, {"group.protocol": "consumer"}]


@pytest.fixture
def broker(ottla_broker):
    ottla_broker.create_topic("t")
    return ottla_broker


def send(producer, value, **options):
    results = []
    producer.produce("t", value, on_delivery=lambda error, _: results.append(error), **options)
    producer.flush(60)
    assert results == [None]


def values(broker, **options):
    return [record.value for record in broker.records("t", **options)]


def receive(consumer, value):
    """Skip redeliveries and error events."""
    while (message := consumer.poll(60)).value() != value:
        pass
    return message


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS, ids=["classic", "consumer"])
def test_clients_survive_restarts_and_jumps(broker, new_producer, new_consumer, protocol):
    producer, consumer = new_producer({"enable.idempotence": True}), new_consumer(protocol)
    events = [broker.topics, broker.restart, lambda: broker.restart(crash=True), lambda: broker.advance(8 * DAY)]
    for number, event in enumerate(events):
        event()
        send(producer, b"%d" % number)
        assert receive(consumer, b"%d" % number).offset() == number
    assert values(broker) == [b"3"]


def test_a_producer_that_outlives_a_reset_shares_no_id_with_a_new_one(broker, new_producer):
    old = new_producer({"enable.idempotence": True})
    broker.create_topic("before")
    old.produce("before", b"x")
    old.flush(60)
    broker.reset()
    broker.create_topic("t")
    send(new_producer({"enable.idempotence": True}), b"new")
    send(old, b"old")
    assert values(broker) == [b"new", b"old"]


def test_records_written_after_a_jump_age_from_then(broker, new_producer):
    broker.advance(30 * DAY)
    producer = new_producer({"compression.type": "gzip"})
    send(producer, b"now" * 100)
    send(producer, b"explicit", timestamp=1234)
    broker.advance(6 * DAY)
    assert [record.timestamp_ms for record in broker.records("t")] == [
        pytest.approx(broker.now_ms - 6000 * DAY, abs=60_000),
        1234,
    ]
    broker.advance(2 * DAY)
    assert values(broker) == []


@pytest.mark.parametrize("protocol", PROTOCOLS, ids=["classic", "consumer"])
def test_an_expelled_member_loses_its_partitions_and_rejoins(broker, new_consumer, protocol):
    consumer, lost = new_consumer(protocol | {"client.id": "worker"}), []
    consumer.subscribe(["t"], on_lost=lambda _, partitions: lost.extend(partitions))
    broker.produce("t", "x")
    receive(consumer, b"x")
    assert broker.wait_for_stable_group("g", 1) == broker.faults.expel_member("g", client_id="worker")
    receive(consumer, b"x")
    assert len(lost) == 1


def test_a_jump_expires_a_silent_member_and_later_its_offsets(broker, new_consumer):
    broker.produce("t", "x")
    consumer = new_consumer()
    consumer.commit(receive(consumer, b"x"), asynchronous=False)
    with broker.faults.disconnect("JoinGroup"):
        broker.advance(46)
        assert broker.wait_for_stable_group("g", 0, timeout=0) == []
        broker.advance(8 * DAY)
        assert "Groups: none" in broker.report()


@pytest.mark.parametrize("protocol", PROTOCOLS, ids=["classic", "consumer"])
def test_a_group_without_members_or_offsets_stays_until_kafkas_periodic_check(broker, new_consumer, protocol):
    consumer = new_consumer(protocol | {"enable.auto.commit": False})
    broker.produce("t", "x")
    receive(consumer, b"x")
    consumer.close()
    broker.advance(60)
    assert "'g': Empty" in broker.report()
    broker.advance(600)
    assert "Groups: none" in broker.report()


@pytest.mark.parametrize("protocol", PROTOCOLS, ids=["classic", "consumer"])
def test_a_long_jump_keeps_the_group_of_a_running_consumer(broker, new_consumer, protocol):
    consumer = new_consumer(protocol | {"enable.auto.commit": False})
    broker.produce("t", "x")
    receive(consumer, b"x")
    broker.faults.delay("ConsumerGroupHeartbeat", 1)  # so that it cannot return during the jump
    broker.faults.delay("JoinGroup", 1)
    broker.advance(8 * DAY)
    assert "'g':" in broker.report()


@pytest.mark.ottla(settings={"offsets.retention.minutes": 1})
def test_a_short_jump_expires_offsets(broker):
    with sync.Admin(broker.address) as admin:
        admin.groups.commit("g", {TopicPartition("t", 0): 0})
        broker.advance(30)
        assert admin.groups.committed("g")
        broker.advance(31)
    assert "Groups: none" in broker.report()


@pytest.mark.parametrize(
    "end", [lambda b: b.faults.fence_producer("tx"), lambda b: b.advance(61)], ids=["fence", "timeout"]
)
def test_an_open_transaction_is_aborted(broker, new_producer, end):
    producer = new_producer({"transactional.id": "tx"})
    producer.init_transactions(60)
    producer.begin_transaction()
    send(producer, b"aborted")
    broker.produce("t", "plain")
    with pytest.raises(WaitTimeout, match="open transaction from 0"):
        broker.wait_for_records("t", timeout=0)
    end(broker)
    assert (values(broker), values(broker, uncommitted=True)) == ([b"plain"], [b"aborted", b"plain"])
    with pytest.raises(KafkaException, match=r"(?i)fenced"):
        producer.commit_transaction(60)


def test_transaction_markers_are_not_lag(broker, new_producer, new_consumer):
    producer = new_producer({"transactional.id": "tx"})
    producer.init_transactions(60)
    broker.advance(8 * DAY)  # the transactional id must survive
    producer.begin_transaction()
    send(producer, b"x")
    producer.commit_transaction(60)
    consumer = new_consumer()
    message = receive(consumer, b"x")
    with pytest.raises(WaitTimeout, match=r"saw lag 1 \(t-0: 1\)"):
        broker.wait_for_zero_lag("g", timeout=0)
    assert "'g': Stable, clients ['rdkafka'], lag 1" in broker.report()
    consumer.commit(message, asynchronous=False)
    broker.wait_for_zero_lag("g", timeout=0)


def with_confluent(broker, request):
    send(request.getfixturevalue("new_producer")({"enable.idempotence": True}), b"x")
    return receive(request.getfixturevalue("new_consumer")(), b"x").value()


def with_kafka_python(broker, request):
    request.getfixturevalue("kafka_python_sockets")
    config = broker.client_config("kafka-python")
    producer = kafka.KafkaProducer(**config)
    request.addfinalizer(producer.close)
    producer.send("t", b"x").get(60)
    consumer = kafka.KafkaConsumer("t", group_id="g", auto_offset_reset="earliest", fetch_max_wait_ms=50, **config)
    request.addfinalizer(consumer.close)
    return next(consumer).value


def with_aiokafka(broker, request):
    async def run(**config):
        async with aiokafka.AIOKafkaProducer(enable_idempotence=True, **config) as producer:
            await producer.send_and_wait("t", b"x")
        async with aiokafka.AIOKafkaConsumer("t", group_id="g", auto_offset_reset="earliest", **config) as consumer:
            return (await consumer.getone()).value

    return asyncio.run(run(**broker.client_config("aiokafka")))


def with_ottla(broker, request):
    config = broker.client_config("ottla")
    with (
        sync.Producer(**config) as producer,
        sync.Consumer(group="g", enable_auto_commit=True, auto_offset_reset="earliest", **config) as consumer,
    ):
        producer.send("t", b"x")
        consumer.subscribe("t")
        return consumer.next_record(60_000).value


every_library = pytest.mark.parametrize("round_trip", [with_confluent, with_kafka_python, with_aiokafka, with_ottla])
RETRIABLE = {
    **dict.fromkeys(("Produce", "Fetch", "ListOffsets"), "NOT_LEADER_OR_FOLLOWER"),
    **dict.fromkeys(("FindCoordinator", "SyncGroup"), "COORDINATOR_NOT_AVAILABLE"),
    **dict.fromkeys(("InitProducerId", "JoinGroup", "OffsetFetch"), "COORDINATOR_LOAD_IN_PROGRESS"),
}


@pytest.mark.slow
@every_library
@pytest.mark.ottla(secure=True)
def test_secure_client_settings_work_through_faults(broker, request, round_trip):
    faults = [
        broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic="t", times=1),
        broker.faults.drop_response("Produce", times=1),
        broker.faults.error("Fetch", "NOT_LEADER_OR_FOLLOWER", topic="t", times=1),
    ]
    assert [round_trip(broker, request)] == values(broker) == [b"x"]
    assert [fault.hits for fault in faults] == [1, 1, 1]


@pytest.mark.soak
@every_library
@pytest.mark.parametrize("kind", ["error", "delay", "throttle", "disconnect", "drop_response"])
def test_clients_recover_from_a_fault_at_every_step(broker, request, round_trip, kind):
    faults = []
    for api, error in RETRIABLE.items():
        arguments = {"error": [error], "delay": [0.05], "throttle": [0.05]}.get(kind, [])
        if (kind, api) != ("drop_response", "JoinGroup"):  # as in Kafka, the lost member id blocks a session timeout
            faults.append(getattr(broker.faults, kind)(api, *arguments, times=1))
    assert [round_trip(broker, request)] == values(broker) == [b"x"]
    assert [fault for fault in faults if fault.is_active] == []
