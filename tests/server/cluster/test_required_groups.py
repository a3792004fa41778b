"""Required groups on three broker processes that are killed in turn. `control/` tests each role separately."""

import time

import pytest

from ottla.client import sync
from tests.server.cluster.brokers import Cluster
from tests.support.polling import wait_until

SETTINGS = (
    "log.initial.task.delay.ms=0",
    "log.retention.check.interval.ms=200",
    "offsets.topic.num.partitions=3",
    "share.coordinator.state.topic.num.partitions=3",
    "group.initial.rebalance.delay.ms=0",
)
GROUPS = {"billing": sync.Consumer, "workers": sync.ShareConsumer}


@pytest.mark.soak
def test_groups_get_every_expired_record_although_each_broker_is_killed(tmp_path, cluster_settings):
    with Cluster(tmp_path, cluster_settings, *SETTINGS) as cluster:
        with sync.Admin(cluster.addresses) as admin:
            configs = {"retention.ms": "1", "ottla.required.groups": ",".join(GROUPS)}
            admin.create_topic("jobs", partitions=3, configs=configs)
        for turn, node in enumerate(cluster.nodes):
            sent = [b"%d-%d" % (turn, number) for number in range(9)]
            with sync.Producer(cluster.addresses) as producer:
                for number, value in enumerate(sent):
                    producer.send("jobs", value, partition=number % 3, timestamp_ms=int(time.time() - 60) * 1000)
            node.kill()
            for group, kind in GROUPS.items():
                received = []
                with kind(cluster.addresses, group=group) as consumer:
                    consumer.subscribe("jobs")
                    consumer.process(received.append, until_end=True)
                assert sorted(record.value for record in received) == sent
            node.start()
        wait_until(lambda: cluster.printed.count("retention.ms; the log start offset is now 9") == 3)
        assert "has not read" not in cluster.printed
