"""Topics that every broker of a cluster declares."""

import pytest

from ottla.client.sync import Admin, Producer
from tests.server.cluster.brokers import Cluster
from tests.support.polling import wait_until


@pytest.mark.parametrize("at_once", [True, False])
def test_the_result_does_not_depend_on_the_order_of_startup(tmp_path, database_store, cluster_settings, at_once):
    cluster = Cluster(tmp_path, cluster_settings, "ottla.topics=a:6:3,b:1:1:compact")
    if not at_once:
        for node in cluster.nodes:
            node.start()
    with cluster, Admin(cluster.addresses) as admin, Producer(cluster.addresses) as producer:

        def layout():
            topics = {topic.name: topic.partitions for topic in admin.list_topics()}
            replicas = {name: [len(one.replicas) for one in partitions] for name, partitions in topics.items()}
            return replicas, sorted(one.leader for one in topics["a"])

        wait_until(lambda: layout() == ({"a": [3] * 6, "b": [1]}, [1, 1, 2, 2, 3, 3]), layout)
        producer.send("a", b"x")
        assert cluster.printed.count("declared topic created") == 2
        assert "differs" not in cluster.printed
