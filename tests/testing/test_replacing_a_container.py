"""What a suite expects of a test broker if it was written for a Kafka container or a hosted Kafka."""

import socket
import sys
from contextlib import suppress

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

from ottla.cli.registry import run_command
from ottla.client.sync import Admin
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.testing import EmbeddedBroker, broker_in_thread
from ottla.testing.fixed_port import FixedPortBroker
from tests.support.pages import OTTLA
from tests.support.polling import wait_until
from tests.support.ports import find_free_port

pytestmark = pytest.mark.slow

AT_ONCE = "ottla.auto.create.topics.at.once"
PLAIN_USERS = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="secret";'


def metadata(name, *, creates=True):
    return MetadataRequest(topics=[MetadataRequestTopic(name=name)], allow_auto_topic_creation=creates)


def new_admin(broker, changes):
    return AdminClient(broker.client_config() | {"log_level": 0} | changes)


@pytest.mark.ottla({AT_ONCE: True, "num.partitions": 4}, brokers=3)
def test_a_topic_that_is_created_at_once_is_led_by_running_nodes(ottla_broker, connect):
    ottla_broker.stop_node(1)
    (topic,) = connect(2).request(metadata("new"), 12).topics
    assert (topic.error_code, sorted(one.leader_id for one in topic.partitions)) == (0, [2, 2, 3, 3])
    assert AT_ONCE not in ottla_broker.report()


def test_the_report_mentions_the_setting_once_a_new_topic_was_reported_as_unknown(ottla_broker, connect):
    wire = connect()
    wire.request(metadata("never", creates=False), 12)
    ottla_broker.create_topic("old")
    with ottla_broker.faults.error("Metadata", "UNKNOWN_TOPIC_OR_PARTITION"):
        wire.request(metadata("old"), 12)
    assert AT_ONCE not in ottla_broker.report()
    wire.request(metadata("new"), 12)
    assert AT_ONCE in ottla_broker.report()
    ottla_broker.reset()
    assert AT_ONCE not in ottla_broker.report()


@pytest.mark.parametrize("settings", [{"auto.create.topics.enable": False}, {"default.replication.factor": 2}])
def test_the_report_does_not_mention_the_setting_if_it_would_not_help(settings):
    with EmbeddedBroker(settings) as broker:
        assert new_admin(broker, {}).list_topics("new", timeout=60).topics["new"].error
        assert AT_ONCE not in broker.report()


@pytest.mark.parametrize(
    ("settings", "login"),
    [
        ({}, {}),
        ({"sasl.enabled.mechanisms": "PLAIN"}, {}),
        ({"listeners": "CLIENT://127.0.0.1:0", "listener.security.protocol.map": "CLIENT:SASL_SSL"}, {}),
        (
            {"sasl.enabled.mechanisms": "PLAIN", "sasl.jaas.config": PLAIN_USERS},
            {"sasl.username": "ann", "sasl.password": "secret"},
        ),
    ],
    ids=["default", "only PLAIN", "named listener", "users of its own"],
)
def test_a_secure_broker_accepts_plain(settings, login):
    with EmbeddedBroker(settings, secure=True) as broker:
        assert new_admin(broker, {"sasl.mechanism": "PLAIN", **login}).list_topics(timeout=60).brokers
        assert "warnings" not in broker.report()


@pytest.mark.ottla(secure=True)
@pytest.mark.parametrize(
    ("mistake", "line"),
    [
        ({"sasl.password": "mistyped"}, "SASL authentication failed: "),
        ({"sasl.password": "mistyped", "sasl.mechanism": "PLAIN"}, "failed: Invalid username or password"),
        ({"security.protocol": "SSL"}, "is the client using SASL?"),
        ({"security.protocol": "PLAINTEXT"}, "TLS handshake failed: "),
    ],
)
def test_the_report_shows_a_refused_login(ottla_broker, mistake, line):
    admin = new_admin(ottla_broker, mistake)

    def is_reported():
        with suppress(KafkaException):
            admin.list_topics(timeout=0.1)
        return line in ottla_broker.report()

    wait_until(is_reported, ottla_broker.report)
    assert "mistyped" not in ottla_broker.report()


@pytest.mark.parametrize("start", [EmbeddedBroker, broker_in_thread])
@pytest.mark.parametrize("host", ["", "0.0.0.0"])
def test_a_listener_on_all_addresses_gives_clients_the_loopback_address(start, host):
    settings = {"listeners": f"PLAINTEXT://{host}:0", "advertised.listeners": "PLAINTEXT://127.0.0.1:0"}
    with start(settings) as broker, Admin(broker.address) as admin:
        assert broker.address.startswith("127.0.0.1:")
        admin.create_topic("t")


@pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")
def test_clients_trust_a_secure_listener_without_a_host(monkeypatch):
    """Such a listener advertises the machine's name, so the certificate must have that name."""
    monkeypatch.setattr(socket, "gethostname", lambda: "127.0.0.2")  # one that stays on this machine
    assert run_command(["run", "--secure", "-o", "listeners=SASL_SSL://:0", *OTTLA, "topics", "create", "t"]) == 0


def two_listeners(first_host, second_port):
    """The first listener is for containers, and the second for this machine."""
    return {
        "listeners": f"DOCKER://{first_host}:0,HOST://:{second_port}",
        "advertised.listeners": f"DOCKER://kafka.invalid:0,HOST://localhost:{second_port}",
        "listener.security.protocol.map": "DOCKER:PLAINTEXT,HOST:PLAINTEXT",
    }


@pytest.mark.parametrize("start", [EmbeddedBroker, broker_in_thread])
def test_clients_do_not_get_the_listener_that_is_meant_for_other_containers(start):
    port = find_free_port()
    with start(two_listeners("", port)) as broker:
        assert broker.address == f"127.0.0.1:{port}"


@pytest.mark.parametrize("start", [EmbeddedBroker, broker_in_thread])
def test_a_suite_gets_the_port_for_its_containers_if_the_first_listener_has_a_host(start):
    port = find_free_port()
    with start(two_listeners("0.0.0.0", port)) as broker:
        assert broker.address != f"127.0.0.1:{port}"


def test_a_fixed_port_selects_the_listener_for_this_machine():
    port = find_free_port()
    with FixedPortBroker(port, two_listeners("0.0.0.0", port)) as broker:
        broker.restart()
        assert broker.address == f"127.0.0.1:{port}"
