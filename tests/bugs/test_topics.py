"""Topics: order of checks, names, assignments, growth, deletion and what comes after it."""

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest

from ottla.common.protocol.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from ottla.common.protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from ottla.common.protocol.messages.describe_topic_partitions import DescribeTopicPartitionsRequest, TopicRequest
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponseTopic
from ottla.model import ZERO_TOPIC_ID
from tests.support.batches import batch
from tests.support.wire import WireBroker, fetch_request, on_broker, open_broker, produce_request

pytestmark = pytest.mark.slow

UNKNOWN_TOPIC_OR_PARTITION = 3
INVALID_TOPIC = 17
TOPIC_ALREADY_EXISTS = 36
INVALID_PARTITIONS = 37
INVALID_REPLICATION_FACTOR = 38
INVALID_REPLICA_ASSIGNMENT = 39
INVALID_REQUEST = 42
KAFKA_STORAGE_ERROR = 56


async def create(broker: WireBroker, *topics: CreatableTopic, validate_only: bool = False) -> CreateTopicsResponse:
    response: CreateTopicsResponse = await broker.request(
        CreateTopicsRequest(topics=list(topics), validate_only=validate_only), 7
    )
    return response


def topic(
    name: str, partitions: int = 1, replicas: int = 1, assignments: Sequence[tuple[int, list[int]]] = ()
) -> CreatableTopic:
    rows = [CreatableReplicaAssignment(partition_index=index, broker_ids=brokers) for index, brokers in assignments]
    return CreatableTopic(name=name, num_partitions=partitions, replication_factor=replicas, assignments=rows)


async def metadata(broker: WireBroker, name: str, *, may_create: bool = False) -> MetadataResponseTopic:
    request = MetadataRequest(topics=[MetadataRequestTopic(name=name)], allow_auto_topic_creation=may_create)
    response = await broker.request(request, 12)
    row: MetadataResponseTopic = response.topics[0]
    return row


async def all_names(broker: WireBroker) -> set[str | None]:
    response = await broker.request(MetadataRequest(topics=None), 12)
    return {row.name for row in response.topics}


async def delete(broker: WireBroker, name: str) -> int:
    response = await broker.request(DeleteTopicsRequest(topics=[DeleteTopicState(name=name)], timeout_ms=5000), 6)
    code: int = response.responses[0].error_code
    return code


@on_broker()
async def test_topic_already_exists_takes_precedence_over_invalid_counts(broker: WireBroker) -> None:
    """KAFKA-8875 apache/kafka#7298 "CreateTopic API should check topic existence before replication factor"."""
    await broker.create("t")
    for wrong in (topic("t", 1, 3), topic("t", 0, 1), topic("t", 1, -5)):
        (row,) = (await create(broker, wrong)).topics
        assert row.error_code == TOPIC_ALREADY_EXISTS


@on_broker()
async def test_validate_only_returns_the_result_without_creating_the_topic(broker: WireBroker) -> None:
    """redpanda "kafka/create_topics: validate_only improvements"."""
    await broker.create("old")
    response = await create(broker, topic("new", 3, 1), topic("old", 3, 1), validate_only=True)
    rows = {row.name: row for row in response.topics}

    assert rows["old"].error_code == TOPIC_ALREADY_EXISTS
    assert (rows["new"].error_code, rows["new"].num_partitions, rows["new"].replication_factor) == (0, 3, 1)
    assert await all_names(broker) == {"old"}
    assert (await metadata(broker, "new")).error_code == UNKNOWN_TOPIC_OR_PARTITION


@on_broker()
async def test_a_duplicate_name_gets_invalid_request(broker: WireBroker) -> None:
    """KAFKA-8875 and its kind: the first one created, the second one an error, or the other way round."""
    response = await create(broker, topic("twice"), topic("once"), topic("twice"))

    assert {row.name: row.error_code for row in response.topics} == {"twice": INVALID_REQUEST, "once": 0}
    assert await all_names(broker) == {"once"}


@pytest.mark.parametrize("name", [".", "..", "", "a/b", "a b", "ä", "a\x00b", "x" * 250, "t\n"])
@on_broker()
async def test_an_invalid_topic_name_is_rejected_with_a_message(broker: WireBroker, name: str) -> None:
    """KAFKA-3219 "Fix long topic name validation", redpanda "Propagate error message for invalid topic name"."""
    (row,) = (await create(broker, topic(name))).topics

    assert row.error_code == INVALID_TOPIC
    assert row.error_message
    assert await all_names(broker) == set()
    assert [path.name for path in Path(broker.running.directory).glob("*-0")] == ["__cluster_metadata-0"]


@on_broker()
async def test_names_that_differ_in_dots_and_underscores_collide(broker: WireBroker) -> None:
    """KAFKA-13743 (metric names that collide): refused, as in Kafka."""
    assert [row.error_code for row in (await create(broker, topic("a.b"))).topics] == [0]
    (row,) = (await create(broker, topic("a_b"))).topics

    assert row.error_code == INVALID_TOPIC
    assert "a.b" in (row.error_message or "")


def test_long_names_and_names_with_dots_leave_nothing_behind(tmp_path: Path) -> None:
    """KAFKA-4893 "Fix deletion and moving of topics with long names", KAFKA-5232 "handle deleted topics with a period
    in the name": a directory name too long on delete, leftovers loaded as a topic."""
    longest = "x" * 249
    settings = {"log.dirs": str(tmp_path)}

    async def main() -> None:
        async with open_broker(settings) as broker:
            for name in (longest, "x.y", "kept"):
                await broker.create(name)
                await broker.append(name, b"v")
            assert await delete(broker, longest) == 0
            assert await delete(broker, "x.y") == 0
        async with open_broker(settings) as broker:
            assert await all_names(broker) == {"kept"}
            assert await broker.read_all("kept") == [(0, b"v")]
            left = {path.name for path in tmp_path.iterdir() if path.is_dir()}
            assert not {name for name in left if name.endswith("-0")} - {"kept-0", "__cluster_metadata-0"}

    asyncio.run(main())


@pytest.mark.parametrize(
    ("wanted", "code"),
    [
        (topic("t", 0), INVALID_PARTITIONS),
        (topic("t", -1), 0),
        (topic("t", -2), INVALID_PARTITIONS),
        (topic("t", 1, 0), INVALID_REPLICATION_FACTOR),
        (topic("t", 1, -1), 0),
        (topic("t", 1, 2), INVALID_REPLICATION_FACTOR),
        (topic("t", -1, -1, [(0, [1]), (1, [1])]), 0),
        (topic("t", -1, -1, [(0, [1, 1])]), INVALID_REPLICA_ASSIGNMENT),
        (topic("t", -1, -1, [(0, [7])]), INVALID_REPLICA_ASSIGNMENT),
        (topic("t", -1, -1, [(0, [])]), INVALID_REPLICA_ASSIGNMENT),
        (topic("t", -1, -1, [(0, [1]), (2, [1])]), INVALID_REPLICA_ASSIGNMENT),
        (topic("t", -1, -1, [(1, [1])]), INVALID_REPLICA_ASSIGNMENT),
        (topic("t", 1, -1, [(0, [1])]), INVALID_REQUEST),
        (topic("t", -1, 1, [(0, [1])]), INVALID_REQUEST),
    ],
)
@on_broker()
async def test_counts_and_assignments_are_checked(broker: WireBroker, wanted: CreatableTopic, code: int) -> None:
    """franz-go "kfake: forbid 0-partition topic creations", redpanda-data/redpanda#8824, KAFKA-5091."""
    (row,) = (await create(broker, wanted)).topics

    assert row.error_code == code, row.error_message
    assert await all_names(broker) == ({"t"} if code == 0 else set())


async def grow(
    broker: WireBroker, count: int, *, validate_only: bool = False, assignments: list[list[int]] | None = None
) -> int:
    rows = None if assignments is None else [CreatePartitionsAssignment(broker_ids=ids) for ids in assignments]
    request = CreatePartitionsRequest(
        topics=[CreatePartitionsTopic(name="t", count=count, assignments=rows)],
        timeout_ms=5000,
        validate_only=validate_only,
    )
    response = await broker.request(request, 3)
    code: int = response.results[0].error_code
    return code


async def partition_count(broker: WireBroker) -> int:
    row = await metadata(broker, "t")
    numbers = sorted(partition.partition_index for partition in row.partitions)
    assert numbers == list(range(len(numbers)))
    return len(numbers)


@on_broker()
async def test_partitions_are_added_behind_the_last_one(broker: WireBroker) -> None:
    """franz-go "kfake: fix bugs in OffsetForLeaderEpoch and CreatePartitions", KAFKA-13861 apache/kafka#12106
    "validateOnly behavior", redpanda "Validate create_partitions partition cnt"."""
    await broker.create("t", partitions=2)
    assert await grow(broker, 5) == 0
    await broker.append("t", b"at once", partition=4)
    assert await grow(broker, 5) == INVALID_PARTITIONS
    assert await grow(broker, 3) == INVALID_PARTITIONS
    assert await grow(broker, 9, validate_only=True) == 0
    assert await partition_count(broker) == 5
    assert await grow(broker, 7, assignments=[[1]]) == INVALID_REPLICA_ASSIGNMENT
    assert await grow(broker, 6, assignments=[[7]]) == INVALID_REPLICA_ASSIGNMENT
    assert await grow(broker, 6, assignments=[[1, 1]]) == INVALID_REPLICA_ASSIGNMENT
    assert await partition_count(broker) == 5
    assert await grow(broker, 6, assignments=[[1]]) == 0
    assert await partition_count(broker) == 6


def test_a_deleted_name_is_free_at_once(tmp_path: Path) -> None:
    """redpanda-data/redpanda#4890, #194 "Error returned when trying to delete a topic", #3836 (not-leader after
    recreation), KAFKA-12403 "Ensure local state deleted": the topic exists on create, old records, errors that stay."""
    settings = {"log.dirs": str(tmp_path)}
    seen = set[bytes]()

    async def rounds(count: int) -> None:
        async with open_broker(settings) as broker:
            other = await broker.connect()
            for number in range(count):
                topic_id = await broker.create("t")
                assert topic_id not in seen
                seen.add(topic_id)
                other.send(fetch_request({"t": {0: 0}}, max_wait_ms=20), 12)
                assert await broker.append("t", b"%d" % number) == 0
                assert await broker.read_all("t") == [(0, b"%d" % number)]
                await other.receive()
                other.send(fetch_request({"t": {0: 1}}, max_wait_ms=10_000), 12)
                assert await delete(broker, "t") == 0
                await other.receive()  # a waiting client gets its response at once
                assert (await broker.produce("t", batch(b"v"))).error_code == UNKNOWN_TOPIC_OR_PARTITION

    asyncio.run(rounds(20))
    asyncio.run(rounds(20))


@on_broker()
async def test_a_topic_with_a_missing_partition_directory_can_be_deleted(broker: WireBroker) -> None:
    """Somebody removed a partition's directory: the rest of the topic goes, and waiting clients get a response."""
    await broker.create("t", partitions=2)
    waiting = await broker.connect()
    waiting.send(fetch_request({"t": {0: 0, 1: 0}}, max_wait_ms=60_000), 12)
    await broker.bounds("t")
    directory = Path(broker.running.directory)
    shutil.rmtree(directory / "t-0")

    assert await delete(broker, "t") == 0

    await waiting.receive()
    assert not (directory / "t-1").exists()
    await broker.create("t", partitions=2)
    assert await broker.append("t", b"v") == 0


@on_broker()
async def test_a_log_whose_creation_failed_is_created_by_the_next_append(broker: WireBroker) -> None:
    """The disk was full when the topic was created. Until it has space, producers get a retriable error."""
    obstacle = Path(broker.running.directory) / "t-0"
    obstacle.write_bytes(b"")
    await broker.create("t")
    assert (await broker.produce("t", batch(b"v"))).error_code == KAFKA_STORAGE_ERROR

    obstacle.unlink()

    assert await broker.append("t", b"v") == 0
    assert await broker.read_all("t") == [(0, b"v")]


@on_broker()
async def test_deleting_by_id_returns_the_topics_name(broker: WireBroker) -> None:
    """redpanda-data/redpanda#194 and its kind, for KIP-516: unknown ids, both id and name, the same topic twice."""
    topic_id = await broker.create("t")
    unknown = bytes(range(1, 17))

    async def request(*states: DeleteTopicState) -> list[tuple[str | None, int]]:
        response = await broker.request(DeleteTopicsRequest(topics=list(states), timeout_ms=5000), 6)
        return [(row.name, row.error_code) for row in response.responses]

    assert await request(DeleteTopicState(name=None, topic_id=unknown)) == [(None, 100)]
    assert await request(DeleteTopicState(name=None, topic_id=ZERO_TOPIC_ID)) != [(None, 0)]
    assert await request(DeleteTopicState(name="missing")) == [("missing", UNKNOWN_TOPIC_OR_PARTITION)]
    assert await request(DeleteTopicState(name=None, topic_id=topic_id)) == [("t", 0)]
    assert await all_names(broker) == set()


@on_broker()
async def test_a_topic_is_auto_created_only_if_the_request_allows_it(broker: WireBroker) -> None:
    """redpanda-data/redpanda#1256 "Produce to topic fails when topic not exists and auto_create_topics_enabled is
    true", KAFKA-5291 "AdminClient should not trigger auto creation of topics"."""
    assert (await metadata(broker, "no")).error_code == UNKNOWN_TOPIC_OR_PARTITION
    request = DescribeTopicPartitionsRequest(topics=[TopicRequest(name="no")])
    assert (await broker.request(request, 0)).topics[0].error_code == UNKNOWN_TOPIC_OR_PARTITION
    assert (await broker.produce("no", batch(b"v"))).error_code == UNKNOWN_TOPIC_OR_PARTITION
    assert (await broker.fetch("no", 0)).error_code == UNKNOWN_TOPIC_OR_PARTITION
    assert await all_names(broker) == set()

    assert (await metadata(broker, "bad name", may_create=True)).error_code == INVALID_TOPIC
    await metadata(broker, "yes", may_create=True)  # Kafka returns error 3 once, which clients try again
    assert (await metadata(broker, "yes", may_create=True)).error_code == 0
    assert await broker.append("yes", b"v") == 0
    assert await all_names(broker) == {"yes"}


@on_broker({"auto.create.topics.enable": "false"})
async def test_no_topic_is_auto_created_if_the_broker_disables_it(broker: WireBroker) -> None:
    """KAFKA-5291, redpanda-data/redpanda#1256."""
    for version in range(14):
        request = MetadataRequest(topics=[MetadataRequestTopic(name="t")], allow_auto_topic_creation=True)
        response = await broker.request(request, version)
        assert response.topics[0].error_code == UNKNOWN_TOPIC_OR_PARTITION
    assert await all_names(broker) == set()


@on_broker()
async def test_many_clients_can_auto_create_the_same_topics_at_once(broker: WireBroker) -> None:
    """redpanda-data/redpanda#1256: fifty names at once from several clients, each created once."""
    peers = [await broker.connect() for _ in range(4)]
    names = [f"t{number}" for number in range(50)]
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name=name) for name in names], allow_auto_topic_creation=True
    )
    await asyncio.gather(*(peer.request(request, 12) for peer in peers))
    responses = await asyncio.gather(*(peer.request(request, 12) for peer in peers))

    ids = {tuple((row.name, row.topic_id) for row in sorted(a.topics, key=lambda r: r.name)) for a in responses}
    assert len(ids) == 1
    assert {row.error_code for response in responses for row in response.topics} == {0}
    response = await broker.request(produce_request({name: {0: batch(b"v")} for name in names}), 12)
    assert {row.error_code for t in response.responses for row in t.partition_responses} == {0}
