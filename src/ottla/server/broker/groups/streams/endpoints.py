"""The partitions behind each member's endpoint, by which applications route interactive queries."""

from typing import NamedTuple

from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.streams.group import StreamsGroup
from ottla.server.broker.groups.streams.member import Endpoint
from ottla.server.broker.groups.streams.tasks import Role


class HostedPartitions(NamedTuple):
    """The input partitions of one member's tasks, by topic."""

    endpoint: Endpoint
    active: dict[str, list[int]]
    standby: dict[str, list[int]]


def hosted_partitions(group: StreamsGroup, topics: GroupTopics) -> list[HostedPartitions]:
    """Return an entry for each member that has an endpoint."""
    inputs = {
        key: sorted(topics.find(names), key=lambda topic: -len(topic.partitions))
        for key, names in group.topology.inputs.items()
    }
    entries = []
    for member in group.members.values():
        if member.endpoint is None:
            continue
        entry = HostedPartitions(member.endpoint, {}, {})
        for task in sorted(member.assigned):
            partitions = entry.active if task.role is Role.ACTIVE else entry.standby
            for topic in inputs.get(task.subtopology_id, ()):
                if task.partition >= len(topic.partitions):
                    break
                partitions.setdefault(topic.name, []).append(task.partition)
        entries.append(entry)
    return entries
