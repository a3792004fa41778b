"""Metadata reuses encoded topics until they change."""

import pytest

from ottla.broker.metadata.create_topics import TopicSpec
from ottla.broker.metadata.delete_topics import TopicReference
from ottla.dialects.kafka.handlers import create_partitions, metadata, metadata_cache
from ottla.protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from ottla.protocol.messages.metadata import MetadataRequest
from tests.dialects.kafka.handlers.harness import HandlerHarness


@pytest.fixture
def bench(tmp_path):
    bench = HandlerHarness(tmp_path)
    bench.controller.create_topics([TopicSpec("a", 2, 1), TopicSpec("b", 1, 1)])
    return bench


def describe(bench, version=12, **fields):
    response = bench.ask(metadata, MetadataRequest(topics=None, **fields), version)
    return {topic.name: topic for topic in response.topics}


def test_only_changed_topics_are_encoded_again(bench, monkeypatch):
    before = describe(bench)
    encoded, encode_topic = [], metadata_cache.encode_topic
    monkeypatch.setattr(metadata_cache, "encode_topic", lambda t, v: encoded.append(t.name) or encode_topic(t, v))
    assert describe(bench) == before

    grown = CreatePartitionsTopic(name="a", count=3, assignments=None)
    bench.ask(create_partitions, CreatePartitionsRequest(topics=[grown], timeout_ms=1000), 3)

    assert len(describe(bench)["a"].partitions) == 3
    assert encoded == ["a"]


def test_a_recreated_topic_has_its_new_id(bench):
    describe(bench)
    bench.controller.delete_topics([TopicReference("a")])
    bench.controller.create_topics([TopicSpec("a", 2, 1)])

    assert describe(bench)["a"].topic_id == bench.broker.find_topic("a").topic_id


def test_versions_and_authorized_operations_are_cached_separately(bench):
    for version in range(1, 14):
        assert len(describe(bench, version)["a"].partitions) == 2
    assert describe(bench, include_topic_authorized_operations=True)["a"].topic_authorized_operations > 0
    assert describe(bench)["a"].topic_authorized_operations == metadata.OPERATIONS_OMITTED


def test_deleted_topics_do_not_accumulate(bench):
    for number in range(30):
        bench.controller.create_topics([TopicSpec(f"t{number}", 1, 1)])
        describe(bench)
        bench.controller.delete_topics([TopicReference(f"t{number}")])

    assert len(metadata_cache.topic_cache(bench.broker.image)._topics) <= 6
