"""Our command line on the shared broker, whichever that is: the same responses from Ottla and from Apache Kafka.

`OTTLA_INTEROP_BROKER=kafka` makes the broker a real Kafka.
"""

import json
import os
import subprocess
from contextlib import ExitStack, closing
from typing import Any

import pytest
from confluent_kafka import Consumer

from ottla.client import ProducerSettings, TopicPartition, sync
from tests.interop.brokers import OTTLA, Broker
from tests.support.polling import wait_until

NO = 1
"""The exit code for what the broker refuses or does not have."""


def ottla(broker: Broker, *words: str, data: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        [OTTLA, *words],
        input=data,
        capture_output=True,
        check=False,
        timeout=60,
        env={**os.environ, "OTTLA_BOOTSTRAP": broker.address},
    )


def response_to(broker: Broker, *words: str, code: int = 0) -> Any:
    """Run a command with `--json` that must end with this code; returns its JSON."""
    done = ottla(broker, *words, "--json")
    assert done.returncode == code, done.stderr.decode()
    return json.loads(done.stdout)


def changed(name: str, error: str | None = None) -> list[dict[str, str | None]]:
    return [{"name": name, "error": error}]


def test_commands_behave_the_same_on_ottla_and_kafka(broker: Broker, topic: str) -> None:
    assert ottla(broker, "ready").returncode == 0
    assert ottla(broker, "topics", "create", topic, "-p", "1", "-r", "1").returncode == 0
    assert ottla(broker, "produce", topic, "--key-separator", ":", "-q", data=b"a:1\nb:2\n").returncode == 0
    consumed = ottla(broker, "consume", topic, "--until", "end", "-q", "--json")
    assert [json.loads(line)["value"] for line in consumed.stdout.splitlines()] == ["1", "2"]
    missing = ottla(broker, "topics", "describe", f"{topic}-missing")
    assert (missing.returncode, missing.stdout) == (1, b"")
    assert missing.stderr.endswith(b"[UNKNOWN_TOPIC_OR_PARTITION]\n")
    assert ottla(broker, "topics", "delete", topic).returncode == 0


def test_topics(broker: Broker, topic: str) -> None:
    words = ("topics", "create", topic, "-p", "1", "-r", "1", "-c", "retention.ms=1000000")
    (created,) = response_to(broker, *words)
    size = {"partitions": 1, "replication_factor": 1}
    assert created == {"topic": topic, "topic_id": created["topic_id"], "error": None, **size}
    listed = {"topic": topic, "topic_id": created["topic_id"], "is_internal": False, **size}
    assert listed in response_to(broker, "topics", "list")
    altered = response_to(broker, "topics", "alter", topic, "-c", "segment.bytes=2000000", "-u", "retention.ms")
    assert altered == changed(topic)
    assert response_to(broker, "topics", "grow", topic, "2") == changed(topic)
    assert response_to(broker, "topics", "grow", topic, "1", code=NO) == changed(topic, "INVALID_PARTITIONS")
    (described,) = response_to(broker, "topics", "describe", topic)
    assert described["configs"] == {"segment.bytes": "2000000"}
    assert [(row["partition"], row["leader"], row["isr"]) for row in described["partitions"]] == [
        (0, 1, [1]),
        (1, 1, [1]),
    ]
    assert response_to(broker, "topics", "delete", topic) == changed(topic)


def test_offsets_and_a_measured_load(broker: Broker, topic: str) -> None:
    response_to(broker, "topics", "create", topic, "-p", "1", "-r", "1")
    sent = response_to(broker, "perf", "produce", topic, "-n", "100", "-s", "10")
    assert (sent["records"], sent["size_bytes"]) == (100, 10)
    read = response_to(broker, "perf", "consume", topic)
    assert read["records"] == 100
    assert response_to(broker, "perf", "consume", topic, "-n", "7")["records"] == 7
    assert sent.keys() - read.keys() == {"size_bytes", "latency_ms"}
    assert 0 < sent["latency_ms"]["p50"] <= sent["latency_ms"]["p99.9"] <= sent["latency_ms"]["max"]
    row = {"topic": topic, "partition": 0, "beginning_offset": 0, "end_offset": 100}
    assert response_to(broker, "topics", "offsets", topic) == [row]
    assert response_to(broker, "topics", "offsets", topic, "--at", "-1h") == [{**row, "offset_at_time": 0}]


def test_groups(broker: Broker, topic: str) -> None:
    response_to(broker, "topics", "create", topic, "-p", "1", "-r", "1")
    assert ottla(broker, "produce", topic, "-q", data=b"1\n2\n3\n").returncode == 0
    read = ottla(broker, "consume", topic, "--group", topic, "--protocol", "consumer", "--count", "2", "-q")
    assert read.stdout == b"1\n2\n", read.stderr

    facts = {"group": topic, "type": "consumer", "protocol_type": "consumer", "state": "Empty"}
    assert facts in response_to(broker, "groups", "list", "--state", "empty", "--type", "consumer")
    (described,) = response_to(broker, "groups", "describe", topic)
    assert described.items() >= {**facts, "assignor": "uniform", "members": 0, "lag": 1}.items()
    place = {"topic": topic, "partition": 0}
    where = {"committed_offset": 2, "beginning_offset": 0, "high_watermark": 3, "lag": 1, "missed": 0}
    assert described["partitions"] == [{**place, **where, "metadata": "", "member_id": None}]
    assert response_to(broker, "groups", "members", topic)["members"] == []
    nobody = ottla(broker, "groups", "members", topic, "--remove", "nobody")
    assert (nobody.returncode, nobody.stdout) == (NO, b"")
    assert b"has no member 'nobody'" in nobody.stderr

    planned = {**place, "committed_offset": 2, "new_offset": 0, "error": None}
    assert response_to(broker, "groups", "reset", topic, "--to", "start", "--dry-run") == [planned]
    assert response_to(broker, "groups", "reset", topic, "--to", "-1") == [{**planned, "new_offset": 1}]
    assert response_to(broker, "groups", "reset", topic, "--to", "end", "-n") == [
        {**planned, "committed_offset": 1, "new_offset": 3}
    ]
    assert response_to(broker, "groups", "delete", topic) == changed(topic)
    assert response_to(broker, "groups", "delete", topic, code=NO) == changed(topic, "GROUP_ID_NOT_FOUND")
    assert response_to(broker, "groups", "describe", topic, code=NO) == []


def test_settings(broker: Broker, topic: str) -> None:
    response_to(broker, "topics", "create", topic, "-p", "1", "-r", "1", "-c", "segment.bytes=2000000")
    resource, key = ("topic", topic), "max.message.bytes"
    open_to_all = {"is_read_only": False, "is_sensitive": False}

    assert {"name": "segment.bytes", "value": "2000000", "source": "topic", **open_to_all} in response_to(
        broker, "configs", "get", *resource
    )
    assert response_to(broker, "configs", "set", *resource, f"{key}=5000") == changed(f"topic {topic}")
    entry = {"name": key, "value": "5000", "source": "topic", **open_to_all}
    assert response_to(broker, "configs", "get", *resource, key) == [entry]
    assert response_to(broker, "configs", "unset", *resource, key) == changed(f"topic {topic}")
    default = {**entry, "value": "1048588", "source": "default"}
    assert response_to(broker, "configs", "get", *resource, key, "nope", code=NO) == [default]
    refused = changed(f"topic {topic}", "INVALID_CONFIG")
    assert response_to(broker, "configs", "set", *resource, "nope=1", code=NO) == refused


def test_the_cluster_and_a_ping(broker: Broker) -> None:
    host, _, port = broker.address.rpartition(":")
    described = response_to(broker, "cluster")
    assert described["controller_id"] == 1
    assert described["brokers"] == [{"node_id": 1, "host": host, "port": int(port), "rack": None}]
    levels = {name: row["level"] for name, row in described["features"].items()}
    assert levels.items() >= {"group.version": 1, "kraft.version": 1, "metadata.version": 33}.items()
    served = {row["api"]: row["served"] for row in described["versions"] if row["known"] is not None}

    (pinged,) = response_to(broker, "ping", "--count", "2")
    assert (pinged["address"], pinged["advertised"]) == (broker.address, [broker.address])
    assert (pinged["cluster_id"], pinged["brokers"]) == (described["cluster_id"], 1)
    assert 0 < pinged["round_trip_ms"]["min"] <= pinged["round_trip_ms"]["median"] <= pinged["round_trip_ms"]["max"]
    assert pinged["versions"].items() <= served.items()
    wanted = {
        "Produce": [0, 13],
        "Fetch": [4, 18],
        "ListOffsets": [1, 11],
        "Metadata": [0, 13],
        "OffsetCommit": [2, 10],
    }
    assert pinged["versions"].items() >= wanted.items()


def causes_of(broker: Broker, group: str) -> dict[str, str]:
    (described,) = response_to(broker, "groups", "describe", group)
    return {cause["kind"]: cause["message"] for cause in described["causes"]}


@pytest.mark.soak
def test_a_backlog_with_aborted_records_and_new_partitions(broker: Broker, topic: str) -> None:
    first, queue = TopicPartition(topic, 0), f"{topic}-queue"
    with sync.Admin(broker.address) as admin:
        admin.create_topic(topic, partitions=2)
        with sync.Producer(broker.address, settings=ProducerSettings(transactional_id=topic)) as producer:
            with producer.transaction():
                producer.send(topic, b"committed", partition=0)
            producer.begin_transaction()
            for _ in range(3):
                producer.send_and_wait(topic, b"v" * 600_000, partition=0)
            producer.abort_transaction()
        admin.groups.commit(topic, {first: 1})
        wait_until(lambda: list(causes_of(broker, topic)) == ["no_records"], "the last marker is written")

        admin.share_groups.alter_offsets(queue, {first: 6})
    assert ottla(broker, "produce", topic, "-p", "1", data=b"1\n2\n").returncode == 0
    assert response_to(broker, "groups", "describe", queue)[0]["lag"] == 2
    assert [row["new_offset"] for row in response_to(broker, "groups", "reset", queue, "--to", "end")] == [6, 2]


@pytest.mark.soak
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_stuck_rebalance_names_the_member_that_it_waits_for(broker: Broker, topic: str, protocol: str) -> None:
    def join(name: str) -> Consumer:
        config = {"bootstrap.servers": broker.address, "group.id": topic, "group.protocol": protocol, "client.id": name}
        consumer = stack.enter_context(closing(Consumer(config)))
        consumer.subscribe([topic], on_revoke=lambda *_: None)  # it then gives partitions up only while it polls
        return consumer

    response_to(broker, "topics", "create", topic, "-p", "2", "-r", "1")
    with ExitStack() as stack:
        slow = join("slow")
        wait_until(lambda: slow.poll(0.1) or slow.assignment(), "the first member has its partitions")
        join("fresh")
        wait_until(lambda: "client 'slow'" in causes_of(broker, topic).get("rebalance", ""), "the rebalance is stuck")
        assert protocol == "classic" or "client 'fresh'" not in causes_of(broker, topic)["rebalance"]
        wait_until(lambda: slow.poll(0.1) or len(slow.assignment()) == 1, "the rebalance ends")
