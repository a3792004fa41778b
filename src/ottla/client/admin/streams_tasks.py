"""The tasks of a streams group, as task ids and as the partitions that they read."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from ottla.client.network.cluster import Cluster
from ottla.common.protocol.messages.streams_group_describe import TaskIds, Topology
from ottla.model import TopicPartition


@dataclass(frozen=True, slots=True)
class TaskInputs:
    """Each subtopology's input topics, and their partition counts, which may be lower than its task count."""

    topics: Mapping[str, list[str]]
    counts: Mapping[str | None, int]

    @classmethod
    async def fetch(cls, cluster: Cluster, topology: Topology | None) -> TaskInputs:
        topics = {
            one.subtopology_id: [*one.source_topics, *(topic.name for topic in one.repartition_source_topics)]
            for one in (topology.subtopologies if topology else None) or ()
        }
        response = await cluster.ask_metadata([name for names in topics.values() for name in names])
        return cls(topics, {topic.name: len(topic.partitions) for topic in response.topics})

    def partitions(self, tasks: Iterable[TaskIds]) -> list[TopicPartition]:
        return [
            TopicPartition(topic, number)
            for row in tasks
            for topic in self.topics.get(row.subtopology_id, ())
            for number in row.partitions
            if number < self.counts.get(topic, 0)
        ]


def task_ids(tasks: Iterable[TaskIds]) -> list[str]:
    """Return the ids that Kafka Streams uses in its logs and state directories."""
    return [f"{row.subtopology_id}_{number}" for row in tasks for number in sorted(row.partitions)]
