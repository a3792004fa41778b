"""AssignReplicasToDirs (KIP-858): record a moved replica's log directory, so that Kafka also finds it."""

from ottla.model import TopicPartition
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import PartitionChangeRecord


def decide_assign_directory(view: MetadataView, where: TopicPartition, directory_id: bytes) -> Decision[None]:
    """Record the directory of this broker's replica, unless it is unchanged or directories are not tracked."""
    topic = view.topic(where.topic)
    partition = None if topic is None else topic.find_partition(where.partition)
    if topic is None or partition is None or len(partition.directories) != len(partition.replicas):
        return Decision([], None)
    directories = [
        directory_id if replica == view.node_id else other
        for replica, other in zip(partition.replicas, partition.directories, strict=True)
    ]
    if tuple(directories) == partition.directories:
        return Decision([], None)
    record = PartitionChangeRecord(partition_id=partition.partition, topic_id=topic.topic_id, directories=directories)
    return Decision([record], None)
