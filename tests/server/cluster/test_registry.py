"""Each broker of a cluster serves the registry, and none of them leads it."""

import itertools

import pytest

from ottla.client.sync import Admin, Consumer
from ottla.model import TopicPartition
from tests.interop.registry.racing import Race
from tests.server.cluster.brokers import Cluster, Node
from tests.support.acls import AUTHORIZER
from tests.support.polling import wait_until
from tests.support.registry import FREE, avro, basic, wait_for_api


def serve_registries(monkeypatch, *flags):
    command = Node.command
    monkeypatch.setattr(Node, "command", lambda node: [*command(node), "--registry", FREE, *flags])


def test_racing_registries_never_share_an_id_through_a_kill_of_the_leader(tmp_path, cluster_settings, monkeypatch):
    serve_registries(monkeypatch)
    with Cluster(tmp_path, cluster_settings) as cluster:
        race = Race([wait_for_api(node.server) for node in cluster.nodes])
        race.run("a", 2)
        with Admin(cluster.addresses) as admin:
            leader = cluster.nodes[admin.describe_topic("_schemas").partitions[0].leader - 1]
        race.run("b", 6, during=leader.kill)
        leader.start()
        race.apis[cluster.nodes.index(leader)] = wait_for_api(leader.server)
        race.run("c", 1)
        for api in race.apis:
            race.check(api)


@pytest.mark.soak
def test_a_purged_id_stays_used_after_compaction_and_a_kill_of_all_brokers(tmp_path, cluster_settings, monkeypatch):
    def is_compacted():
        api.set_level("filler", next(levels))  # rolls the segment
        with Consumer(cluster.addresses) as consumer:
            consumer.assign([partition := TopicPartition("_schemas", 0)])
            consumer.seek(partition, 0)
            keys = [record.key for record in consumer.next_batch().records]
        return not any(b'"SCHEMA"' in key for key in keys)

    serve_registries(monkeypatch)
    levels = itertools.cycle(["NONE", "FULL"])
    eager = ("log.roll.ms=100", "log.cleaner.delete.retention.ms=0", "log.cleaner.min.cleanable.ratio=0")
    with Cluster(tmp_path, cluster_settings, *eager, "log.cleaner.backoff.ms=100", node_ids=(1, 2)) as cluster:
        api = wait_for_api(cluster.nodes[0].server)
        assert api.register("s", avro("Purged")) == 1
        api.purge("s")
        wait_until(is_compacted)
        cluster.destroy()
        cluster.start()
        api = wait_for_api(cluster.nodes[1].server)
        assert wait_until(lambda: api.register("s", avro("Next")), ignoring=AssertionError) == 2


@pytest.mark.soak
def test_the_registry_of_a_secured_cluster_has_credentials_of_its_own(tmp_path, cluster_settings, monkeypatch):
    config = tmp_path / "registry.properties"
    config.write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.username=root\nsasl.password=secret\n"
    )
    serve_registries(monkeypatch, "--registry-client-config", config)
    settings = {
        "listeners": f"SASL_PLAINTEXT://{FREE}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "ottla.scram.initial.users": "SCRAM-SHA-256=[name=root,password=secret]",
        "super.users": "User:root",
    }
    with Cluster(tmp_path, cluster_settings | settings | AUTHORIZER, node_ids=(1, 2)) as cluster:
        for number, node in enumerate(cluster.nodes, 1):
            api = wait_for_api(node.server)
            assert api.error("GET", "/subjects") == 40101
            assert (
                api.with_headers(Authorization=basic("root", "secret")).register(number, avro(f"R{number}")) == number
            )
