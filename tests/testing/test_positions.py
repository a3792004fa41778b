"""After `wait_for_stable_group`, every client receives the next record."""

import asyncio
import queue
import threading
import time
from contextlib import closing, contextmanager, suppress

import aiokafka
import confluent_kafka
import kafka
import pytest
from confluent_kafka.admin import AdminClient, OffsetSpec

from ottla.client import GroupSettings, sync
from ottla.common.protocol.internal.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolAssignmentTopicPartition,
)
from ottla.common.protocol.internal.framing import encode_versioned
from ottla.common.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from ottla.errors import KafkaError
from ottla.testing import embedded
from tests.support import group_wire
from tests.support.wire import Peer

QUICK = {"retry.backoff.ms": 5, "log_level": 0}
PARTITIONS = 2
TIMEOUT = 30
HEARTBEAT = "ConsumerGroupHeartbeat"


@contextmanager
def confluent(broker, group, reset, **settings):
    settings |= {"group.id": group, "auto.offset.reset": reset.replace("none", "error"), "fetch.wait.max.ms": 50}
    if "group.protocol" not in settings:
        settings["heartbeat.interval.ms"] = 50
    with closing(confluent_kafka.Consumer(broker.client_config() | QUICK | settings)) as consumer:
        consumer.subscribe(["t"])
        yield lambda: [one.value() for one in consumer.consume(1, 0.05) if not one.error()]


@contextmanager
def kafka_python(broker, group, reset):
    config = {"group_id": group, "auto_offset_reset": reset, "fetch_max_wait_ms": 50, "heartbeat_interval_ms": 50}
    with closing(kafka.KafkaConsumer("t", **config, **broker.client_config("kafka-python"))) as consumer:

        def poll():
            consumer._coordinator.poll()  # without a timeout: it loses a join that completes between two polls
            return [one.value for records in consumer.poll(300).values() for one in records]

        consumer.partitions_for_topic("t")  # otherwise its first assignment may be empty
        yield poll


@contextmanager
def aio(broker, group, reset):
    async def start():
        config = {"group_id": group, "auto_offset_reset": reset, "fetch_max_wait_ms": 50, "heartbeat_interval_ms": 50}
        return await aiokafka.AIOKafkaConsumer("t", **config, **broker.client_config("aiokafka")).__aenter__()

    with asyncio.Runner() as runner:
        consumer = runner.run(start())
        yield lambda: [one.value for part in runner.run(consumer.getmany(timeout_ms=50)).values() for one in part]
        runner.run(consumer.stop())


@contextmanager
def ottla(broker, group, reset, protocol):
    settings = GroupSettings(group_id=group, group_protocol=protocol, heartbeat_interval_ms=50, enable_auto_commit=True)
    with sync.Consumer(broker.address, group=settings, auto_offset_reset=reset) as consumer:
        consumer.subscribe("t")
        yield lambda: [one.value for one in filter(None, [consumer.next_record(50)])]


@contextmanager
def share(broker, group, reset):
    with sync.ShareConsumer(broker.address, group=group) as consumer:
        consumer.subscribe("t")
        yield lambda: [one.value for one in filter(None, [consumer.next_record(50)])]


CLIENTS = {
    "confluent-classic": confluent,
    "confluent-cooperative": lambda *a: confluent(*a, **{"partition.assignment.strategy": "cooperative-sticky"}),
    "confluent-consumer": lambda *a: confluent(*a, **{"group.protocol": "consumer"}),
    "kafka-python": kafka_python,
    "aiokafka": aio,
    "ottla-classic": lambda *a: ottla(*a, "classic"),
    "ottla-consumer": lambda *a: ottla(*a, "consumer"),
    "ottla-share": share,
}
CONSUMERS = [name for name in CLIENTS if name != "ottla-share"]
NO_OFFSET = (kafka.errors.NoOffsetForPartitionError, aiokafka.errors.NoOffsetForPartitionError, KafkaError)


@pytest.fixture
def broker(ottla_broker):
    ottla_broker.create_topic("t", PARTITIONS)
    return ottla_broker


@pytest.fixture
def join(broker, kafka_python_sockets, cleanup):
    """Start a member that polls on its own thread, and puts values in the queue of its group."""
    is_done, queues = threading.Event(), {}

    def run(client, group, reset):
        with CLIENTS[client](broker, group, reset) as poll:
            while not is_done.is_set():
                with suppress(*NO_OFFSET):
                    for value in poll():
                        queues[group].put(value)

    def start(client, reset="latest", group="g"):
        received = queues.setdefault(group, queue.Queue())
        thread = threading.Thread(target=run, args=(client, group, reset))
        thread.start()
        cleanup.callback(thread.join)
        cleanup.callback(is_done.set)
        return received

    return start


@pytest.fixture
def no_marks(monkeypatch):
    """Make a wait that does not see the positions last until its timeout."""
    monkeypatch.setattr(embedded, "POSITION_SECONDS", TIMEOUT)


def wait(broker, members, group="g"):
    deadline = time.monotonic() + TIMEOUT
    broker.wait_for_stable_group(group, members, timeout=TIMEOUT)
    assert time.monotonic() < deadline, "the positions were not seen"


def assert_receives_next(broker, *queues):
    expected = {b"next %d" % number for number in range(PARTITIONS)}
    for number, value in enumerate(sorted(expected)):
        broker.produce("t", value, partition=number)
    for received in queues:
        values = set()
        while not expected <= values:
            values.add(received.get(timeout=TIMEOUT))


def commit(broker, offset):
    with closing(confluent_kafka.Consumer(broker.client_config() | {"group.id": "g"})) as consumer:
        offsets = [confluent_kafka.TopicPartition("t", number, offset) for number in range(PARTITIONS)]
        consumer.commit(offsets=offsets, asynchronous=False)


@pytest.mark.slow
@pytest.mark.parametrize("client", CLIENTS)
def test_a_slow_member_has_its_positions(broker, join, no_marks, client):
    broker.faults.delay("OffsetFetch", 0.1)
    broker.faults.error("ShareFetch", "NOT_LEADER_OR_FOLLOWER", times=1)
    received = join(client)
    wait(broker, 1)
    assert_receives_next(broker, received)


@pytest.mark.soak
@pytest.mark.parametrize("client", CONSUMERS)
@pytest.mark.parametrize(
    ("reset", "committed"),
    [("latest", None), ("latest", 0), ("latest", 99), ("earliest", None), ("earliest", 0), ("none", 0)],
)
def test_members_have_positions_after_each_rebalance(broker, join, request, client, reset, committed):
    # No request shows that kafka-python keeps its positions, or that librdkafka reuses the log start of a fetch.
    if client != "kafka-python" and (client, reset, committed) != ("confluent-classic", "earliest", None):
        request.getfixturevalue("no_marks")
    if committed is not None:
        commit(broker, committed)
    broker.faults.delay("OffsetFetch", 0.2)
    broker.faults.error("ListOffsets", "NOT_LEADER_OR_FOLLOWER", times=1)
    for members in range(1, PARTITIONS + 2):
        received = join(client, reset)
        wait(broker, members)
    assert_receives_next(broker, received)


def test_a_member_whose_subscription_lacks_its_owned_partitions_has_its_positions(broker, no_marks):
    everything = ConsumerProtocolAssignmentTopicPartition(topic="t", partitions=list(range(PARTITIONS)))
    assignment = encode_versioned(ConsumerProtocolAssignment(assigned_partitions=[everything]), 0)

    async def join_and_fetch_offsets():
        peer = await Peer.connect(broker.address)
        protocols = [("range", group_wire.subscription("t")[:-4])]
        member = group_wire.Member(peer, protocols=protocols, session_timeout_ms=300_000)
        await member.join()
        request = SyncGroupRequest(group_id="g", generation_id=member.joined.generation_id, member_id=member.member_id)
        request.assignments = [SyncGroupRequestAssignment(member_id=member.member_id, assignment=assignment)]
        await peer.request(request, 4)
        for number in range(PARTITIONS):
            assert await group_wire.committed(peer, "g", "t", number) == 0
        await peer.close()

    commit(broker, 0)
    asyncio.run(join_and_fetch_offsets())
    wait(broker, 1)


def test_another_group_with_the_same_client_id_does_not_count(broker, join, no_marks):
    broker.faults.delay("OffsetFetch", 0.5, group="slow")
    slow, fast = join("confluent-classic", group="slow"), join("confluent-classic")
    wait(broker, 1, "slow")
    wait(broker, 1)
    assert_receives_next(broker, slow, fast)


@pytest.mark.parametrize(
    "client", [CONSUMERS[0], *(pytest.param(one, marks=pytest.mark.soak) for one in CONSUMERS[1:])]
)
def test_a_stalled_member_starts_where_the_wait_returned(broker, join, monkeypatch, client):
    monkeypatch.setattr(embedded, "POSITION_SECONDS", 0)
    broker.produce("t", "old", partition=0)
    with broker.faults.error("ListOffsets", "NOT_LEADER_OR_FOLLOWER"):
        received = join(client)
        wait(broker, 1)
        broker.produce("t", "new", partition=0)
    assert received.get(timeout=TIMEOUT) == b"new"


@pytest.mark.parametrize(("protocol", "committed"), [("classic", None), ("consumer", None), ("consumer", 99)])
def test_a_member_that_polls_only_afterwards_gets_the_record(broker, new_consumer, monkeypatch, protocol, committed):
    if committed is not None:
        commit(broker, committed)
    monkeypatch.setattr(embedded, "POSITION_SECONDS", 0)
    consumer = new_consumer({"auto.offset.reset": "latest", "group.protocol": protocol})
    partition = confluent_kafka.TopicPartition("t", 0)
    wait(broker, 1)
    broker.produce("t", "new", partition=0)
    assert consumer.get_watermark_offsets(partition, 30) == (0, 1)
    assert consumer.poll(30).value() == b"new"
    assert consumer.get_watermark_offsets(partition, 30) == (0, 1)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_lag_monitor_with_the_same_client_id_sees_the_true_end(broker, new_consumer, monkeypatch, protocol):
    monkeypatch.setattr(embedded, "POSITION_SECONDS", 0)
    consumer = new_consumer({"auto.offset.reset": "latest", "group.protocol": protocol})
    wait(broker, 1)
    broker.produce("t", "new", partition=0)
    monitor, partition = AdminClient(broker.client_config() | QUICK), confluent_kafka.TopicPartition("t", 0)
    monitor.list_consumer_group_offsets([confluent_kafka.ConsumerGroupTopicPartitions("g", [partition])])["g"].result()
    assert monitor.list_offsets({partition: OffsetSpec.latest()})[partition].result().offset == 1
    assert consumer.poll(TIMEOUT).value() == b"new"


def test_a_topic_that_the_group_has_not_noticed_is_covered(broker, new_consumer, monkeypatch):
    monkeypatch.setattr(embedded, "POSITION_SECONDS", 0)
    consumer = new_consumer({"auto.offset.reset": "latest", "group.protocol": "consumer"})
    consumer.subscribe(["t", "late"])
    while not any("late" in (one.fields["subscribed_topic_names"] or ()) for one in broker.requests(HEARTBEAT)):
        consumer.poll(0.01)
    broker.create_topic("late")
    wait(broker, 1)
    broker.produce("late", "new")
    while (message := consumer.poll(TIMEOUT)).error():
        pass
    assert message.value() == b"new"


def test_a_new_topic_that_fits_a_pattern_is_covered(broker, new_consumer, monkeypatch):
    monkeypatch.setattr(embedded, "POSITION_SECONDS", 0)
    consumer = new_consumer({"auto.offset.reset": "latest", "group.protocol": "consumer"})
    consumer.subscribe(["^t.*"])
    while not any(one.fields["subscribed_topic_regex"] for one in broker.requests(HEARTBEAT)):
        consumer.poll(0.01)
    while not consumer.assignment():
        consumer.poll(0.01)
    broker.create_topic("t.late")
    wait(broker, 1)
    broker.produce("t.late", "new")
    assert consumer.poll(TIMEOUT).value() == b"new"


def test_a_member_that_seeks_later_sees_the_true_end(broker, new_consumer, monkeypatch):
    monkeypatch.setattr(embedded, "POSITION_SECONDS", 0)
    consumer, start = new_consumer(), confluent_kafka.TopicPartition("t", 0, 0)
    consumer.subscribe(["t"], on_assign=lambda *_: consumer.assign([start]))
    wait(broker, 1)
    broker.produce("t", "new", partition=0)
    assert consumer.poll(30).value() == b"new"
    consumer.committed([start], 30)
    assert consumer.get_watermark_offsets(start, 30) == (0, 1)


@pytest.mark.soak
@pytest.mark.parametrize("client", CONSUMERS)
def test_a_member_that_never_gets_a_position_does_not_fail_the_wait(broker, join, client):
    join(client, "none")
    assert len(broker.wait_for_stable_group("g", 1, timeout=TIMEOUT)) == 1
