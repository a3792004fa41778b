"""The admin client, the command line, the console and the metrics agree on lag."""

import json
import re
import time

import pytest

from ottla.client import ProducerSettings, sync
from ottla.client.admin import total_lag
from ottla.client.network.cluster import Cluster
from tests.cli.harness import Ottla
from tests.support.polling import wait_until
from tests.support.share import SETTINGS
from tests.support.web import request, serve_with_http

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    settings = SETTINGS | {"group.initial.rebalance.delay.ms": "0", "transaction.state.log.num.partitions": "1"}
    with serve_with_http(tmp_path_factory.mktemp("lag"), settings=settings) as server:
        yield server


@pytest.fixture
def admin(server):
    with sync.Admin(server.address) as admin:
        yield admin


@pytest.fixture
def producer(server):
    with sync.Producer(server.address, settings=ProducerSettings(transactional_id="lag")) as producer:
        yield producer


@pytest.fixture
def ottla(capsys, monkeypatch):
    return Ottla(capsys, monkeypatch)


def page(server, path):
    return " ".join(re.sub("<[^>]*>", " ", request(server, path).text).split())


def metric(server, name, group):
    pattern = rf'(?m)^{name}{{consumergroup="{group}".* (\S+)$'
    return float(wait_until(lambda: re.search(pattern, request(server, "/metrics").text))[1])


def wait_for_markers(admin, topic, end):
    wait_until(lambda: admin.list_offsets({(topic, 0): -1}, "read_committed")[topic, 0].offset == end)


@pytest.mark.slow
def test_deleted_records_are_not_a_share_groups_lag(server, admin, ottla):
    with sync.Producer(server.address) as producer:
        producer.send_many("jobs", [b""] * 100)
    admin.share_groups.alter_offsets("workers", {("jobs", 0): 1})
    admin.delete_records({("jobs", 0): 90})
    assert total_lag(admin.groups.lag("workers")) == 10
    assert [(group.group_id, group.lag) for group in admin.groups.list_lags(topic="jobs")] == [("workers", 10)]
    assert "lag 10" in ottla("groups", "describe", "workers", "-b", server.address).out
    assert "share jobs 10" in page(server, "/groups")
    assert "share jobs 10" in page(server, "/topics/jobs/consumers")
    assert "Waiting jobs up to 10" in page(server, "/groups/offsets?id=workers")
    assert metric(server, "kafka_consumergroup_lag_sum", "workers") == 10


def test_time_lag_counts_open_transactions_but_not_aborted_ones(server, admin, producer):
    def write(hours, count):
        producer.begin_transaction()
        for _ in range(count):
            producer.send("aged", bytes(300), timestamp_ms=int(time.time() * 1000) - hours * HOUR_MS)

    def check(hours):
        wait_until(lambda: metric(server, "ottla_consumergroup_lag_seconds", "aged") // 3600 == hours, seconds=20)
        shown = rf" {hours}(\.0)? ?h" if hours else r" 0 ?m?s"
        wait_until(lambda: re.search(shown, page(server, "/groups/offsets?id=aged")), seconds=20)

    write(5, 20)
    admin.groups.commit("aged", {("aged", 0): 0})
    check(5)
    producer.abort_transaction()
    check(0)
    write(3, 1)
    producer.commit_transaction()
    check(3)


def test_consume_commits_past_trailing_markers_but_not_past_unprinted_records(server, admin, producer, ottla):
    with producer.transaction():
        producer.send_many("paid", ["a", "b"])
    producer.begin_transaction()
    producer.send("paid", "aborted")
    producer.abort_transaction()
    wait_for_markers(admin, "paid", 5)
    consume = "consume", "paid", "-g", "paid", "--from", "start", "-X", "isolation.level=read_committed"
    for output, lag in (("a\n", 4), ("b\n", 0)):
        assert ottla(*consume, "-n", "1", "-b", server.address).out == output
        assert total_lag(admin.groups.lag("paid")) == lag


def test_an_unavailable_partition_is_reported(ottla_broker, ottla, monkeypatch):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    with sync.Admin(ottla_broker.address) as admin:
        for topic in ("up", "down"):
            ottla_broker.produce(topic, b"")
            admin.groups.commit("g", {(topic, 0): 0})
        leader_of = Cluster.leader_of
        monkeypatch.setattr(Cluster, "leader_of", lambda it, key: None if key.topic == "down" else leader_of(it, key))
        described = ottla("groups", "describe", "g", "--json")
        assert json.loads(described.out)[0]["lag"] is admin.groups.list_lags()[0].lag is None
        assert "down-0" in described.err
        reset = ottla("groups", "reset", "g", "--to", "end")
        assert (reset.code, "down-0" in reset.err) == (1, True)
        assert [row.committed for row in admin.groups.lag("g")] == [0, 0]
        assert ottla("groups", "reset", "g", "--to", "end", "--topic", "up").code == 0
