"""What the disturbances do, whom they spare, and how pytest and `ottla run` choose and report them."""

import asyncio
import sys
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition

from ottla.cli.registry import run_command
from ottla.client import sync
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla.common.protocol.messages.streams_group_heartbeat import StreamsGroupHeartbeatRequest
from ottla.errors import NotEnoughReplicasAfterAppend, UnknownMemberId, UnknownTopicOrPartition
from ottla.testing import EmbeddedBroker, WaitTimeout
from ottla.testing.disturbance_names import NONE_HAPPENED, parse_disturbances
from tests.support import streams
from tests.support.batches import batch
from tests.support.pages import ROOT, left_to
from tests.support.share import ACCEPT, REJECT, RELEASE, RENEW, Queue, first_error
from tests.support.wire import broker_at, produce_request

pytestmark = pytest.mark.ottla(disturb="all")
LOST = NotEnoughReplicasAfterAppend.code


def send(wire, batches, topic="t", client_id="test"):
    """Write one batch to each of the first partitions, and return their error codes."""
    (result,) = wire.request(produce_request({topic: dict(enumerate(batches))}), 9, client_id).responses
    return [partition.error_code for partition in result.partition_responses]


def values(broker, topic="t"):
    return [record.value for record in broker.records(topic)]


@pytest.mark.parametrize("choice", ["all", "lost-ack, lost-commit", ["lost-commit", "lost-ack"], True])
def test_ways_to_choose_both(choice):
    assert parse_disturbances(choice) == {"lost-ack", "lost-commit"}


@pytest.mark.parametrize("choice", ["none", "", (), None, False])
def test_ways_to_opt_out(choice):
    with EmbeddedBroker(disturb=choice) as broker:
        assert "Disturbances" not in broker.report()


def test_a_mistyped_name_is_refused():
    with pytest.raises(ValueError, match="did you mean 'lost-ack'"):
        EmbeddedBroker(disturb="lost_ack")


# ---- lost-ack


def test_each_partition_stores_its_first_batch_without_a_producer_id_and_loses_the_ack(ottla_broker, connect):
    ottla_broker.create_topic("t", 2)
    ottla_broker.produce("t", "of the fixture")
    wire = connect()
    assert send(wire, [batch(b"plain"), batch(b"idempotent", producer=(7, 0, 0))]) == [LOST, 0]
    assert send(wire, [batch(b"plain"), batch(b"late")]) == [0, LOST]
    assert values(ottla_broker) == [b"of the fixture", b"plain", b"plain", b"idempotent", b"late"]
    assert "lost-ack in topic 't'\n    The broker stored a batch, but answered NOT_ENOUGH" in ottla_broker.report()


def test_with_acks_1_each_client_id_stores_its_first_batch_and_loses_the_connection(ottla_broker, connect):
    def write(client_id, partition):
        """Return the error code, or None if the connection was closed instead."""
        request = produce_request({"t": {partition: batch(client_id.encode())}}, acks=1)
        response = connect().request(request, 9, client_id)
        return response and response.responses[0].partition_responses[0].error_code

    ottla_broker.create_topic("t", 2)
    assert [write("a", 0), write("a", 0), write("a", 1), write("b", 1)] == [None, 0, 0, None]
    assert values(ottla_broker) == [b"a", b"a", b"a", b"b"]
    report = ottla_broker.report()
    assert "  client 'a': lost-ack in topic 't'\n  client 'b': lost-ack in topic 't'\n" in report
    assert "The client may log a lost connection" in report
    assert "NOT_ENOUGH_REPLICAS" not in report


def test_a_batch_that_is_refused_or_gets_no_response_uses_no_disturbance_up(ottla_broker, connect):
    wire = connect()
    assert send(wire, [batch(b"x")]) == [UnknownTopicOrPartition.code]
    ottla_broker.create_topic("t")
    wire.send(produce_request({"t": {0: batch(b"x")}}, acks=0), 9)
    assert send(wire, [batch(b"x")]) == [LOST]


def test_the_topic_of_a_registry_is_spared(ottla_broker, connect):
    ottla_broker.create_topic("_schemas")
    assert send(connect(), [batch(b"x")], "_schemas") == [0]


def test_a_reset_arms_the_disturbances_again_but_a_restart_does_not(ottla_broker, connect):
    ottla_broker.create_topic("t")
    snapshot = ottla_broker.snapshot()
    assert send(connect(), [batch(b"x")]) == [LOST]
    ottla_broker.restart()
    assert send(connect(), [batch(b"x")]) == [0]
    ottla_broker.restore(snapshot)
    assert send(connect(), [batch(b"x")]) == [LOST]


@pytest.mark.parametrize(("is_idempotent", "count"), [(True, 1), (False, 2)])
def test_only_a_producer_that_is_not_idempotent_writes_twice(ottla_broker, new_producer, is_idempotent, count):
    ottla_broker.create_topic("t")
    producer = new_producer({"enable.idempotence": is_idempotent})
    producer.produce("t", b"x")
    assert producer.flush(30) == 0
    assert values(ottla_broker) == [b"x"] * count


# ---- lost-commit


@pytest.mark.parametrize(
    "settings",
    [
        {"heartbeat.interval.ms": 50},
        {"heartbeat.interval.ms": 50, "group.instance.id": "static"},
        {"group.protocol": "consumer"},
        pytest.param({"heartbeat.interval.ms": 50}, marks=pytest.mark.ottla(brokers=3)),
    ],
    ids=["classic", "static", "consumer", "three nodes"],
)
def test_the_first_commit_of_a_group_removes_its_member(ottla_broker, new_consumer, settings):
    ottla_broker.produce("t", "x")
    consumer = new_consumer(settings)
    record = consumer.poll(30)
    members = ottla_broker.wait_for_stable_group("g")
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
        consumer.commit(record, asynchronous=False)
    assert consumer.poll(30).offset() == 0
    consumer.commit(asynchronous=False)
    assert sum(ottla_broker.lag("g").values()) == 0
    assert "group.protocol" in settings or ottla_broker.wait_for_stable_group("g") != members  # it chooses its own id
    report = ottla_broker.report()
    assert "lost-commit in group 'g'" in report
    assert "t-0, offsets 0..1: started at 0, fetched up to 1, last commit 1" in report


def test_records_whose_commit_is_lost_at_the_close_go_to_the_next_consumer(ottla_broker):
    ottla_broker.produce("t", "x")
    settings = ottla_broker.client_config() | {"group.id": "g", "auto.offset.reset": "earliest"}
    for lag in (1, 0):
        with closing(Consumer(settings | {"auto.commit.interval.ms": 600_000})) as consumer:
            consumer.subscribe(["t"])
            assert consumer.poll(30).offset() == 0
        assert sum(ottla_broker.lag("g").values()) == lag


def test_a_commit_in_a_transaction_is_lost_too(ottla_broker, new_consumer, new_producer):
    ottla_broker.produce("t", "x")
    consumer, producer = new_consumer(), new_producer({"transactional.id": "s"})
    assert consumer.poll(30).offset() == 0
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("t", b"output")
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID") as raised:
        producer.send_offsets_to_transaction([TopicPartition("t", 0, 1)], consumer.consumer_group_metadata())
    assert raised.value.args[0].txn_requires_abort()
    producer.abort_transaction()
    assert "lost-ack" not in ottla_broker.report()


def test_a_wait_allows_twice_the_time_after_a_disturbance(ottla_broker, new_consumer):
    ottla_broker.produce("t", "x")
    consumer = new_consumer()
    record = consumer.poll(30)
    with pytest.raises(WaitTimeout, match=r"within 0\.05 s"):
        ottla_broker.wait_for_zero_lag("g", timeout=0.05)
    with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
        consumer.commit(record, asynchronous=False)
    with pytest.raises(WaitTimeout, match=r"within 0\.1 s"):
        ottla_broker.wait_for_zero_lag("g", timeout=0.05)


def test_a_commit_from_outside_the_group_is_spared(ottla_broker):
    ottla_broker.produce("t", "x")
    with sync.Consumer(ottla_broker.address, group="g", enable_auto_commit=False) as consumer:
        consumer.assign_topics("t")
        consumer.next_record()
        consumer.commit()
    assert "Disturbances: none" in ottla_broker.report()


def test_a_member_of_a_streams_group_is_removed_too(ottla_broker, connect):
    ottla_broker.produce("t", "x")
    wire = connect()
    wire.request(FindCoordinatorRequest(key="g"), 3)
    identity = {"group_id": "g", "member_id": "m"}
    joining = {
        "topology": streams.topology(streams.subtopology("t")),
        "process_id": "p",
        "rebalance_timeout_ms": 30_000,
    }
    epoch = wire.request(StreamsGroupHeartbeatRequest(**identity, **joining, **streams.NO_TASKS), 0).member_epoch
    topic = OffsetCommitRequestTopic(name="t", partitions=[OffsetCommitRequestPartition(committed_offset=1)])
    response = wire.request(OffsetCommitRequest(**identity, generation_id_or_member_epoch=epoch, topics=[topic]), 9)
    assert response.topics[0].partitions[0].error_code == UnknownMemberId.code
    assert "'g': Empty, clients [], lag 1" in ottla_broker.report()


# ---- lost-commit in a queue

ONLY_COMMITS = pytest.mark.ottla(disturb="lost-commit")  # `Queue.add` has no producer id
REFUSED = "INVALID_RECORD_STATE"


async def worker_with_jobs(peer, count, name="q", settings=None):
    """Return a worker that holds the first `count` jobs of a new queue."""
    queue = await Queue.create(peer, settings, name=name)
    await queue.add(count)
    worker = await queue.worker()
    assert await worker.fetch(max_wait_ms=30_000) == [(0, count - 1, 1)]
    return worker


def on_the_wire(broker, scenario):
    async def run():
        async with broker_at(broker.address) as peer:
            await scenario(peer)

    asyncio.run(run())


@ONLY_COMMITS
@pytest.mark.parametrize("api", ["SHARE_ACKNOWLEDGE", "SHARE_FETCH"])
def test_each_queue_refuses_its_first_acceptance_and_releases_the_jobs_that_it_names(ottla_broker, api):
    async def scenario(peer):
        for name in ("q", "r"):
            worker = await worker_with_jobs(peer, 4, name)
            rows = await worker.send(api, [(0, 0, ACCEPT), (2, 3, REJECT, RENEW)], max_bytes=0)
            assert first_error(rows) == REFUSED
            assert await worker.fetch(max_wait_ms=30_000) == [(0, 0, 2), (2, 3, 2)]
            assert await worker.ack((0, 3, ACCEPT)) is None  # job 1 is still in its first delivery
            await worker.queue.finished()
        assert "lost-commit in group 'q', group 'r'\n    The broker released a job's lock" in ottla_broker.report()

    on_the_wire(ottla_broker, scenario)


@ONLY_COMMITS
def test_only_a_valid_acceptance_of_a_first_delivery_uses_the_disturbance_up(ottla_broker):
    async def scenario(peer):
        worker = await worker_with_jobs(peer, 3)
        stranger = await worker.queue.worker("b")
        assert await stranger.fetch() == []
        assert await stranger.ack((2, 2, ACCEPT)) == REFUSED
        assert await worker.ack((2, 2, ACCEPT), share_session_epoch=99) == "INVALID_SHARE_SESSION_EPOCH"
        assert await worker.ack((0, 2, RELEASE, REJECT, RENEW)) is None
        assert await worker.fetch(max_wait_ms=30_000) == [(0, 0, 2)]
        assert await worker.ack((0, 0, ACCEPT)) is None
        assert "Disturbances: none" in ottla_broker.report()
        assert await worker.close((2, 2, ACCEPT)) == REFUSED
        assert await stranger.fetch(max_wait_ms=30_000) == [(2, 2, 2)]

    on_the_wire(ottla_broker, scenario)


@ONLY_COMMITS
def test_an_acceptance_is_spared_if_its_refusal_would_give_another_job_up(ottla_broker):
    async def scenario(peer):
        worker = await worker_with_jobs(peer, 3, settings={"share.delivery.count.limit": 2})
        await worker.ack((0, 0, RELEASE))
        assert await worker.fetch(max_wait_ms=30_000) == [(0, 0, 2)]
        assert await worker.ack((0, 1, ACCEPT)) is None
        assert await worker.ack((2, 2, ACCEPT)) == REFUSED

    on_the_wire(ottla_broker, scenario)


@pytest.mark.ottla(disturb="lost-ack")
def test_lost_ack_alone_spares_a_queue(ottla_broker):
    ottla_broker.produce("t", "x")
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.accept(consumer.next_record())
    assert "Disturbances: none" in ottla_broker.report()


# ---- the report


def test_the_report_begins_with_a_few_topics_of_a_few_client_ids(ottla_broker, connect):
    def write(client_id, topic):
        ottla_broker.create_topic(topic)
        assert send(wire, [batch(b"x")], topic, client_id) == [LOST]

    wire = connect()
    for topic in "abcde":
        write("app", topic)
    for number in range(11):
        write(f"helper-{number}", f"t{number}")
    ottla_broker.advance(1)
    lines = ottla_broker.report().splitlines()
    assert lines[:3] == [
        "Disturbances:",
        "  client 'app': lost-ack in topic 'a', topic 'b', topic 'c' and 2 more",
        "  client 'helper-0': lost-ack in topic 't0'",
    ]
    assert lines[11:13] == [
        "  and 2 more client id(s)",
        "    The broker stored a batch, but answered NOT_ENOUGH_REPLICAS_AFTER_APPEND.",
    ]
    assert lines[13].startswith("    A correct application")


# ---- pytest

SUITE = """
import pytest
from confluent_kafka import Producer
from ottla.testing import EmbeddedBroker

def copies(broker):
    before = len(broker.records("t"))
    producer = Producer({**broker.client_config(), "retry.backoff.ms": 5, "log_level": 0})
    producer.produce("t", b"x")
    producer.flush()
    return len(broker.records("t")) - before

@pytest.fixture(scope="module")
def own():
    with EmbeddedBroker({"ottla.topics": "t"}) as broker:
        yield broker

@pytest.mark.parametrize("turn", [1, 2])
def test_shared_brokers_are_armed_again(ottla_session_broker, own, turn):
    assert (copies(ottla_session_broker), copies(own)) == (2, 2)

@pytest.mark.ottla(disturb="none")
def test_opting_out(ottla_session_broker):
    assert copies(ottla_session_broker) == 1

@pytest.mark.ottla(disturb="lost-commit")
def test_differing(ottla_broker):
    assert copies(ottla_broker) == 1

def test_a_brokers_own_choice():
    with EmbeddedBroker({"ottla.topics": "t"}, disturb="none") as broker:
        assert copies(broker) == 1

def test_fails_with_a_broker_that_it_has_closed():
    with EmbeddedBroker({"ottla.topics": "t"}) as broker:
        assert copies(broker) == 1

@pytest.mark.ottla(disturb="lost-akc")
def test_mistyped(ottla_broker): ...
"""


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [(), ("-pxdist", "-n2")], ids=["one process", "xdist"])
def test_the_option_reaches_every_broker_before_each_test(run_pytest, arguments):
    output = run_pytest(SUITE, "--ottla-disturb=all", *arguments, ini="[pytest]\nottla_topics = t\nottla_env = BROKER")
    for expected in ("1 failed, 5 passed, 1 error", "lost-ack in topic 't'", "did you mean 'lost-ack'"):
        assert expected in output, output
    assert "ottla: 5 disturbances happened" in output, output


@pytest.mark.slow
def test_pytest_says_if_a_run_has_met_none_and_refuses_a_mistyped_name(run_pytest):
    source = "def test_it(ottla_broker): ottla_broker.produce('t', 'x')"
    assert NONE_HAPPENED in run_pytest(source, "--ottla-disturb=all")
    assert "--ottla-disturb: unknown disturbance 'al'" in run_pytest(source, "--ottla-disturb=al")


@pytest.mark.slow
def test_the_example_passes_until_it_is_disturbed_and_again_once_it_is_mended(run_pytest, request):
    pages = ["README.md", "docs/testing/faults.md"]
    test = f"tests/testing/test_disturbances.py::{request.node.name}"
    shown = {tuple(block.text for block in left_to(ROOT / page, test)) for page in pages}
    ((source, command),) = shown  # all pages have the same example
    _, option = command.split()
    assert "\n1 passed" in run_pytest(source)
    output = run_pytest(source, option)
    assert "\n1 failed" in output and "enable.idempotence=true" in output, output
    mended = source.replace("Producer({", 'Producer({"enable.idempotence": True, ')
    assert "\n1 passed" in run_pytest(mended, option)


@pytest.mark.slow
def test_the_examples_pass_with_all_disturbances(run_pytest):
    output = run_pytest("", "-pasyncio", "-panyio", "--ottla-disturb=all", str(ROOT / "examples"))
    assert "\n8 passed" in output and "disturbances happened" in output, output


# ---- ottla run

PLAIN_WRITE = """
import os
from confluent_kafka import Producer
producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0})
producer.produce("t", b"x")
producer.flush(60)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "expected"), [("all", "lost-ack in topic 't'"), ("lost-commit", NONE_HAPPENED)])
def test_run_says_what_has_happened_even_if_its_command_succeeds(capfd, choice, expected):
    assert run_command(["run", "--disturb", choice, "-t", "t", sys.executable, "-c", PLAIN_WRITE]) == 0
    assert expected in capfd.readouterr().err


@pytest.mark.slow
def test_run_prints_the_disturbances_before_the_brokers_state(capfd):
    assert run_command(["run", "--disturb", "all", "-t", "t", sys.executable, "-c", f"{PLAIN_WRITE}exit(3)"]) == 3
    printed = capfd.readouterr().err
    assert printed.index("  client 'rdkafka': lost-ack in topic 't'") < printed.index("This is what the broker saw")


def test_run_refuses_a_mistyped_name(capfd):
    assert run_command(["run", "--disturb", "lost-comit", "true"]) == 2
    assert "did you mean 'lost-commit'" in capfd.readouterr().err
