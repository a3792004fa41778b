"""The `simple` assignor: each partition gets the fewest members that leave no member idle.

Topics with the same subscribers are balanced together, and members keep their partitions where the balance allows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from heapq import heapify, heappop, heappush
from typing import Final

from ottla.broker.groups.assignors import Assignment, Members, TopicIdPartition
from ottla.broker.groups.consumer.member import by_topic

NAME: Final = "simple"


def assign(members: Members, partitions: Assignment) -> dict[str, Assignment]:
    pools: defaultdict[tuple[str, ...], list[TopicIdPartition]] = defaultdict(list)
    for topic_id, numbers in by_topic(partitions).items():
        if subscribers := tuple(member_id for member_id, member in members.items() if topic_id in member.topics):
            pools[subscribers] += (TopicIdPartition(topic_id, number) for number in numbers)
    targets: dict[str, set[TopicIdPartition]] = {member_id: set() for member_id in members}
    for subscribers, pool in pools.items():
        for member_id, share in _balance({member_id: members[member_id] for member_id in subscribers}, pool).items():
            targets[member_id] |= share
    return {member_id: frozenset(target) for member_id, target in targets.items()}


def _balance(members: Members, pool: Sequence[TopicIdPartition]) -> dict[str, set[TopicIdPartition]]:
    if len(members) == 1:
        return {member_id: set(pool) for member_id in members}
    copies = -(-len(members) // len(pool))
    quota, extras = divmod(copies * len(pool), len(members))
    vacancies = dict.fromkeys(pool, copies)
    shares: dict[str, set[TopicIdPartition]] = {}
    for member_id, member in members.items():
        kept = [one for one in sorted(member.assigned) if vacancies.get(one)][: quota + (extras > 0)]
        extras -= len(kept) > quota
        shares[member_id] = set(kept)
        for partition in kept:
            vacancies[partition] -= 1
    loads = [(len(share), member_id) for member_id, share in shares.items()]
    heapify(loads)
    for partition in pool:
        visited: list[str] = []
        while vacancies[partition]:
            visited.append(heappop(loads)[1])
            vacancies[partition] -= partition not in shares[visited[-1]]
            shares[visited[-1]].add(partition)
        for member_id in visited:
            heappush(loads, (len(shares[member_id]), member_id))
    if not all(quota <= load <= quota + 1 for load, _ in loads):  # the idle members already had the vacant partitions
        return _balance({key: member._replace(assigned=frozenset()) for key, member in members.items()}, pool)
    return shares
