"""Records nodes and leaders in the broker's metadata, so that its handlers describe and validate a real cluster."""

from collections.abc import Mapping, Sequence

from ottla.common.system.random_ids import random_uuid
from ottla.model import TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import PartitionImage
from ottla.server.broker.metadata.leaders import target_replicas, with_live_isr, with_target
from ottla.server.broker.metadata.local_controller import LocalController
from ottla.server.broker.metadata.partition_records import change_record
from ottla.server.broker.metadata.records import BrokerRegistrationChangeRecord, MetadataRecord
from ottla.server.broker.metadata.registration import BrokerIdentity, registration_record
from ottla.testing.backend.nodes.topology import NodeTopology


def register_nodes(broker: Broker, topology: NodeTopology) -> None:
    """Add the other nodes to a starting broker, and give back the partitions that it took over at startup."""
    controller, own = broker.metadata, broker.image.broker(broker.node_id)
    assert isinstance(controller, LocalController) and own is not None
    controller.state.is_clustered = True  # spreads new partitions, and allows reassignments
    records = []
    for node_id in topology.node_ids[1:]:
        listeners = [one._replace(port=topology.ports[node_id, one.name]) for one in own.listeners]
        identity = BrokerIdentity(broker.cluster_id, node_id, random_uuid(), random_uuid(), listeners, own.rack)
        records.append(registration_record(identity, broker_epoch=own.broker_epoch))
    controller.commit(Decision(records, None))
    leaders = {
        TopicPartition(topic.name, partition.partition): recorded.leader
        for topic in broker.image.topics()
        for partition in topic.partitions
        if (recorded := controller.state.recorded_partition(topic.topic_id, partition.partition)) is not None
    }
    elect_leaders(broker, topology.live, leaders)


def elect_leaders(broker: Broker, live: Sequence[int], wanted: Mapping[TopicPartition, int]) -> None:
    """Fence all but the `live` nodes, complete reassignments, and give every partition a live leader."""
    records: list[MetadataRecord] = [
        BrokerRegistrationChangeRecord(
            broker_id=node.node_id, broker_epoch=node.broker_epoch, fenced=-1 if node.is_fenced else 1
        )
        for node in broker.image.brokers()
        if node.is_fenced == (node.node_id in live)
    ]
    moved = []
    for topic in broker.image.topics():
        for before in topic.partitions:
            after = _elect(before, live, wanted.get(TopicPartition(topic.name, before.partition)))
            if after != before:
                records.append(change_record(topic.topic_id, before, after))
            if after.leader != before.leader:
                moved.append((broker.partition(topic.name, before.partition), after.leader_epoch))
    broker.metadata.commit(Decision(records, None))
    for partition, leader_epoch in moved:
        partition.leader_epoch = leader_epoch
        broker.on_leadership_lost(partition)
    if moved:
        broker.fetches.finish_all()


def _elect(partition: PartitionImage, live: Sequence[int], wanted: int | None) -> PartitionImage:
    """All nodes share one store, so one that is not a replica can lead too. It replaces the previous leader."""
    replicas = target_replicas(partition)
    candidates = sorted(replicas, key=lambda one: one != partition.leader)
    ranked = candidates if wanted is None else [wanted, *candidates]
    leader = next((one for one in ranked if one in live), live[partition.partition % len(live)])
    if leader not in replicas:
        replicas[replicas.index(candidates[0])] = leader
    if leader != partition.leader:
        partition = partition._replace(leader=leader, leader_epoch=partition.leader_epoch + 1)
    return with_live_isr(with_target(partition, replicas), live)


def find_partition(broker: Broker, topic: str | None, number: int | None) -> PartitionImage | None:
    image = None if topic is None else broker.image.topic(topic)
    return None if image is None or number is None else image.find_partition(number)


def is_led_elsewhere(broker: Broker, node_id: int, topic: str | None, number: int | None) -> bool:
    """False for an unknown partition, which the handler reports."""
    partition = find_partition(broker, topic, number)
    return partition is not None and partition.leader != node_id
