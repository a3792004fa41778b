"""`topics list --sizes` and `groups list --lag`."""

import json

import pytest

from ottla.client import TopicPartition, sync
from tests.cli.harness import Ottla


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch):
    ottla_broker.create_topic("empty", partitions=1)
    ottla_broker.create_topic("t", partitions=3)
    for partition in (0, 0, 0, 1, 2):
        ottla_broker.produce("t", "v" * 1000, partition=partition)
    harness = Ottla(capsys, monkeypatch)
    return lambda line: harness(*line.split(), "-b", ottla_broker.address)


def test_topics_are_listed_with_their_sizes_on_request(ottla):
    empty, filled = json.loads(ottla("topics list --sizes --json").out)
    assert empty["size_bytes"] == 0
    assert 5000 < filled["size_bytes"] < 5500
    assert ottla("topics list --sizes").out.splitlines()[::2] == [
        "topic\tpartitions\treplication\tbytes",
        f"t\t3\t1\t{filled['size_bytes']}",
    ]
    assert "bytes" not in ottla("topics list").out + ottla("topics list --json").out


def test_groups_are_listed_with_their_lag_on_request(ottla_broker, ottla):
    with sync.Admin(ottla_broker.address) as admin:
        admin.groups.commit("all", {TopicPartition("t", number): 0 for number in range(3)})
        admin.groups.commit("one", {TopicPartition("t", 0): 1})
    rows = json.loads(ottla("groups list --lag --json").out)
    assert [(row["group"], row["lag"], row["partitions_without_commit"]) for row in rows] == [
        ("all", 5, 0),
        ("one", 2, 2),
    ]
    assert ottla("groups list --lag").out.splitlines()[2] == "one\tclassic\t-\tEmpty\t2\t2"
    assert json.loads(ottla("groups list --lag --state stable --json").out) == []
    assert "lag" not in ottla("groups list").out + ottla("groups list --json").out
