"""Direct access to a broker's groups and transactions, on its event loop."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from ottla.broker.broker import Broker
from ottla.broker.groups.classic.requests import LeavingMember
from ottla.broker.groups.consumer.group import ConsumerGroup
from ottla.broker.groups.consumer.topic_patterns import match_topics
from ottla.broker.groups.group import Group, GroupType
from ottla.broker.groups.share.group import ShareGroup
from ottla.broker.partition import Partition
from ottla.broker.runtime.share_state import ShareKey, ShareState
from ottla.broker.runtime.time_slices import Steps
from ottla.broker.runtime.waiting import Promise
from ottla.broker.share.window import FINISHED
from ottla.client.arguments.validation import unknown
from ottla.errors import ConcurrentTransactions, GroupIdNotFound, TransactionalIdNotFound, UnknownMemberId
from ottla.model import IsolationLevel, TopicPartition
from ottla.testing.topics import get_partitions, read_partition, user_topics

FENCE_ATTEMPTS: Final = 500
FENCE_BACKOFF_SECONDS: Final = 0.002


def get_group(broker: Broker, group_id: str) -> Group:
    """Return a group, or raise `GroupIdNotFound` with the nearest id."""
    groups = {group.group_id: group for group in broker.groups.groups()}
    if group_id not in groups:
        raise GroupIdNotFound(unknown("group", group_id, groups))
    return groups[group_id]


def members_of(group: Group) -> dict[str, str]:
    """Return the client id of each member id."""
    return {member_id: member.client_id for member_id, member in group.members.items()}


def unmatched_topics(broker: Broker, group: Group) -> set[str]:
    """Return the topics that fit a member's pattern, but that the coordinator has not matched against it yet."""
    if not isinstance(group, ConsumerGroup):
        return set()
    unmatched: set[str] = set()
    for pattern in group.subscribed_patterns():
        known = group.patterns[pattern].topics if pattern in group.patterns else ()
        unmatched |= match_topics(pattern, user_topics(broker)).difference(known)
    return unmatched


def lag(broker: Broker, group_id: str, topic: str | None = None) -> dict[TopicPartition, int]:
    """Count the records after a group's offsets. Subtracting offsets would count transaction markers as lag."""
    group = get_group(broker, group_id)
    if isinstance(group, ShareGroup):
        return _share_lag(broker, group, topic)
    committed = broker.groups.committed_offsets(group_id)
    topics = [
        name
        for name in user_topics(broker)
        if name in committed or (not group.is_empty and group.is_subscribed_to(name))
    ]
    lags = {}
    for name in topics if topic is None else [topic]:
        for number, partition in enumerate(get_partitions(broker, name)):
            position = committed.get(name, {}).get(number)
            records = read_partition(
                partition, 0 if position is None else position.offset, IsolationLevel.READ_COMMITTED
            )
            lags[partition.topic_partition] = sum(1 for _ in records)
    return lags


def _share_lag(broker: Broker, group: ShareGroup, topic: str | None) -> dict[TopicPartition, int]:
    known = {*group.subscribed_topics(), *map(broker.topic_name, group.partitions.topic_ids)}
    lags = {}
    for name in [name for name in user_topics(broker) if name in known] if topic is None else [topic]:
        for partition in get_partitions(broker, name):
            state = share_state(broker, group, partition)
            finished = [range(first, last + 1) for first, last, status, _ in state.runs if status in FINISHED]
            records = read_partition(partition, max(0, state.start_offset), IsolationLevel.READ_COMMITTED)
            lags[partition.topic_partition] = sum(all(one.offset not in run for run in finished) for one in records)
    return lags


def share_state(broker: Broker, group: ShareGroup, partition: Partition) -> ShareState:
    """Return a share group's stored state of a partition. Its start offset is negative until a member has fetched."""
    shards = broker.coordinators.share_state.shards
    key = ShareKey(group.group_id, partition.topic_id, partition.topic_partition.partition)
    return (shards.partition_count and shards.for_key(key.coordinator_key).find(key)) or ShareState()


def describe_group(broker: Broker, group: Group) -> str:
    """Return one line with a group's state, members and lag."""
    line = f"{group.group_id!r}: {group.state_name}, clients {sorted(members_of(group).values())}"
    return f"{line}, {describe_lag(lag(broker, group.group_id))}"


def describe_lag(lags: Mapping[TopicPartition, int]) -> str:
    if not lags:
        return "no subscribed topic and no committed offset"
    behind = ", ".join(f"{partition}: {count}" for partition, count in lags.items() if count)
    return f"lag {sum(lags.values())}" + (f" ({behind})" if behind else "")


def expel(broker: Broker, group_id: str, member_id: str | None, client_id: str | None) -> Steps[list[str]]:
    """Remove the matching members and return their ids."""
    group = get_group(broker, group_id)
    if group.group_type not in (GroupType.CLASSIC, GroupType.CONSUMER):
        raise ValueError(f"{group_id!r} is a {group.group_type} group; use advance() to expire its members")
    members = members_of(group)
    chosen = [
        member for member, client in members.items() if member_id in (None, member) and client_id in (None, client)
    ]
    if not chosen:
        raise UnknownMemberId(f"no member of group {group_id!r} matches; its member and client ids are {members}")
    for outcome in (yield from broker.groups.leave(group_id, [LeavingMember(member, None) for member in chosen])):
        if outcome.error is not None:
            raise outcome.error
    return chosen


def fence(broker: Broker, transactional_id: str) -> Steps[None]:
    """Take over a transactional id, as a new instance of the application would."""
    coordinator = broker.transactions
    known = yield from coordinator.select(lambda *_: True)
    if transactional_id not in known:
        raise TransactionalIdNotFound(unknown("transactional id", transactional_id, known))
    for _ in range(FENCE_ATTEMPTS):
        with suppress(ConcurrentTransactions):
            yield from coordinator.init_producer(transactional_id, known[transactional_id].timeout_ms, None)
            return
        yield from Promise[None]().wait_until(broker.timers, broker.clock.monotonic() + FENCE_BACKOFF_SECONDS, None)
    raise ConcurrentTransactions(f"the open transaction of {transactional_id!r} could not be aborted")
