"""Metadata, DescribeCluster, DescribeTopicPartitions, InitProducerId and FindCoordinator, beside the recordings."""

from pathlib import Path

import pytest

from ottla.common.protocol.messages.describe_cluster import DescribeClusterRequest
from ottla.common.protocol.messages.describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    TopicRequest,
)
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.errors import NotCoordinator
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.dialects.kafka.handlers import (
    describe_cluster,
    describe_topic_partitions,
    find_coordinator,
    init_producer_id,
    metadata,
)
from ottla.server.dialects.kafka.handlers.metadata_cache import live_brokers, offline_replicas
from tests.server.dialects.kafka.handlers.harness import HandlerHarness

NONE, UNKNOWN_TOPIC, NOT_AVAILABLE, INVALID_TOPIC, INVALID_REQUEST, BAD_TIMEOUT, UNKNOWN_ID = 0, 3, 15, 17, 42, 50, 100
NOT_REQUESTED, TOPIC_OPERATIONS = -(2**31), 3576


@pytest.fixture
def harness(tmp_path: Path) -> HandlerHarness:
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec("a", 2, 1), TopicSpec("b", 3, 1)])
    return harness


def names(*wanted: str, create: bool = False) -> MetadataRequest:
    topics = [MetadataRequestTopic(name=name) for name in wanted]
    return MetadataRequest(topics=topics, allow_auto_topic_creation=create)


@pytest.mark.parametrize(("version", "count"), [(0, 2), (1, 0), (13, 0)])
def test_an_empty_topic_list_means_all_topics_only_in_version_0(
    harness: HandlerHarness, version: int, count: int
) -> None:
    assert len(harness.request(metadata, names(), version).topics) == count


def test_an_auto_created_topic_is_known_in_the_next_response(harness: HandlerHarness) -> None:
    assert [row.error_code for row in harness.request(metadata, names("new", create=True), 9).topics] == [UNKNOWN_TOPIC]
    assert [row.error_code for row in harness.request(metadata, names("new"), 9).topics] == [NONE]


@pytest.mark.parametrize("name", ["..", "__cluster_metadata"])
def test_invalid_and_reserved_names_are_not_auto_created(harness: HandlerHarness, name: str) -> None:
    harness.request(metadata, names(name, create=True), 9)
    assert sorted(harness.broker.image.topic_names()) == ["a", "b"]


def test_topics_are_not_auto_created_if_that_is_disabled(tmp_path: Path) -> None:
    harness = HandlerHarness(tmp_path, auto_create_topics_enable="false")
    harness.request(metadata, names("new", create=True), 9)
    assert harness.broker.find_topic("new") is None


def test_authorized_operations_are_returned_for_unknown_names_but_not_unknown_ids(harness: HandlerHarness) -> None:
    """Seen on a running 4.4.0."""
    by_name = names("nope")
    by_id = MetadataRequest(topics=[MetadataRequestTopic(topic_id=bytes(15) + b"\x07", name=None)])
    by_name.include_topic_authorized_operations = by_id.include_topic_authorized_operations = True
    by_id.allow_auto_topic_creation = False
    (named,) = harness.request(metadata, by_name, 12).topics
    (with_id,) = harness.request(metadata, by_id, 12).topics
    assert (named.error_code, named.topic_authorized_operations) == (UNKNOWN_TOPIC, TOPIC_OPERATIONS)
    assert (with_id.error_code, with_id.topic_authorized_operations) == (UNKNOWN_ID, NOT_REQUESTED)


@pytest.mark.parametrize("version", [10, 11, 12, 13])
def test_a_topic_without_name_and_id_makes_the_request_invalid(harness: HandlerHarness, version: int) -> None:
    """Kafka returns UNKNOWN_SERVER_ERROR from version 12 on; we say what is wrong."""
    response = harness.request(metadata, MetadataRequest(topics=[MetadataRequestTopic(name=None)]), version)
    assert (response.brokers, response.cluster_id, response.controller_id) == ([], None, -1)
    assert [row.error_code for row in response.topics] == [INVALID_REQUEST]
    assert response.error_code == (INVALID_REQUEST if version >= 13 else NONE)  # older versions lack the field


def test_replicas_on_brokers_that_are_gone_are_offline(harness: HandlerHarness) -> None:
    view = harness.broker.image
    topic = view.topic("a")
    assert topic is not None
    assert offline_replicas(topic.partitions[0], live_brokers(harness.broker.image)) == []
    elsewhere = type(topic.partitions[0])(0, 1, 0, 0, (1, 7), (1,))
    assert offline_replicas(elsewhere, live_brokers(harness.broker.image)) == [7]


def page(
    harness: HandlerHarness, limit: int, cursor: Cursor | None, *wanted: str
) -> tuple[list[tuple[str, int, int]], object]:
    request = DescribeTopicPartitionsRequest(
        topics=[TopicRequest(name=name) for name in wanted], response_partition_limit=limit, cursor=cursor
    )
    response = harness.request(describe_topic_partitions, request, 0)
    rows = [(row.name, row.error_code, len(row.partitions)) for row in response.topics]
    return rows, response.next_cursor


def test_pages_follow_each_other_without_gap(harness: HandlerHarness) -> None:
    assert page(harness, 2, None) == ([("a", NONE, 2)], Cursor(topic_name="b", partition_index=0))
    assert page(harness, 2, Cursor(topic_name="b", partition_index=0)) == (
        [("b", NONE, 2)],
        Cursor(topic_name="b", partition_index=2),
    )
    assert page(harness, 2, Cursor(topic_name="b", partition_index=2)) == ([("b", NONE, 1)], None)


def test_a_full_page_points_at_the_next_topic_even_when_it_is_unknown(harness: HandlerHarness) -> None:
    """Seen on a running 4.4.0, as is the code of an impossible name."""
    assert page(harness, 2, None, "..", "a", "zzz") == (
        [("..", INVALID_TOPIC, 0), ("a", NONE, 2)],
        Cursor(topic_name="zzz", partition_index=0),
    )


def test_no_page_is_larger_than_the_broker_allows(tmp_path: Path) -> None:
    harness = HandlerHarness(tmp_path, max_request_partition_size_limit="1")
    harness.controller.create_topics([TopicSpec("a", 2, 1)])
    assert page(harness, 2_000, None)[0] == [("a", NONE, 1)]


def test_a_cursor_into_all_topics_need_not_name_one_that_is_there(harness: HandlerHarness) -> None:
    assert page(harness, 9, Cursor(topic_name="aa", partition_index=1)) == ([("b", NONE, 3)], None)
    assert page(harness, 9, Cursor(topic_name="a", partition_index=-1)) == ([], None)


def test_describe_cluster_lists_the_single_broker_as_controller(harness: HandlerHarness) -> None:
    response = harness.request(describe_cluster, DescribeClusterRequest(), 2)
    assert (response.cluster_id, response.controller_id) == ("a-cluster", 1)
    assert [(row.broker_id, row.host, row.port) for row in response.brokers] == [(1, "localhost", 9092)]


def test_a_new_producer_waits_for_its_block_and_the_next_ones_do_not(harness: HandlerHarness) -> None:
    first = harness.request(init_producer_id, InitProducerIdRequest(transactional_id=None), 4)
    second = run_to_completion(
        init_producer_id.handle(InitProducerIdRequest(transactional_id=None), harness.context(4))
    )
    assert isinstance(second, InitProducerIdResponse), "it did not wait"
    assert (first.error_code, first.producer_id, first.producer_epoch) == (NONE, 0, 0)
    assert (second.producer_id, second.producer_epoch) == (1, 0)


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=60_000), NotCoordinator.code),
        (InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=0), BAD_TIMEOUT),
        (InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=900_001), BAD_TIMEOUT),
        (InitProducerIdRequest(transactional_id="", transaction_timeout_ms=0), INVALID_REQUEST),
        (InitProducerIdRequest(transactional_id=None, producer_id=5), INVALID_REQUEST),
    ],
)
def test_a_producer_id_is_refused_as_by_kafka(
    harness: HandlerHarness, request_: InitProducerIdRequest, code: int
) -> None:
    response = harness.request(init_producer_id, request_, 4)
    assert (response.error_code, response.producer_id, response.producer_epoch) == (code, -1, -1)


@pytest.mark.parametrize(
    ("key_type", "key", "version", "code"),
    [
        (2, "g:AAAAAAAAAAAAAAAAAAAABQ:0", 5, INVALID_REQUEST),
        (2, "g:no-id:0", 6, INVALID_REQUEST),
        (2, "g:AAAAAAAAAAAAAAAAAAAABQ:x", 6, INVALID_REQUEST),
        (9, "g", 6, INVALID_REQUEST),
    ],
)
def test_invalid_coordinator_keys_are_refused(
    harness: HandlerHarness, key_type: int, key: str, version: int, code: int
) -> None:
    request = FindCoordinatorRequest(key_type=key_type, coordinator_keys=[key])
    (row,) = harness.request(find_coordinator, request, version).coordinators
    assert (row.key, row.error_code, row.node_id, row.host, row.port) == (key, code, -1, "", -1)
