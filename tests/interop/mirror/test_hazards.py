"""What can go wrong between a real Kafka and its mirror."""

import time

import pytest

from ottla.client.admin.replicas import Election
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from tests.interop.brokers import KafkaBroker, KafkaCluster, OttlaBroker
from tests.interop.mirror.applications import contents, create_topic, new_producer, numbered, send, values
from tests.support.offsets import offsets
from tests.support.polling import TIMEOUT_SECONDS, wait_until

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600)]

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    with KafkaCluster(tmp_path_factory.mktemp("kafka"), "log.cleaner.backoff.ms=200") as cluster:
        yield cluster


@pytest.fixture
def target(tmp_path, start):
    return start(OttlaBroker(tmp_path / "target"))


@pytest.fixture
def mirror(kafka, target, new_mirror):
    return new_mirror(kafka, target)


def write(broker, topic, prefix, amount):
    """Write one batch for each record, and return the values."""
    records = numbered(prefix, amount)
    send(new_producer(broker.address, batch_num_messages=1), topic, records)
    return [value for _, value in records]


def follow(mirror, target, topic, end):
    mirror.start("--topic", topic)
    mirror.wait_until(lambda: offsets(target.address, topic) == {(topic, 0): end}, f"the copy of {topic}")


def check_stopped(mirror, topic, reason):
    """Each command names the reason, and refuses to go on."""
    assert reason in mirror.call("run", "--topic", topic, "--until", "end", status=1).stderr
    assert reason in mirror.call("status", "--topic", topic, status=1).stderr
    assert reason in mirror.call("promote", "--topic", topic, "--quiet-seconds", "0", status=1).stderr


def test_an_unclean_election_stops_a_running_and_a_restarted_copier(kafka, tmp_path, start, new_mirror):
    topic, key = "diverged", TopicPartition("diverged", 0)
    address = kafka.nodes[1].address
    targets = [start(OttlaBroker(tmp_path / name)) for name in ("running", "restarted")]
    running, restarted = (new_mirror(kafka.nodes[1], target) for target in targets)
    create_topic(address, topic, [2, 3])
    shared = write(kafka, topic, "shared", 5)
    kafka.nodes[3].stop()
    lost = write(kafka, topic, "lost", 5)
    follow(running, targets[0], topic, 10)
    restarted.call("run", "--topic", topic, "--until", "end")

    # The new history is longer when the copier sees it, so the end offset does not reveal it.
    with running.paused(), Admin(address) as admin:
        kafka.nodes[2].stop()
        kafka.nodes[3].start()

        def is_elected():
            admin.replicas.elect_leaders([key], Election.UNCLEAN)
            return admin.describe_topic(topic).partitions[0].leader == 3

        wait_until(is_elected, "the unclean election", ignoring=KafkaError)
        replaced = write(kafka, topic, "replaced", 8)
        kafka.nodes[2].start()
    assert values(address, topic) == shared + replaced

    assert running.exit_status() == 1
    assert "unclean election" in running.copier.printed
    for mirror, target in zip((running, restarted), targets, strict=True):
        check_stopped(mirror, topic, "unclean election")
        assert values(target.address, topic) == shared + lost


def test_a_recreated_topic_is_not_appended_to_the_copy(kafka, target, mirror):
    create_topic(kafka.address, "recreated", [1])
    first = write(kafka, "recreated", "first", 3)
    follow(mirror, target, "recreated", 3)
    with mirror.paused(), Admin(kafka.address) as admin:
        admin.delete_topic("recreated")
        wait_until(lambda: not offsets(kafka.address, "recreated"), "the deletion")
        create_topic(kafka.address, "recreated", [1])
        second = write(kafka, "recreated", "second", 6)

    assert mirror.exit_status() == 1
    check_stopped(mirror, "recreated", "created it again")
    assert values(target.address, "recreated") == first

    with Admin(target.address) as admin:  # as the message advises
        admin.delete_topic("recreated")
    mirror.call("run", "--topic", "recreated", "--until", "end")
    assert values(target.address, "recreated") == second


def test_retention_that_overtakes_the_copy_stops_it(kafka, target, mirror):
    create_topic(kafka.address, "overtaken", [1, 2])
    copied = write(kafka, "overtaken", "copied", 3)
    mirror.call("run", "--topic", "overtaken", "--until", "end")
    write(kafka, "overtaken", "missed", 6)
    with Admin(kafka.address) as admin:
        admin.delete_records({TopicPartition("overtaken", 0): 7})

    check_stopped(mirror, "overtaken", "deleted offsets 3 to 6")
    assert values(target.address, "overtaken") == copied


def test_compaction_of_the_last_copied_batch_is_not_a_divergence(kafka, target, mirror):
    create_topic(kafka.address, "cleaned", [1], cleanup_policy="compact", min_cleanable_dirty_ratio=0)
    producer, old_ms = new_producer(kafka.address, compression_type="gzip"), int(time.time() * 1000) - 200 * HOUR_MS
    send(producer, "cleaned", numbered("a", 4), timestamp=old_ms)
    mirror.call("run", "--topic", "cleaned", "--until", "end")
    for batch in ([("a3", "replaced")], [("a3", "newest")]):
        send(producer, "cleaned", batch, timestamp=old_ms)
    send(producer, "cleaned", [("rolls", "rolls")])
    compacted = ["a0", "a1", "a2", "newest", "rolls"]
    wait_until(lambda: values(kafka.address, "cleaned") == compacted, "compaction")

    mirror.call("run", "--topic", "cleaned", "--until", "end")
    mirror.call("promote", "--topic", "cleaned", "--quiet-seconds", "0")
    assert offsets(target.address, "cleaned") == offsets(kafka.address, "cleaned")
    wait_until(lambda: values(target.address, "cleaned") == compacted, "the target's own compaction")


def test_kafka_is_refused_as_the_target(kafka, target, new_mirror):
    create_topic(target.address, "backwards", [1])
    write(target, "backwards", "value", 1)
    swapped = new_mirror(target, kafka)

    for words in (["run"], ["run", "--dry-run"], ["status"], ["promote"], ["promote", "--force"]):
        assert "cannot hold mirrors: it is a Kafka" in swapped.call(*words, status=1).stderr
    assert offsets(kafka.address, "backwards") == {}


def test_a_forced_promotion_aborts_the_transaction_that_a_lost_source_left_open(tmp_path, target, start, new_mirror):
    source = start(KafkaBroker(tmp_path / "source"))
    mirror = new_mirror(source, target)
    create_topic(source.address, "open", [1])

    def begin(broker, value):
        producer = new_producer(broker.address, transactional_id="same", transaction_timeout_ms=600_000)
        producer.init_transactions(TIMEOUT_SECONDS)
        producer.begin_transaction()
        send(producer, "open", [(value, value)])
        return producer

    begin(source, "unfinished")
    behind = write(source, "open", "behind", 2)
    mirror.call("run", "--until", "end")
    assert contents(target.address, "open") == contents(source.address, "open")
    assert "open transaction" in mirror.call("promote", "--quiet-seconds", "0", status=1).stderr
    source.kill()
    assert "--force" in mirror.call("promote", status=3).stderr

    promoted = mirror.json("promote", "--force")
    assert promoted["aborted_transactions"] == [{"topic": "open", "partition": 0, "producer_id": 0, "start_offset": 0}]
    assert any("may be missing" in problem for problem in promoted["problems"])
    begin(target, "new").commit_transaction(TIMEOUT_SECONDS)
    wait_until(lambda: values(target.address, "open") == [*behind, "new"], "the new transaction, without the old")
