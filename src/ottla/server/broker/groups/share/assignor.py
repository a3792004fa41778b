"""The `simple` assignor: each partition gets the fewest members that leave no member idle.

Topics with the same subscribers are balanced together, and members keep their partitions where the balance allows.
"""

from collections import defaultdict
from collections.abc import Sequence
from heapq import heapify, heappop, heappush
from typing import Final

from ottla.model import TopicId
from ottla.server.broker.groups.assignors import Assignment, Members, TopicIdPartition, partitions_of_topic
from ottla.server.broker.groups.consumer.member import by_topic
from ottla.server.broker.runtime.time_slices import Steps

NAME: Final = "simple"

type _Shares = dict[str, list[TopicIdPartition]]
"""Partitions by member id."""


def assign(members: Members, partitions: Assignment) -> Steps[dict[str, Assignment]]:
    pools: defaultdict[tuple[str, ...], list[TopicIdPartition]] = defaultdict(list)
    held_by_pool: dict[tuple[str, ...], _Shares] = {}
    held_by_topic: dict[TopicId, _Shares] = {}
    for topic_id, numbers in by_topic(partitions).items():
        if subscribers := tuple([member_id for member_id, member in members.items() if topic_id in member.topics]):
            pools[subscribers] += partitions_of_topic(topic_id, numbers)
            held_by_topic[topic_id] = held_by_pool.setdefault(subscribers, defaultdict(list))
        yield
    for member_id, member in members.items():
        for partition in sorted(partitions.intersection(member.assigned)):
            if partition.topic_id in member.topics:
                held_by_topic[partition.topic_id][member_id].append(partition)
        yield
    targets: _Shares = {member_id: [] for member_id in members}
    for subscribers, pool in pools.items():
        for member_id, share in (yield from _balance(subscribers, pool, held_by_pool[subscribers])).items():
            targets[member_id] += share
    assignments = {}
    for member_id, target in targets.items():
        assignments[member_id] = frozenset(target)
        yield
    return assignments


def _balance(subscribers: Sequence[str], pool: Sequence[TopicIdPartition], held: _Shares) -> Steps[_Shares]:
    """Share the pool evenly. `held` has the partitions of it that each subscriber had before."""
    copies = -(-len(subscribers) // len(pool))
    quota, extras = divmod(copies * len(pool), len(subscribers))
    vacancies = dict.fromkeys(pool, copies)
    keepers: defaultdict[TopicIdPartition, set[str]] = defaultdict(set)
    shares: _Shares = {member_id: [] for member_id in subscribers}
    for member_id, before in held.items():
        kept = shares[member_id] = [one for one in before if vacancies[one]][: quota + (extras > 0)]
        extras -= len(kept) > quota
        for partition in kept:
            vacancies[partition] -= 1
            if vacancies[partition]:
                keepers[partition].add(member_id)
    loads = [(len(share), member_id) for member_id, share in shares.items()]
    heapify(loads)
    for partition in pool:
        visited: list[str] = []
        while vacancies[partition]:
            visited.append(member_id := heappop(loads)[1])
            if member_id not in keepers.get(partition, ()):
                shares[member_id].append(partition)
                vacancies[partition] -= 1
        for member_id in visited:
            heappush(loads, (len(shares[member_id]), member_id))
        yield
    if not all(quota <= load <= quota + 1 for load, _ in loads):  # the idle members already had the vacant partitions
        return (yield from _balance(subscribers, pool, {}))
    return shares
