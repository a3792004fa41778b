"""A cluster's retention and size cap delete and refuse what a plain model does, on random logs and two brokers."""

from random import Random

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.size_cap import CLUSTER_CAP
from tests.server.cluster.data.harness import completed, durable, on_loop, topic_id
from tests.server.storage.cleanup.model import Model

pytestmark = pytest.mark.usefixtures("tiny_caps")


@pytest.fixture
def store_url():
    return "database"


@pytest.mark.parametrize("seed", [*range(12), *(pytest.param(one, marks=pytest.mark.soak) for one in range(12, 100))])
@on_loop
async def test_retention_and_the_cap_agree_with_the_model(cluster, seed):
    model = Model(Random(seed), cluster.clock.wall_ms())
    nodes = [await cluster.start(*(log.partition for log in model.logs[first::2])) for first in range(2)]
    leaders = {log.partition: nodes[index % 2] for index, log in enumerate(model.logs)}
    for node in nodes:
        node.log.consult(model)
        for log in model.logs:
            node.log.create(log.partition, topic_id(log.partition), log.config)
            node.log.configure(log.partition, log.config)
    for log in model.logs:
        leader = leaders[log.partition]
        for segment in log.segments:
            await durable(leader.log.begin_append(log.partition, segment.batch, leader.epoch))
            await leader.seal(log.partition)
        await completed(leader.log.delete_records, log.partition, log.start)

    def starts():
        return {partition: leader.log.offsets(partition).log_start_offset for partition, leader in leaders.items()}

    model.apply_retention()
    for node in nodes:
        await node.jobs.apply_retention()
    assert starts() == model.starts()

    # The brokers take turns. If the first deletes a large segment, the second may no longer have to delete a small one.
    for node in nodes * 2:
        model.apply_cap_to({partition for partition, leader in leaders.items() if leader is node})
        node.log.apply_settings(BrokerConfig.from_properties(model.settings(CLUSTER_CAP)))
        await node.jobs.cap.check()
        assert starts() == model.starts()
    assert [model.refused_by(node.log.space) for node in nodes] == [model.blocked_topics()] * 2
