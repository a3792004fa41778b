"""Sides of altering that the recorded conversations do not show."""

import pytest

from ottla.common.config.alter import (
    AlteredResource,
    ConfigChange,
    ConfigOperation,
    alter_incrementally,
    check_resource,
    check_values,
    replace_all,
)
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.resource_type import ResourceType
from ottla.errors import InvalidConfig, InvalidRequest, KafkaError

BROKER = BrokerConfig.from_properties({})
TOPIC = AlteredResource(ResourceType.TOPIC, "t")
THIS_BROKER = AlteredResource(ResourceType.BROKER, "1")
ALL_BROKERS = AlteredResource(ResourceType.BROKER, "")


def setting(
    resource: AlteredResource, name: str, value: str, current: dict[str, str] | None = None
) -> dict[str, str | None]:
    changes = alter_incrementally(resource, current or {}, [ConfigChange(name, ConfigOperation.SET, value)])
    check_values(resource, current or {}, changes, BROKER)
    return changes


def test_an_unchanged_value_is_recorded_only_for_brokers() -> None:
    assert setting(TOPIC, "retention.ms", "5", {"retention.ms": "5"}) == {}
    assert setting(THIS_BROKER, "log.retention.ms", "5", {"log.retention.ms": "5"}) == {"log.retention.ms": "5"}


def test_a_change_is_validated_together_with_the_topics_other_settings() -> None:
    with pytest.raises(InvalidConfig, match="above"):
        setting(TOPIC, "min.compaction.lag.ms", "6", {"max.compaction.lag.ms": "5"})


def test_replacing_removes_what_is_not_named() -> None:
    changes = replace_all(TOPIC, {"retention.ms": "5", "segment.ms": "6"}, [("segment.ms", "6"), ("flush.ms", "7")])
    assert changes == {"flush.ms": "7", "retention.ms": None}


def test_a_topics_format_cannot_be_changed() -> None:
    current = {"ottla.format": "jafka"}
    assert setting(TOPIC, "ottla.format", "jafka", current) == {}
    assert replace_all(TOPIC, current, []) == {}
    for change in (
        ConfigChange("ottla.format", ConfigOperation.SET, "kafka"),
        ConfigChange("ottla.format", ConfigOperation.DELETE, None),
    ):
        changes = alter_incrementally(TOPIC, current, [change])
        with pytest.raises(InvalidConfig, match="cannot be changed"):
            check_values(TOPIC, current, changes, BROKER)
    with pytest.raises(InvalidConfig, match="cannot be changed"):
        setting(TOPIC, "ottla.format", "jafka")
    with pytest.raises(InvalidConfig, match="keys"):
        setting(TOPIC, "cleanup.policy", "compact", current)


@pytest.mark.parametrize(
    ("resource", "name", "value", "error"),
    [
        (THIS_BROKER, "num.partitions", "3", InvalidRequest),
        (ALL_BROKERS, "num.partitions", "3", InvalidRequest),
        (ALL_BROKERS, "ssl.keystore.location", "/k", InvalidRequest),
        (THIS_BROKER, "log.retention.ms", "never", InvalidRequest),
        (ALL_BROKERS, "log.roll.ms", "0", InvalidRequest),
        (THIS_BROKER, "min.insync.replicas", "2", InvalidConfig),
        (THIS_BROKER, "ottla.flush.policy", "os", InvalidRequest),
        (THIS_BROKER, "ssl.keystore.location", "/k", InvalidRequest),
        (ALL_BROKERS, "listener.name.plaintext.ssl.keystore.location", "/k", InvalidRequest),
        (THIS_BROKER, "listener.name.plaintext.max.connections", "many", InvalidRequest),
        (THIS_BROKER, "listeners", "PLAINTEXT://localhost:1", InvalidRequest),
        (THIS_BROKER, "background.threads", "4", InvalidRequest),
        (THIS_BROKER, "background.threads", "21", InvalidRequest),
        (THIS_BROKER, "log.cleaner.threads", "0", InvalidRequest),
        (THIS_BROKER, "log.cleaner.dedupe.buffer.size", "1048576", InvalidRequest),
        (THIS_BROKER, "log.retention.ms", "0", InvalidRequest),
        (THIS_BROKER, "max.connections", "0", InvalidRequest),
        (THIS_BROKER, "listener.name.plaintext.max.connections", "0", InvalidRequest),
        (THIS_BROKER, "max.connection.creation.rate", "0", InvalidRequest),
        (THIS_BROKER, "max.connections.per.ip.overrides", "a b:7", InvalidRequest),
        (THIS_BROKER, "cordoned.log.dirs", "elsewhere", InvalidRequest),
        (THIS_BROKER, "principal.builder.class", "a.b.C", InvalidRequest),
        (THIS_BROKER, "metric.reporters", "a.b.C", InvalidRequest),
        (THIS_BROKER, "max.connections.per.ip", "0", InvalidRequest),
        (THIS_BROKER, "max.connections.per.ip.overrides", "somewhere", InvalidRequest),
        (AlteredResource(ResourceType.BROKER_LOGGER, "1"), "root", "DEBUG", InvalidRequest),
        (AlteredResource(ResourceType.TOPIC, ""), "retention.ms", "5", InvalidRequest),
        (AlteredResource(ResourceType.GROUP, ""), "consumer.session.timeout.ms", "45000", InvalidRequest),
        (AlteredResource(ResourceType.CLIENT_METRICS, ""), "interval.ms", "1000", InvalidRequest),
        (TOPIC, "", "5", InvalidConfig),
        (AlteredResource(ResourceType.GROUP, "g"), "consumer.heartbeat.interval.ms", "46000", InvalidConfig),
        (AlteredResource(ResourceType.GROUP, "g"), "streams.assignor.name", "mine", InvalidConfig),
        (AlteredResource(ResourceType.GROUP, "g"), "share.delivery.count.limit", "11", InvalidConfig),
        (
            AlteredResource(ResourceType.GROUP, "g"),
            "streams.rack.aware.assignment.tags",
            "zone,rack, zone",
            InvalidConfig,
        ),
        (AlteredResource(ResourceType.GROUP, "g"), "errors.deadletterqueue.topic.name", " __letters", InvalidConfig),
        (AlteredResource(ResourceType.GROUP, "g"), "share.auto.offset.reset", "by_duration:-PT1S", InvalidConfig),
        (AlteredResource(ResourceType.CLIENT_METRICS, "m"), "match", "client_id=(", InvalidConfig),
        (AlteredResource(ResourceType.CLIENT_METRICS, "m"), "interval.ms", "3600001", InvalidRequest),
        (AlteredResource(ResourceType.CLIENT_METRICS, "m"), "interval.ms", "often", InvalidConfig),
    ],
)
def test_an_invalid_change_gets_kafkas_error(
    resource: AlteredResource, name: str, value: str, error: type[KafkaError]
) -> None:
    with pytest.raises(error):
        setting(resource, name, value)


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        (
            "consumer.session.timeout.ms",
            "44999",
            "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
        ),
        (
            "consumer.session.timeout.ms",
            "60001",
            "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
        ),
        ("streams.num.standby.replicas", "3", "streams.num.standby.replicas must be less than or equal to 2"),
        (
            "streams.task.offset.interval.ms",
            "14999",
            "streams.task.offset.interval.ms must be greater than or equal to 15000",
        ),
    ],
)
def test_a_group_setting_out_of_bounds_gets_kafkas_message(name: str, value: str, words: str) -> None:
    with pytest.raises(InvalidConfig) as refusal:
        setting(AlteredResource(ResourceType.GROUP, "g"), name, value)
    assert str(refusal.value) == words


@pytest.mark.parametrize(
    ("resource", "name", "value"),
    [
        (THIS_BROKER, "listener.name.plaintext.ssl.keystore.location", "/k"),
        (ALL_BROKERS, "listener.name.plaintext.max.connections", "5"),
        (THIS_BROKER, "background.threads", "5"),
        (THIS_BROKER, "background.threads", "20"),
        (THIS_BROKER, "no.such.setting", "x"),
        (THIS_BROKER, "ssl.protocol", "TLSv1.3"),
        (THIS_BROKER, "cordoned.log.dirs", "*"),
        (THIS_BROKER, "metric.reporters", ""),
        (THIS_BROKER, "max.connections.per.ip.overrides", "::1:5,[fe80::1]:6,a.example:0"),
        (AlteredResource(ResourceType.GROUP, "g"), "streams.assignor.name", "sticky"),
        (AlteredResource(ResourceType.GROUP, "g"), "streams.rack.aware.assignment.tags", "zone,rack"),
        (AlteredResource(ResourceType.GROUP, "g"), "consumer.session.timeout.ms", "45000"),
        (AlteredResource(ResourceType.GROUP, "g"), "consumer.session.timeout.ms", "60000"),
        (THIS_BROKER, "", "x"),
        (THIS_BROKER, "log.retention.ms", "5"),
        (ALL_BROKERS, "log.retention.ms", "5"),
        (ALL_BROKERS, "leader.replication.throttled.rate", "5"),
        (AlteredResource(ResourceType.GROUP, "g"), "share.auto.offset.reset", "by_duration:PT1H30M"),
        (AlteredResource(ResourceType.CLIENT_METRICS, "m"), "match", "client_id=a.*,client_source_port=90..\\d"),
    ],
)
def test_a_valid_change_is_accepted(resource: AlteredResource, name: str, value: str) -> None:
    assert setting(resource, name, value) == {name: value}


def test_lists_grow_from_and_shrink_to_what_is_set() -> None:
    current = {"leader.replication.throttled.replicas": "0:1,1:1"}
    name = "leader.replication.throttled.replicas"
    grown = alter_incrementally(TOPIC, current, [ConfigChange(name, ConfigOperation.APPEND, "1:1, 2:1")])
    assert grown == {name: "0:1,1:1,2:1"}
    shrunk = alter_incrementally(TOPIC, current, [ConfigChange(name, ConfigOperation.SUBTRACT, "0:1,9:9")])
    assert shrunk == {name: "1:1"}


@pytest.mark.parametrize(
    ("resource", "name"),
    [
        (TOPIC, "retention.ms"),
        (TOPIC, "no.such.setting"),
        (THIS_BROKER, "num.partitions"),
        (AlteredResource(ResourceType.GROUP, "g"), "streams.rack.aware.assignment.tags"),
        (AlteredResource(ResourceType.CLIENT_METRICS, "m"), "match"),
    ],
)
@pytest.mark.parametrize("operation", [ConfigOperation.APPEND, ConfigOperation.SUBTRACT])
def test_append_and_subtract_need_a_list_setting_of_a_topic_or_broker(
    resource: AlteredResource, name: str, operation: ConfigOperation
) -> None:
    with pytest.raises(InvalidConfig):
        alter_incrementally(resource, {}, [ConfigChange(name, operation, "5")])


@pytest.mark.parametrize(("resource_type", "name"), [(77, "x"), (4, "2"), (4, "x"), (4, "1_0"), (8, ""), (8, "2")])
def test_an_invalid_resource_gets_invalid_request(resource_type: int, name: str) -> None:
    with pytest.raises(InvalidRequest):
        check_resource(resource_type, name, node_id=1)


@pytest.mark.parametrize("name", ["1", "+1", "01"])
def test_a_brokers_id_may_be_written_in_several_ways(name: str) -> None:
    assert check_resource(ResourceType.BROKER, name, node_id=1) == THIS_BROKER


def test_a_read_only_setting_is_rejected_before_a_cluster_wide_one() -> None:
    changes: dict[str, str | None] = {"min.insync.replicas": "2", "num.partitions": "3"}
    with pytest.raises(InvalidRequest):
        check_values(THIS_BROKER, {}, changes, BROKER)


def test_max_connections_per_ip_may_be_0_with_overrides() -> None:
    changes: dict[str, str | None] = {"max.connections.per.ip": "0", "max.connections.per.ip.overrides": "10.0.0.1:5"}
    check_values(THIS_BROKER, {}, changes, BROKER)
    exceptions = BROKER.with_changes({"max.connections.per.ip.overrides": "10.0.0.1:5"})
    check_values(THIS_BROKER, {}, {"max.connections.per.ip": "0"}, exceptions)
