"""Topics that a single broker creates at startup."""

import logging
import os

import pytest

from ottla.client.admin.configs import ConfigResource
from ottla.client.sync import Admin
from ottla.testing import broker_in_thread
from tests.support.process import command, serving

LOGGER = "ottla.server.broker.metadata.declared_topics"


def partition_counts(address):
    with Admin(address) as admin:
        return {topic.name: len(topic.partitions) for topic in admin.list_topics()}


def warnings(caplog):
    return [text for name, level, text in caplog.record_tuples if (name, level) == (LOGGER, logging.WARNING)]


@pytest.mark.slow
def test_the_variable_the_setting_and_the_flags_add_up_and_are_durable_when_ready(tmp_path):
    words = [*command(tmp_path, "num.partitions=2", "ottla.topics=b:5,c:6"), "--topic", "c:4", "-t", "d"]
    with serving(words, env=os.environ | {"KAFKA_CREATE_TOPICS": "a:3:1,b:1:1"}) as broker:
        broker.kill()
    with serving([*command(tmp_path), "--read-only", tmp_path, "-t", "e"]) as broker:
        assert partition_counts(broker.address) == {"a": 3, "b": 5, "c": 4, "d": 2}
        assert "the declared topic e is not created" in broker.printed


def test_existing_topics_are_left_alone_and_differences_are_reported(tmp_path, caplog):
    def start(topics):
        return broker_in_thread({"log.dirs": str(tmp_path), "ottla.topics": topics})

    with start("a:3,b:1:1:compact,same:2:1:compact,delete,gone"):
        assert warnings(caplog) == []
    with start(
        "a:2:3,b:2:1:delete,compact:retention.ms=5,same:2:1:delete,compact:retention.ms=+604800000,new"
    ) as broker:
        assert partition_counts(broker.address) == {"a": 3, "b": 1, "same": 2, "gone": 1, "new": 1}
    assert [text.replace(" differs from its declaration and is left as it is", "") for text in warnings(caplog)] == [
        "topic a: it has 3 partition(s), not 2; it has 1 replica, not 3, because there is one broker",
        "topic b: it has 1 partition(s), not 2; cleanup.policy is compact, not delete,compact; "
        "retention.ms is 604800000, not 5",
    ]


@pytest.mark.parametrize(
    "setting", ["retention.ms=-1", "retention.bytes=2000001", "cleanup.policy=compact", "ottla.required.groups=billing"]
)
def test_startup_fails_if_a_topic_would_lose_records_that_its_declaration_keeps(tmp_path, setting):
    with broker_in_thread({"log.dirs": str(tmp_path), "ottla.topics": "a:retention.bytes=2000000"}):
        pass
    settings = {"log.dirs": str(tmp_path), "ottla.topics": f"a:{setting}"}
    with pytest.raises(RuntimeError, match=f"topic a exists without {setting}"), broker_in_thread(settings):
        pass


@pytest.mark.parametrize("change", [{"retention.ms": "1000"}, {"ottla.required.groups": None}])
def test_a_declared_setting_that_an_operator_has_changed_does_not_prevent_the_next_start(tmp_path, caplog, change):
    settings = {"log.dirs": str(tmp_path), "ottla.topics": "a:retention.ms=-1:ottla.required.groups=billing"}
    with broker_in_thread(settings) as broker, Admin(broker.address) as admin:
        admin.alter_configs({ConfigResource.topic("a"): change})
    with broker_in_thread(settings):
        assert "topic a differs from its declaration" in warnings(caplog)[0]


def test_a_setting_that_returns_to_a_declaration_counts_as_new(tmp_path):
    def start(topics):
        return broker_in_thread({"log.dirs": str(tmp_path), "ottla.topics": topics})

    with start("a:retention.ms=-1") as broker, Admin(broker.address) as admin:
        admin.alter_configs({ConfigResource.topic("a"): {"retention.ms": "1000"}})
    with start("a"):
        pass
    for _ in range(2):  # a refused start stores nothing
        with pytest.raises(RuntimeError, match="topic a exists without"), start("a:retention.ms=-1"):
            pass


def test_more_replicas_than_brokers_are_reported_but_do_not_prevent_the_topic(caplog):
    with broker_in_thread({"ottla.topics": "a:2:3"}) as broker:
        assert partition_counts(broker.address) == {"a": 2}
    assert "1 replica, not 3" in warnings(caplog)[0]


def test_an_internal_topic_keeps_its_settings():
    with broker_in_thread({"ottla.topics": "__consumer_offsets:2:1"}) as running:
        assert running.server.broker.image.topic("__consumer_offsets").configs["cleanup.policy"] == "compact"


@pytest.mark.parametrize(("topics", "reason"), [("a_b", "a_b: .* collides"), ("c:10001", "number of partitions")])
def test_startup_fails_if_a_topic_cannot_be_created(tmp_path, topics, reason):
    with broker_in_thread({"log.dirs": str(tmp_path), "ottla.topics": "a.b"}):
        pass
    settings = {"log.dirs": str(tmp_path), "ottla.topics": topics}
    with pytest.raises(RuntimeError, match=reason), broker_in_thread(settings):
        pass
