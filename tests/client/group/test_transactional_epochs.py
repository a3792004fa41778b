"""An offset that a transaction commits gets its leader epoch, like one that the consumer commits."""

import pickle

import pytest

from ottla.client import Consumer, Producer, ProducerSettings, TopicPartition
from tests.simulation.applications.cluster import Cluster
from tests.simulation.applications.network import PLAIN_PORT
from tests.simulation.applications.scripted import staged
from tests.simulation.applications.stage import STEADY
from tests.simulation.applications.topics import Operator


@pytest.mark.parametrize(
    ("case", "leader_epoch"), [("replicas", 0), ("one replica", -1), ("other cluster", -1), ("replaced fields", -1)]
)
@staged
async def test_a_plain_offset_gets_the_epoch_of_its_record(script, case, leader_epoch):
    network, partition = script.stage.network, TopicPartition(STEADY, 0)
    network.cluster = Cluster(script.stage, []) if case != "one replica" else None
    await Operator(script.stage).add(STEADY)
    address = network.bootstrap(PLAIN_PORT)
    async with (
        Producer(address, settings=ProducerSettings(transactional_id="copier"), clock=script.loop) as producer,
        Consumer(address, group="g", enable_auto_commit=True, auto_offset_reset="earliest") as consumer,
        producer.transaction(),
    ):
        await producer.send_and_wait(STEADY, b"1", partition=0)
        await consumer.assign([partition], resume=False)
        record, group = await consumer.next_record(10_000), consumer.group_metadata()
        if case == "other cluster":
            group.cluster_id = "other"
        elif case == "replaced fields":
            group = group._replace(group_id="g")
        await producer.send_offsets_to_transaction({partition: record.offset + 1}, group)
        assert pickle.loads(pickle.dumps(group)) == group == ("g", group.member)
    async with Consumer(address, group="g", enable_auto_commit=True) as successor:
        assert (await successor.committed(partition))[partition].leader_epoch == leader_epoch
