"""`ottla.auto.create.topics.at.once` in a cluster."""

import asyncio

from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.server.cluster.brokers import Cluster
from tests.support.wire import Peer


async def first_response(address, name):
    peer = await Peer.connect(address)
    try:
        return await peer.request(MetadataRequest(topics=[MetadataRequestTopic(name=name)]), 12)
    finally:
        await peer.close()


def test_every_broker_describes_a_topic_that_all_create_at_the_same_time(tmp_path, database_store, cluster_settings):
    async def ask_all(addresses):
        return await asyncio.gather(*(first_response(address, "new") for address in addresses))

    with Cluster(tmp_path, cluster_settings, "ottla.auto.create.topics.at.once=true", "num.partitions=3") as cluster:
        responses = asyncio.run(ask_all([node.address for node in cluster.nodes]))
    for response in responses:
        (topic,) = response.topics
        assert (topic.error_code, len(topic.partitions)) == (0, 3)
        assert {one.leader_id for one in topic.partitions} <= {one.node_id for one in response.brokers}
