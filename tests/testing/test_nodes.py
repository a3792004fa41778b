"""Several nodes over one store, as real clients see them."""

import asyncio

import aiokafka
import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from ottla.client import TopicPartition, sync
from ottla.common.protocol.messages.describe_groups import DescribeGroupsRequest
from ottla.errors import InvalidReplicationFactor, NotCoordinator, NotEnoughReplicas
from ottla.testing import EmbeddedBroker
from tests.support.batches import batch
from tests.support.polling import wait_until
from tests.support.wire import produce_request

pytestmark = pytest.mark.ottla(brokers=3)


def errors(broker, api="*", **filters):
    return {error for request in broker.requests(api, **filters) for error in request.errors}


def layout(broker):
    partitions = AdminClient(broker.client_config()).list_topics(timeout=30).topics["t"].partitions
    return [(one.leader, sorted(one.isrs)) for _, one in sorted(partitions.items())]


@pytest.mark.slow
@pytest.mark.parametrize(
    "protocol",
    [
        "consumer",
        pytest.param("classic", marks=pytest.mark.ottla(secure=True)),
        pytest.param("classic", marks=pytest.mark.ottla(kafka_version="2.8")),
    ],
)
def test_librdkafka_follows_leaders_and_coordinators(ottla_broker, new_producer, new_consumer, protocol):
    broker = ottla_broker
    broker.create_topic("t", replication_factor=3)
    producer, consumer = new_producer({"enable.idempotence": True}), new_consumer({"group.protocol": protocol})

    def round_trip(value):
        producer.produce("t", value)
        assert producer.flush(60) == 0
        message = consumer.poll(60)
        assert message.value() == value
        wait_until(lambda: consumer.commit(message, asynchronous=False), ignoring=confluent_kafka.KafkaException)

    round_trip(b"first")
    assert broker.move_leader("t") == 2
    coordinator = broker.move_coordinator("g")
    round_trip(b"moved")
    assert "NOT_LEADER_OR_FOLLOWER" in errors(broker, "Produce", node_id=1) & errors(broker, "Fetch", node_id=1)
    assert "NOT_COORDINATOR" in errors(broker)
    assert broker.requests("OffsetCommit")[-1].node_id == coordinator
    broker.stop_node(2)
    round_trip(b"stopped")
    assert len(broker.records("t")) == 3


def test_aiokafka_follows_leaders_and_coordinators(ottla_broker):
    broker = ottla_broker
    broker.create_topic("t", replication_factor=3)
    broker.move_coordinator("g", 1)
    config = broker.client_config("aiokafka") | {"retry_backoff_ms": 10}
    changes = (
        list,
        lambda: (broker.move_leader("t", 0, 3), broker.move_coordinator("g", 3)),
        lambda: broker.stop_node(3),
    )

    async def scenario():
        async with (
            aiokafka.AIOKafkaProducer(**config, enable_idempotence=True) as producer,
            aiokafka.AIOKafkaConsumer("t", **config, group_id="g", auto_offset_reset="earliest") as consumer,
        ):
            for offset, change in enumerate(changes):
                change()
                await producer.send_and_wait("t", b"x")
                assert (await consumer.getone()).offset == offset
                await consumer.commit()

    asyncio.run(scenario())
    assert {"NOT_LEADER_OR_FOLLOWER", "NOT_COORDINATOR"} <= errors(broker, node_id=1)


def test_a_transaction_survives_moves_and_a_crash(ottla_broker, new_producer, new_consumer):
    broker = ottla_broker
    broker.create_topic("t", 3)
    broker.move_coordinator(transactional_id="tx", to=2)
    producer, consumer = new_producer({"transactional.id": "tx"}), new_consumer()
    producer.init_transactions(60)
    producer.begin_transaction()
    for partition in range(3):
        producer.produce("t", b"x", partition=partition)
    producer.flush(60)
    wait_until(lambda: consumer.poll(0) or consumer.assignment())
    offsets = [confluent_kafka.TopicPartition("t", 0, 1)]
    producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 60)
    consumer.close()
    broker.move_coordinator(transactional_id="tx", to=3)
    broker.stop_node(1)
    producer.commit_transaction(60)
    broker.wait_for_records("t", 3)
    broker.restart(crash=True)
    assert broker.requests("EndTxn")[-1].node_id == 3  # librdkafka may find it without an error, by a timer
    assert list(broker.lag("g").values()) == [0, 1, 1]


def test_a_share_consumer_has_a_session_on_each_node(ottla_broker):
    broker = ottla_broker
    broker.create_topic("t", 3)
    with sync.Admin(broker.address) as admin:
        admin.share_groups.alter_offsets("g", {TopicPartition("t", number): 0 for number in range(3)})
    with sync.ShareConsumer(broker.address, group="g") as consumer:
        consumer.subscribe("t")
        for partition in (0, 1, 2, 0, 0):
            sent = broker.produce("t", "x", partition=partition)
            record = consumer.next_record(30_000)
            assert (record.partition, record.offset) == (partition, sent.offset)
            consumer.accept(record)
            broker.move_leader("t", 0)
    assert errors(broker, "ShareFetch") == {"NOT_LEADER_OR_FOLLOWER"}


@pytest.mark.parametrize("crash", [False, True])
def test_leaders_and_stopped_nodes_survive_a_restart(ottla_broker, connect, crash):
    broker, nodes = ottla_broker, ottla_broker.nodes
    admin = AdminClient(broker.client_config())
    admin.create_topics([NewTopic("t", 3, 3)])["t"].result()
    assert layout(broker) == [(1, [1, 2, 3]), (2, [1, 2, 3]), (3, [1, 2, 3])]
    broker.stop_node(1)
    broker.restart(crash=crash)
    with pytest.raises(ConnectionRefusedError):
        connect(1)
    broker.start_node(1)
    assert (layout(broker), broker.nodes) == ([(2, [1, 2, 3]), (2, [1, 2, 3]), (3, [1, 2, 3])], nodes)
    broker.stop_node(3)
    broker.restore(broker.snapshot())
    connect(3)
    assert "warnings" not in broker.report()


def test_admin_requests_reach_each_node(ottla_broker, connect):
    broker = ottla_broker
    broker.create_topic("t", replication_factor=2)
    admin = AdminClient(broker.client_config())
    (configs,) = admin.describe_configs([ConfigResource("broker", "3")]).values()
    assert configs.result()["node.id"].value == "3"
    broker.move_leader("t")
    admin.elect_leaders(confluent_kafka.ElectionType.PREFERRED).result()
    assert broker.leader("t") == 1
    broker.move_leader("t", to=3)
    assert layout(broker) == [(3, [2, 3])]
    for node_id, group in enumerate("ab", 1):
        broker.move_coordinator(group, node_id)
        with sync.Consumer(broker.address, group=group) as consumer:
            consumer.commit({TopicPartition("t", 0): 0})
    assert sorted(one.group_id for one in admin.list_consumer_groups().result().valid) == ["a", "b"]
    response = connect(2).request(DescribeGroupsRequest(groups=["a", "b"]), 5)
    assert {one.group_id: one.error_code for one in response.groups} == {"a": NotCoordinator.code, "b": 0}


def test_too_few_replicas_reject_writes(ottla_broker, new_producer):
    ottla_broker.create_topic("t", replication_factor=3, configs={"min.insync.replicas": 3})
    producer = new_producer()
    producer.list_topics(timeout=30)
    ottla_broker.stop_node(3)
    producer.produce("t", b"x")
    wait_until(lambda: "NOT_ENOUGH_REPLICAS" in errors(ottla_broker, "Produce"))
    ottla_broker.start_node(3)
    assert len(ottla_broker.wait_for_records("t", timeout=60)) == 1


def test_too_few_replicas_reject_only_writes_with_acks_all(ottla_broker, connect):
    ottla_broker.create_topic("t", replication_factor=3, configs={"min.insync.replicas": 3})
    leader = ottla_broker.leader("t")
    ottla_broker.stop_node(leader % 3 + 1)
    wire = connect(leader)
    wire.send(produce_request({"t": {0: batch(b"none")}}, acks=0), 12)
    responses = [wire.request(produce_request({"t": {0: batch(b"%d" % acks)}}, acks=acks), 12) for acks in (1, -1)]
    assert [one.responses[0].partition_responses[0].error_code for one in responses] == [0, NotEnoughReplicas.code]
    assert [record.value for record in ottla_broker.records("t")] == [b"none", b"1"]


def test_impossible_changes_are_refused(ottla_broker, tmp_path):
    broker = ottla_broker
    broker.create_topic("t")
    with broker.faults.disk_full():
        broker.stop_node(1)
    broker.stop_node(2)
    with EmbeddedBroker() as single:
        for message, mistake in {
            "unknown node 0": lambda: broker.stop_node(0),
            "use stop": lambda: broker.stop_node(3),
            "node 1 is stopped": lambda: broker.move_leader("t", to=1),
            "only one that runs": lambda: broker.move_coordinator("g"),
            "only 3 broker": lambda: broker.create_topic("u", replication_factor=4),
            "pass brokers=3": lambda: single.stop_node(1),
            "restore it with brokers=3": lambda: single.restore(broker.snapshot()),
            "temporary directory": EmbeddedBroker({"log.dirs": tmp_path}, brokers=2).start,
        }.items():
            with pytest.raises((ValueError, RuntimeError, InvalidReplicationFactor), match=message):
                mistake()
