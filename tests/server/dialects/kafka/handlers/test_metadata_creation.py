"""With `ottla.auto.create.topics.at.once`, Metadata describes the topics that it creates."""

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.errors import InvalidTopicException, TopicAuthorizationFailed, UnknownTopicOrPartition
from ottla.server.dialects.kafka.handlers import metadata
from tests.server.dialects.kafka.handlers.harness import HandlerHarness

AT_ONCE = {"ottla.auto.create.topics.at.once": "true", "num.partitions": "2"}
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
CREATED = (0, 2)
UNKNOWN = (UnknownTopicOrPartition.code, 0)


def ask(harness, *names, version=12, creates=True):
    """Return each topic's error code and number of partitions."""
    topics = [MetadataRequestTopic(name=name) for name in names]
    response = harness.request(metadata, MetadataRequest(topics=topics, allow_auto_topic_creation=creates), version)
    return {topic.name: (topic.error_code, len(topic.partitions)) for topic in response.topics}


def test_by_default_only_the_second_response_has_the_topic(tmp_path):
    harness = HandlerHarness(tmp_path, **{"num.partitions": "2"})
    assert [ask(harness, "a"), ask(harness, "a")] == [{"a": UNKNOWN}, {"a": CREATED}]


@pytest.mark.parametrize("version", [0, 4, 13])
def test_each_topic_of_a_request_gets_its_own_result(tmp_path, version):
    harness = HandlerHarness(tmp_path, **AT_ONCE)
    assert ask(harness, "a.b", version=version) == {"a.b": CREATED}
    assert ask(harness, "new", "not legal", "a.b", "a_b", "new", "__cluster_metadata", "other", version=version) == {
        "new": CREATED,
        "not legal": (InvalidTopicException.code, 0),
        "a.b": CREATED,
        "a_b": UNKNOWN,  # it collides with a.b
        "__cluster_metadata": UNKNOWN,
        "other": CREATED,
    }


@pytest.mark.parametrize(("enabled", "creates"), [("false", True), ("true", False)])
def test_the_broker_and_the_client_must_both_allow_the_creation(tmp_path, enabled, creates):
    harness = HandlerHarness(tmp_path, **AT_ONCE, **{"auto.create.topics.enable": enabled})
    assert ask(harness, "a", creates=creates) == {"a": UNKNOWN}
    assert harness.broker.find_topic("a") is None


def test_the_setting_overrides_the_delay(tmp_path):
    harness = HandlerHarness(tmp_path, **AT_ONCE, **{"ottla.auto.create.topics.delay.ms": "1000"})
    assert [ask(harness, "a"), ask(harness, "a")] == [{"a": CREATED}, {"a": CREATED}]


def test_only_topics_that_the_client_may_describe_and_create_are_created(tmp_path):
    harness = HandlerHarness(tmp_path, **AT_ONCE, **{"authorizer.class.name": AUTHORIZER})
    acls = [Acl("User:ANONYMOUS", Operation.DESCRIBE, Resource.TOPIC, name) for name in ("both", "describe")]
    acls += [Acl("User:ANONYMOUS", Operation.CREATE, Resource.TOPIC, name) for name in ("both", "create")]
    harness.begin(harness.broker.administration.create_acls(acls))
    denied = (TopicAuthorizationFailed.code, 0)
    assert ask(harness, "describe", "both", "create") == {"describe": denied, "both": CREATED, "create": denied}
    assert [topic.name for topic in harness.broker.image.topics()] == ["both"]
