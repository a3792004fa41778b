"""Metadata reuses encoded topics until they change."""

import pytest

from ottla.common.protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.dialects.kafka.handlers import create_partitions, metadata, metadata_cache
from tests.server.dialects.kafka.handlers.harness import HandlerHarness


@pytest.fixture
def harness(tmp_path):
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec("a", 2, 1), TopicSpec("b", 1, 1)])
    return harness


def describe(harness, version=12, **fields):
    response = harness.request(metadata, MetadataRequest(topics=None, **fields), version)
    return {topic.name: topic for topic in response.topics}


def test_only_changed_topics_are_encoded_again(harness, monkeypatch):
    before = describe(harness)
    encoded, encode_topic = [], metadata_cache.encode_topic
    monkeypatch.setattr(metadata_cache, "encode_topic", lambda t, v: encoded.append(t.name) or encode_topic(t, v))
    assert describe(harness) == before

    grown = CreatePartitionsTopic(name="a", count=3, assignments=None)
    harness.request(create_partitions, CreatePartitionsRequest(topics=[grown], timeout_ms=1000), 3)

    assert len(describe(harness)["a"].partitions) == 3
    assert encoded == ["a"]


def test_a_recreated_topic_has_its_new_id(harness):
    describe(harness)
    harness.controller.delete_topics([TopicReference("a")])
    harness.controller.create_topics([TopicSpec("a", 2, 1)])

    assert describe(harness)["a"].topic_id == harness.broker.find_topic("a").topic_id


def test_versions_and_authorized_operations_are_cached_separately(harness):
    for version in range(1, 14):
        assert len(describe(harness, version)["a"].partitions) == 2
    assert describe(harness, include_topic_authorized_operations=True)["a"].topic_authorized_operations > 0
    assert describe(harness)["a"].topic_authorized_operations == metadata.OPERATIONS_OMITTED


def test_deleted_topics_do_not_accumulate(harness):
    for number in range(30):
        harness.controller.create_topics([TopicSpec(f"t{number}", 1, 1)])
        describe(harness)
        harness.controller.delete_topics([TopicReference(f"t{number}")])

    assert len(metadata_cache.topic_cache(harness.broker.image)._topics) <= 6
