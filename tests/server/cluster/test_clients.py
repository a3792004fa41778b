"""Third-party clients on three brokers. `make soak` also runs much of `tests/interop` on a cluster."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.interop.clients import CLIENTS
from tests.interop.rows import rows_of
from tests.interop.transactions import pipelines as exactly_once
from tests.server.cluster.brokers import Cluster

REPLICATED = (
    "default.replication.factor=3",
    "min.insync.replicas=2",
    "offsets.topic.replication.factor=3",
    "transaction.state.log.replication.factor=3",
    "transaction.state.log.min.isr=2",
)


@pytest.fixture
def cluster(tmp_path, cluster_settings):
    with Cluster(tmp_path, cluster_settings, *REPLICATED, *exactly_once.SETTINGS) as started:
        yield started


@pytest.mark.jvm
@pytest.mark.go
@pytest.mark.programs
@pytest.mark.usefixtures("kafka_python_sockets")
def test_every_client_reads_its_records_from_another_leader(cluster):
    rows, clients = rows_of(100), [kind(cluster.address) for kind in CLIENTS]

    def write(number):
        clients[number].create_topic(f"t{number}")
        clients[number].produce(f"t{number}", rows, is_idempotent=True)

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(write, range(len(clients))))
    cluster.restart()
    for number, client in enumerate(clients):
        assert client.consume(f"t{number}", len(rows)) == rows, client.name


@pytest.mark.jvm
def test_kafka_streams_is_exactly_once_through_a_failover_and_a_handover(cluster, tmp_path, monkeypatch):
    monkeypatch.setattr(exactly_once, "NAMES", ("streams",))
    monkeypatch.setattr(exactly_once, "PARTITIONS", 3)
    with ExitStack() as cleanup:
        pipelines = exactly_once.Pipelines(cluster.addresses, tmp_path, cleanup, client_settings={})
        for fault in (lambda: None, cluster.kill, cluster.nodes[0].stop):
            pipelines.feed(200)
            fault()
            pipelines.feed(200)
            pipelines.catch_up()
        streams = pipelines.applications["streams"]
        assert sorted(streams.output) == sorted(streams.input)
