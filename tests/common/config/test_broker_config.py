"""Which configurations start, what they mean, and which do not start and why."""

import pytest

from ottla.common.config.broker_config import BrokerConfig, ConfigError, parse_overrides
from ottla.common.config.environment import environment_properties
from ottla.common.config.listeners import Listener


def config(**settings: str) -> BrokerConfig:
    return BrokerConfig.from_properties({name.replace("_", "."): text for name, text in settings.items()})


def test_an_empty_configuration_binds_loopback_and_keeps_its_data_here() -> None:
    empty = BrokerConfig.from_properties({})
    assert empty.listeners == (Listener("PLAINTEXT", "127.0.0.1", 9092, "PLAINTEXT"),)
    assert empty.advertised_listeners == empty.listeners
    assert empty.log_dirs == ("./ottla-data",)
    assert empty.node_id == 1
    assert empty.flushes_before_ack
    assert empty.warnings == []
    assert empty.raw == {}


def test_log_dirs_wins_over_log_dir() -> None:
    assert config(log_dir="/a").log_dirs == ("/a",)
    assert config(log_dir="/a", log_dirs="/b,/c").log_dirs == ("/b", "/c")


def test_node_id_and_broker_id_are_synonyms() -> None:
    assert config(broker_id="7").node_id == 7
    assert config(node_id="7", broker_id="-1").raw == {"node.id": "7", "broker.id": "7"}
    with pytest.raises(ConfigError, match=r"node\.id: 7 differs"):
        config(node_id="7", broker_id="8")


def test_kafkas_own_kraft_file_starts_without_its_controller_listener() -> None:
    kraft = config(
        process_roles="broker,controller",
        node_id="1",
        controller_quorum_bootstrap_servers="localhost:9093",
        listeners="PLAINTEXT://:9092,CONTROLLER://:9093",
        inter_broker_listener_name="PLAINTEXT",
        advertised_listeners="PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
        controller_listener_names="CONTROLLER",
        listener_security_protocol_map="CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
        num_network_threads="3",
        log_dirs="/tmp/kraft-combined-logs",
        offsets_topic_replication_factor="1",
        log_retention_hours="168",
    )
    assert kraft.listeners == (Listener("PLAINTEXT", "", 9092, "PLAINTEXT"),)
    assert kraft.advertised_listeners == (Listener("PLAINTEXT", "localhost", 9092, "PLAINTEXT"),)
    assert kraft.warnings == ["without effect here: controller.quorum.bootstrap.servers, num.network.threads"]


def test_listeners_accept_ipv6_and_port_0() -> None:
    listeners = config(
        listeners="PLAINTEXT://[::1]:0,inside://host.example:0",
        listener_security_protocol_map="PLAINTEXT:PLAINTEXT,INSIDE:PLAINTEXT",
    ).listeners
    assert listeners == (
        Listener("PLAINTEXT", "::1", 0, "PLAINTEXT"),
        Listener("INSIDE", "host.example", 0, "PLAINTEXT"),
    )
    assert str(listeners[0]) == "PLAINTEXT://[::1]:0"


def test_a_wildcard_listener_is_advertised_with_an_empty_host() -> None:
    assert config(listeners="PLAINTEXT://0.0.0.0:9092").advertised_listeners[0].host == ""
    assert config(listeners="PLAINTEXT://:9092").advertised_listeners[0].host == ""


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"listeners": "PLAINTEXT:9092"}, "NAME://host:port"),
        ({"listeners": "PLAINTEXT://:70000"}, "port between"),
        ({"listeners": "PLAINTEXT://:9092,plaintext://:9093"}, "appears twice"),
        ({"listeners": "OTHER://:9092"}, "has no entry for OTHER"),
        ({"listeners": "CONTROLLER://:9093"}, "add a listener for clients"),
        ({"listeners": "PLAINTEXT://:9092,CONTROLLER://:9092"}, "same port"),
        ({"listeners": ""}, "must not be empty"),
        ({"security.inter.broker.protocol": "SSL"}, "no listener has the name 'SSL'; expected one of PLAINTEXT"),
        ({"security.inter.broker.protocol": "PLAINTEXT", "inter.broker.listener.name": "PLAINTEXT"}, "only one of"),
        ({"inter.broker.listener.name": "INSIDE"}, "no listener has the name 'INSIDE'; expected one of PLAINTEXT"),
        ({"inter.broker.listener.name": "CONTROLLER"}, "no listener has the name 'CONTROLLER'"),
        ({"inter.broker.listener.name": ""}, "no listener has the name ''"),
        ({"advertised.listeners": "PLAINTEXT://0.0.0.0:9092"}, "clients cannot connect"),
        ({"advertised.listeners": "SSL://a:9092"}, "no listener of that name"),
        ({"listener.security.protocol.map": "PLAINTEXT"}, "NAME:PROTOCOL"),
        ({"listener.security.protocol.map": "PLAINTEXT:TLS"}, "'TLS' is not one of"),
        ({"authorizer.class.name": "com.example.Authorizer"}, "com.example.Authorizer cannot run here"),
        ({"super.users": "admin", "authorizer.class.name": ""}, "User:NAME"),
        ({"create.topic.policy.class.name": "org.example.Policy"}, "less safe"),
        ({"process.roles": "controller"}, "controller-only"),
        ({"process.roles": "king"}, "'king' is not one of"),
        ({"node.id": "-5"}, r"node\.id: -5 is outside the range"),
        ({"num.partitions": "0"}, r"num\.partitions: 0 is outside the range \[1,\.\.\.\]"),
        ({"num.partitions": "many"}, "not an integer"),
        ({"log.retention.ms": "0"}, r"log\.retention\.ms"),
        ({"log.retention.hours": "-2"}, r"log\.retention\.hours"),
        ({"group.min.session.timeout.ms": "1800001"}, r"above group\.max\.session\.timeout\.ms"),
        ({"group.consumer.session.timeout.ms": "1"}, r"group\.consumer\.min\.session\.timeout\.ms"),
        (
            {
                "group.streams.heartbeat.interval.ms": "60000",
                "group.streams.session.timeout.ms": "60000",
                "group.streams.max.heartbeat.interval.ms": "70000",
            },
            r"group\.streams\.heartbeat\.interval\.ms: 60000 is not below group\.streams\.session",
        ),
        (
            {
                "group.consumer.heartbeat.interval.ms": "60000",
                "group.consumer.max.heartbeat.interval.ms": "70000",
            },
            r"group\.consumer\.heartbeat\.interval\.ms: 60000 is not below group\.consumer\.session",
        ),
        ({"offsets.topic.compression.codec": "5"}, "unknown codec 5"),
        ({"offsets.topic.compression.codec": "-1"}, "unknown codec -1"),
        ({"ottla.flush.policy": "never"}, r"not one of \[fsync, os\]"),
        ({"compression.type": "lzma"}, "not one of"),
        ({"log.roll.ms": "0"}, r"log\.roll\.ms: 0 is outside the range"),
        ({"max.connections.per.ip.overrides": "10.0.0.1"}, "address:number"),
    ],
)
def test_an_invalid_setting_fails_startup_with_one_line(settings: dict[str, str], message: str) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        BrokerConfig.from_properties(settings)
    assert "\n" not in str(caught.value)
    assert str(caught.value).split(":")[0] in {*settings, "listeners", "group.consumer.min.session.timeout.ms"}


def test_an_unknown_setting_is_one_warning_with_a_hint() -> None:
    warned = BrokerConfig.from_properties({"num.partition": "3", "zookeeper.connect": "localhost:2181"})
    assert warned.warnings == [
        "num.partition is not a setting and has no effect; did you mean num.partitions?",
        "zookeeper.connect is not a setting and has no effect",
    ]
    assert warned.num_partitions == 1


def test_settings_of_one_listener_are_known() -> None:
    names = (
        "listener.name.plaintext.max.connections",
        "listener.name.internal.scram-sha-256.sasl.jaas.config",
        "listener.name.plaintext.num.partitions",
        "listener.name.plaintext.no.such",
    )
    warnings = BrokerConfig.from_properties(dict.fromkeys(names, "1")).warnings
    assert warnings == [
        "listener.name.plaintext.no.such is not a setting and has no effect",
        f"without effect here: {names[1]}, {names[2]}",
    ]


def test_an_explicit_inter_broker_listener_must_name_a_client_listener() -> None:
    """One broker needs none: where nothing is set, what Kafka would take does not have to be there."""
    inside = {"listeners": "INSIDE://:9092", "listener.security.protocol.map": "INSIDE:PLAINTEXT"}
    for more in ({}, {"inter.broker.listener.name": "inside"}):
        assert BrokerConfig.from_properties({**inside, **more}).warnings == []
    with pytest.raises(ConfigError, match="no listener has the name 'PLAINTEXT'; expected one of INSIDE"):
        BrokerConfig.from_properties({**inside, "security.inter.broker.protocol": "PLAINTEXT"})


def test_every_rebalance_protocol_is_accepted() -> None:
    assert config(group_coordinator_rebalance_protocols="classic,consumer,streams,share").warnings == []


def test_values_come_typed_and_by_name() -> None:
    taken = config(num_partitions=" 3 ", auto_create_topics_enable="FALSE", broker_rack="r1")
    assert taken.get("num.partitions") == taken.num_partitions == 3
    assert taken.auto_create_topics_enable is False
    assert taken.rack == "r1"
    assert taken.explicit("log.segment.bytes") is None
    assert taken.get("log.segment.bytes") == 1_073_741_824
    with pytest.raises(KeyError):
        taken.get("no.such")
    for wrong in (taken.integer, taken.boolean, taken.items):
        with pytest.raises(TypeError):
            wrong("broker.rack")
    with pytest.raises(TypeError):
        taken.text("num.partitions")


def test_per_ip_overrides_are_parsed_as_address_and_count() -> None:
    limits = config(max_connections_per_ip_overrides="10.0.0.1:5, [::1]:7,")
    assert limits.max_connections_per_ip_overrides == {"10.0.0.1": 5, "::1": 7}


def test_flags_are_pairs_and_the_last_one_wins() -> None:
    assert parse_overrides(["a=1", "b = x=y", "a=2"]) == {"a": "2", "b": "x=y"}
    for bad in ("a", "=1", ""):
        with pytest.raises(ConfigError, match="key=value"):
            parse_overrides([bad])


def test_environment_variables_of_the_container_image_are_settings_where_they_name_one() -> None:
    environment = {"KAFKA_LOG_RETENTION_MS": "5", "KAFKA_OPTS": "-X", "HOME": "/", "KAFKA_SUPER_USERS": "User:a"}
    assert environment_properties(environment) == {"log.retention.ms": "5", "super.users": "User:a"}


def test_an_environment_variable_may_name_one_listener() -> None:
    """Underscores stand for what a variable's name cannot have, as Kafka's own image reads them."""
    environment = {
        "KAFKA_LISTENER_NAME_PLAINTEXT_MAX_CONNECTIONS": "5",
        "KAFKA_LISTENER_NAME_IN__SIDE_SCRAM___SHA___256_SASL_JAAS_CONFIG": "line",
        "KAFKA_LISTENER_NAME_PLAINTEXT_NO_SUCH": "1",
    }
    assert environment_properties(environment) == {
        "listener.name.plaintext.max.connections": "5",
        "listener.name.in_side.scram-sha-256.sasl.jaas.config": "line",
    }


@pytest.mark.parametrize("topic", ["offsets.topic", "transaction.state.log", "share.coordinator.state.topic"])
def test_a_segment_size_with_which_an_internal_topic_cannot_be_created_is_refused(topic):
    with pytest.raises(ConfigError, match=rf"{topic}\.segment\.bytes.*1048576"):
        BrokerConfig.from_properties({f"{topic}.segment.bytes": "1000000"})
