"""Partition assignors for classic groups, run by the group leader.

* `range`: contiguous ranges per topic, so that co-partitioned topics can be joined.
* `roundrobin`: all partitions in turn.
* `cooperative-sticky`: balanced with minimal movement. A moving partition stays unassigned until its owner has revoked
  it (KIP-429).

Names and wire formats match Kafka's clients, as do the results of the first two.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from ottla.model import TopicPartition


@dataclass(frozen=True, slots=True)
class SubscribedMember:
    """A member's subscription, with the partitions that it owned in `generation_id`."""

    topics: Sequence[str]
    instance_id: str | None = None
    owned: Sequence[TopicPartition] = ()
    generation_id: int = -1


type Members = Mapping[str, SubscribedMember]
type PartitionCounts = Mapping[str, int]
"""The partition count of each existing topic."""
type Assignment = dict[str, list[TopicPartition]]


def assign_range(members: Members, topics: PartitionCounts) -> Assignment:
    """Give each subscriber a contiguous range of each topic. The first subscribers share the remainder."""
    assigned: Assignment = {member_id: [] for member_id in members}
    for topic in sorted(topics):
        subscribers = _subscribers(members, topic)
        if not subscribers:
            continue
        size, larger = divmod(topics[topic], len(subscribers))
        first = 0
        for position, member_id in enumerate(subscribers):
            count = size + (position < larger)
            assigned[member_id].extend(TopicPartition(topic, first + i) for i in range(count))
            first += count
    return assigned


def assign_round_robin(members: Members, topics: PartitionCounts) -> Assignment:
    """Assign the sorted partitions in turn, skipping members that do not subscribe to the topic."""
    assigned: Assignment = {member_id: [] for member_id in members}
    ordered = sorted(members, key=lambda member_id: _order(member_id, members[member_id]))
    cursor = 0
    for topic in sorted(topics):
        if not _subscribers(members, topic):
            continue
        for partition in range(topics[topic]):
            while topic not in members[ordered[cursor % len(ordered)]].topics:
                cursor += 1
            assigned[ordered[cursor % len(ordered)]].append(TopicPartition(topic, partition))
            cursor += 1
    return assigned


def _subscribers(members: Members, topic: str) -> list[str]:
    wanting = [member_id for member_id, member in members.items() if topic in member.topics]
    return sorted(wanting, key=lambda member_id: _order(member_id, members[member_id]))


def _order(member_id: str, member: SubscribedMember) -> tuple[bool, str]:
    """Sort static members first, by instance id, so that their order survives restarts."""
    return member.instance_id is None, member_id if member.instance_id is None else member.instance_id


def assign_cooperative_sticky(members: Members, topics: PartitionCounts) -> Assignment:
    """Balance the assignment, omitting partitions that another member must revoke first."""
    owners = _valid_owners(members, topics)
    assigned = _assign_sticky(members, topics, owners)
    return {
        member_id: [partition for partition in mine if owners.get(partition, member_id) == member_id]
        for member_id, mine in assigned.items()
    }


def _valid_owners(members: Members, topics: PartitionCounts) -> dict[TopicPartition, str]:
    """Return the owners claimed in the latest generation, ignoring conflicting claims."""
    latest = max((member.generation_id for member in members.values() if member.owned), default=-1)
    owners: dict[TopicPartition, str] = {}
    disputed: set[TopicPartition] = set()
    for member_id in sorted(members):
        member = members[member_id]
        for partition in member.owned if member.generation_id == latest else ():
            if partition.partition >= topics.get(partition.topic, 0) or partition.topic not in member.topics:
                continue
            if partition in owners:
                disputed.add(partition)
            owners[partition] = member_id
    return {partition: owner for partition, owner in owners.items() if partition not in disputed}


def _assign_sticky(members: Members, topics: PartitionCounts, owners: Mapping[TopicPartition, str]) -> Assignment:
    placed = dict(owners)
    load = dict.fromkeys(sorted(members), 0)
    for owner in placed.values():
        load[owner] += 1
    subscribers = {topic: _subscribers(members, topic) for topic in topics}
    everything = [
        TopicPartition(topic, partition)
        for topic in sorted(topics, key=lambda topic: (len(subscribers[topic]), topic))
        if subscribers[topic]
        for partition in range(topics[topic])
    ]
    for partition in everything:
        if partition not in placed:
            _place(partition, subscribers, placed, load)
    while any([_improve(partition, subscribers, placed, load) for partition in reversed(everything)]):
        pass
    assigned: Assignment = {member_id: [] for member_id in members}
    for partition in sorted(placed):
        assigned[placed[partition]].append(partition)
    return assigned


def _place(
    partition: TopicPartition,
    subscribers: Mapping[str, Sequence[str]],
    placed: dict[TopicPartition, str],
    load: dict[str, int],
) -> None:
    taker = min(subscribers[partition.topic], key=load.__getitem__)
    placed[partition] = taker
    load[taker] += 1


def _improve(
    partition: TopicPartition,
    subscribers: Mapping[str, Sequence[str]],
    placed: dict[TopicPartition, str],
    load: dict[str, int],
) -> bool:
    """Move a partition to a member with at least two fewer. Return whether it moved."""
    owner = placed[partition]
    if load[owner] <= min(load[one] for one in subscribers[partition.topic]) + 1:
        return False
    load[owner] -= 1
    _place(partition, subscribers, placed, load)
    return True


type Assignor = Callable[[Members, PartitionCounts], Assignment]

ASSIGNORS: Final[Mapping[str, Assignor]] = {
    "range": assign_range,
    "roundrobin": assign_round_robin,
    "cooperative-sticky": assign_cooperative_sticky,
}
COOPERATIVE: Final = frozenset({"cooperative-sticky"})
"""Assignors that let members keep their partitions while rejoining."""


def is_cooperative(assignors: Iterable[str]) -> bool:
    """Return whether all these assignors support cooperative rebalancing."""
    return set(assignors) <= COOPERATIVE
