"""Server-side partition assignors (KIP-848), as steps without side effects.

* `uniform` balances the number of partitions per member and moves as few as possible.
* `range` gives each member the same contiguous range of every topic, so that topics can be joined.

Results equal Kafka's, except that `uniform` may break ties differently when subscriptions differ. Members and topics
are processed in the given order; Kafka uses hash order.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from heapq import heapify, heappop, heappush, heapreplace
from itertools import islice, repeat
from typing import Final, NamedTuple

from ottla.model import TopicId
from ottla.server.broker.runtime.time_slices import Steps


class TopicIdPartition(NamedTuple):
    """A partition identified by topic id, so that a recreated topic is distinct."""

    topic_id: TopicId
    partition: int


Assignment = frozenset[TopicIdPartition]
NO_PARTITIONS: Final[Assignment] = frozenset()
_NOBODY: Final = -1


def partitions_of_topic(topic_id: bytes, numbers: Iterable[int]) -> Iterator[TopicIdPartition]:
    """Return a topic's partitions with these numbers, faster than the constructor."""
    return map(tuple.__new__, repeat(TopicIdPartition), zip(repeat(topic_id), numbers))


class AssignableMember(NamedTuple):
    """An assignor's view of a member."""

    instance_id: str | None
    topics: AbstractSet[TopicId]
    """The subscribed topics that exist."""
    assigned: AbstractSet[TopicIdPartition]
    """The previous target assignment."""


type Members = Mapping[str, AssignableMember]
type PartitionCounts = Mapping[TopicId, int]
"""The partition count of each subscribed topic."""
type Assignor = Callable[[Members, PartitionCounts], Steps[dict[str, Assignment]]]


def assign_range(members: Members, topics: PartitionCounts) -> Steps[dict[str, Assignment]]:
    """Assign each member a range of every subscribed topic. Static members sort first, to keep their ranges."""
    ordered = sorted(members.items(), key=lambda item: _range_order(*item))
    assigned: dict[str, list[TopicIdPartition]] = {member_id: [] for member_id in members}
    for topic_id, count in topics.items():
        subscribers = [member_id for member_id, member in ordered if topic_id in member.topics][:count]
        partitions = partitions_of_topic(topic_id, range(count))
        for member_id, size in zip(subscribers, _even_shares(count, len(subscribers)), strict=True):
            assigned[member_id] += islice(partitions, size)
        yield
    return {member_id: frozenset(partitions) for member_id, partitions in assigned.items()}


def _range_order(member_id: str, member: AssignableMember) -> tuple[bool, str]:
    return member.instance_id is None, member_id if member.instance_id is None else member.instance_id


def _even_shares(count: int, shares: int) -> list[int]:
    """Split `count` into shares of which the first may be larger by one."""
    if not shares:
        return []
    size, larger = divmod(count, shares)
    return [size + (i < larger) for i in range(shares)]


def assign_uniform(members: Members, topics: PartitionCounts) -> Steps[dict[str, Assignment]]:
    """Balance partition counts across members with as few moves as possible."""
    subscriptions = {frozenset(member.topics) for member in members.values()}
    if len(subscriptions) <= 1:
        partitions = _all_partitions(topics, next(iter(subscriptions), frozenset()))
        return (yield from _assign_homogeneous(members, partitions))
    return (yield from _HeterogeneousAssignment(members).assign(topics))


def _all_partitions(topics: PartitionCounts, wanted: Collection[TopicId]) -> list[TopicIdPartition]:
    return [
        partition
        for topic_id, count in topics.items()
        if topic_id in wanted
        for partition in partitions_of_topic(topic_id, range(count))
    ]


def _assign_homogeneous(members: Members, partitions: Sequence[TopicIdPartition]) -> Steps[dict[str, Assignment]]:
    """Assign partitions when all members have the same subscription.

    Each member keeps partitions up to its quota. The remainder goes first to members that already hold an extra
    partition, then to the last members below their quota.
    """
    if not members:
        return {}
    share, larger_shares = divmod(len(partitions), len(members))
    existing = frozenset(partitions)
    kept: dict[str, list[TopicIdPartition]] = {}
    revoked: list[TopicIdPartition] = []
    lacking: list[str] = []
    for member_id, member in members.items():
        mine = sorted(member.assigned & existing)
        limit = share + (larger_shares > 0)
        kept[member_id], surplus = mine[:limit], mine[limit:]
        revoked += surplus
        if len(mine) > share and larger_shares:
            larger_shares -= 1
        else:
            lacking.append(member_id)
        yield
    had = {partition for member in members.values() for partition in member.assigned}
    free = iter([*(partition for partition in partitions if partition not in had), *revoked])
    for position, member_id in enumerate(lacking):
        is_larger = len(lacking) - position <= larger_shares
        need = share + is_larger - len(kept[member_id])
        kept[member_id].extend(partition for _, partition in zip(range(need), free, strict=False))
        yield
    return {member_id: frozenset(mine) for member_id, mine in kept.items()}


class _HeterogeneousAssignment:
    """Assigns partitions when subscriptions differ.

    Members keep their valid partitions. Unassigned partitions go to the least loaded subscriber, and partitions then
    move while that improves the balance. Members are identified by their position, which also breaks ties.
    """

    def __init__(self, members: Members) -> None:
        self._members = members
        self._subscribers: dict[TopicId, list[int]] = {}
        self._owners: dict[TopicId, list[int]] = {}
        """By topic and partition number."""
        self._loads = [0] * len(members)

    def assign(self, topics: PartitionCounts) -> Steps[dict[str, Assignment]]:
        for topic_id, count in topics.items():
            if subscribers := [index for index, one in enumerate(self._members.values()) if topic_id in one.topics]:
                self._subscribers[topic_id], self._owners[topic_id] = subscribers, [_NOBODY] * count
            yield
        self._keep()
        # Topics with the fewest subscribers come first.
        ordered = sorted(self._owners, key=lambda topic_id: len(self._subscribers[topic_id]))
        for topic_id in ordered:
            self._fill(topic_id)
            yield
        has_moved = True
        while has_moved:
            has_moved = False
            for topic_id in ordered:
                has_moved |= self._rebalance_topic(topic_id)
                yield
        assigned: list[list[TopicIdPartition]] = [[] for _ in self._members]
        for topic_id, owners in self._owners.items():
            for owner, partition in zip(owners, partitions_of_topic(topic_id, range(len(owners))), strict=True):
                assigned[owner].append(partition)
            yield
        return dict(zip(self._members, map(frozenset, assigned), strict=True))

    def _keep(self) -> None:
        for index, member in enumerate(self._members.values()):
            for topic_id, number in member.assigned:
                owners = self._owners.get(topic_id, [])
                if number < len(owners) and topic_id in member.topics and owners[number] == _NOBODY:
                    owners[number] = index
                    self._loads[index] += 1

    def _fill(self, topic_id: TopicId) -> None:
        owners = self._owners[topic_id]
        if _NOBODY in owners:
            idlest = self._rank(topic_id)
            for number, owner in enumerate(owners):
                if owner == _NOBODY:
                    owners[number] = self._load_idlest(idlest)

    def _rebalance_topic(self, topic_id: TopicId) -> bool:
        """Move partitions to subscribers with at least two fewer; return whether any moved."""
        owners, loads = self._owners[topic_id], self._loads
        if (
            max(map(loads.__getitem__, owners), default=0)
            <= min(map(loads.__getitem__, self._subscribers[topic_id])) + 1
        ):
            return False
        idlest = self._rank(topic_id)
        for number in reversed(range(len(owners))):
            while idlest[0][0] != loads[idlest[0][1]]:  # an entry from before its member gave up a partition
                heappop(idlest)
            owner = owners[number]
            if loads[owner] > idlest[0][0] + 1:
                owners[number] = self._load_idlest(idlest)
                loads[owner] -= 1
                heappush(idlest, (loads[owner], owner))
        return True

    def _rank(self, topic_id: TopicId) -> list[tuple[int, int]]:
        """Return a heap of the topic's subscribers, each as its load and its position."""
        subscribers = self._subscribers[topic_id]
        heap = list(zip(map(self._loads.__getitem__, subscribers), subscribers, strict=True))
        heapify(heap)
        return heap

    def _load_idlest(self, idlest: list[tuple[int, int]]) -> int:
        """Count one more partition for the first member of the heap, and return that member."""
        load, index = idlest[0]
        self._loads[index] = load + 1
        heapreplace(idlest, (load + 1, index))
        return index


ASSIGNORS: Final[Mapping[str, Assignor]] = {"uniform": assign_uniform, "range": assign_range}
"""Assignors by the name used in requests and settings."""
