"""What a test broker tells after a failed test, and after a failed command of `ottla run`."""

import shlex
import struct
import sys

import pytest

from ottla.cli.registry import run_command
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.testing.backend.error_log import MAX_ENTRIES
from tests.support.pages import OTTLA

pytestmark = pytest.mark.slow

SEND = """
import os, socket, sys
with socket.create_connection(tuple(os.environ["KAFKA_BOOTSTRAP_SERVERS"].split(":")), timeout=60) as connection:
    connection.sendall(bytes.fromhex(sys.argv[1]))
    connection.recv(4)
print("output")
sys.exit(int(sys.argv[2]))
"""
ORDINARY_WORK = """
import os, sys
from confluent_kafka import Consumer, Producer
config = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}
producer = Producer(config)
producer.produce("t", b"tea")
producer.flush(60)
consumer = Consumer(config | {"group.id": "g", "auto.offset.reset": "earliest"})
consumer.subscribe(["t"])
print(consumer.poll(60).value().decode())
consumer.close()
sys.exit(4)
"""


def old_request(client_id=b"old"):
    """ListOffsets version 0, which Kafka 4 has removed."""
    request = struct.pack(">hhih", 2, 0, 1, len(client_id)) + client_id + struct.pack(">ii", -1, 0)
    return len(request).to_bytes(4) + request


def send_under_run(data, *, exit_code):
    return run_command(["run", sys.executable, "-c", SEND, data.hex(), str(exit_code)])


def metadata(name):
    return MetadataRequest(topics=[MetadataRequestTopic(name=name)], allow_auto_topic_creation=False)


def test_a_failed_command_keeps_its_output_and_code_and_gets_a_report(capfd):
    assert send_under_run(old_request(), exit_code=3) == 3
    out, err = capfd.readouterr()
    assert out == "output\n"
    assert "Connections that the broker closed:\n  client 'old' sent ListOffsets version 0, which Kafka 4" in err


def test_a_successful_command_gets_no_report(capfd):
    assert send_under_run(old_request(), exit_code=0) == 0
    assert capfd.readouterr() == ("output\n", "")


def test_a_command_that_fails_after_ordinary_work_gets_only_the_state_of_its_last_consumer(capfd):
    script = f"for run in 1 2; do {shlex.join([sys.executable, '-c', ORDINARY_WORK])}; done"
    assert run_command(["run", "-t", "t", "sh", "-c", script]) == 4
    out, err = capfd.readouterr()
    assert out == "tea\ntea\n"
    _, title, consumer, partition = err.splitlines()
    assert title == "Consumers:"
    assert consumer.startswith("  client 'rdkafka' in group 'g': last request ")
    assert consumer.endswith("no longer a member, disconnected")
    assert partition == "    t-0, offsets 0..2: started at 1, fetched up to 2, last commit 2"


def test_the_report_of_a_command_shows_a_refused_login_but_no_password(capfd, tmp_path):
    wrong = tmp_path / "wrong.properties"
    spoil = f"""sed 's/password="/password="mistyped/' "$OTTLA_JAVA_CONFIG" > {wrong}"""
    script = f"{spoil}; {shlex.join(OTTLA)} topics list --config {wrong} 2>/dev/null"
    assert run_command(["run", "--secure", "sh", "-c", script]) != 0
    err = capfd.readouterr().err
    assert "Refused logins:\n  SASL authentication failed: " in err
    assert "mistyped" not in err


def test_the_report_of_a_command_names_the_topic_of_an_error(capfd):
    assert run_command(["run", "sh", "-c", f"{shlex.join(OTTLA)} topics describe absent 2>/dev/null"]) == 1
    assert "UNKNOWN_TOPIC_OR_PARTITION for 'absent'" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (old_request(), "client 'old' sent ListOffsets version 0"),
        (b"\x16\x03\x01\x02\x00", "the peer uses TLS"),
        (b"\x7f\x00\x00\x00", "invalid frame"),
    ],
    ids=["old client", "TLS", "too large"],
)
def test_the_report_of_a_test_says_why_a_connection_was_closed(ottla_broker, connect, data, reason):
    wire = connect()
    wire.socket.sendall(data)
    assert wire.receive() is None
    assert f"Connections that the broker closed:\n  {reason}" in ottla_broker.report()
    ottla_broker.reset()
    assert reason not in ottla_broker.report()


@pytest.mark.ottla({"connections.max.idle.ms": 600_000})
def test_the_report_shows_that_an_idle_connection_was_closed(ottla_broker, connect):
    wire = connect()
    wire.request(metadata("t"), 12)
    ottla_broker.advance(601)
    assert wire.receive() is None
    assert "connections.max.idle.ms" in ottla_broker.report()


@pytest.mark.ottla(kafka_version="2.1")
def test_the_report_names_a_request_that_is_too_new_for_the_imitated_kafka(ottla_broker, connect):
    assert connect().request(metadata("t"), 12) is None
    assert "client 'test' sent Metadata version 12" in ottla_broker.report()


def test_error_responses_do_not_displace_a_closed_connection(ottla_broker, connect):
    old, wire = connect(), connect()
    old.socket.sendall(old_request())
    assert old.receive() is None
    for number in range(MAX_ENTRIES + 1):
        wire.request(metadata(f"absent-{number}"), 12)
    assert "ListOffsets" in ottla_broker.report()


def test_a_clients_text_cannot_control_the_terminal_or_flood_the_report(ottla_broker, connect):
    text = "\x1b[2J\nRefused logins:\u202e" + "x" * 10_000
    old = connect()
    old.socket.sendall(old_request(text.encode()))
    assert old.receive() is None
    connect().request(metadata(text), 12, text)
    lines = ottla_broker.report().split("\n")
    assert sum("\\x1b[2J\\nRefused" in line for line in lines) == 2
    assert all(line.isprintable() and len(line) < 1000 for line in lines)
