"""Direct access to a broker's groups and transactions, on its event loop."""

from contextlib import suppress
from typing import Final

from ottla.client.arguments.validation import unknown
from ottla.errors import ConcurrentTransactions, GroupIdNotFound, KafkaError, TransactionalIdNotFound, UnknownMemberId
from ottla.server.broker.broker import Broker
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.share_state import ShareKey, ShareState
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.testing.backend.topics import user_topics
lazy from ottla.server.broker.groups.classic.requests import LeavingMember
lazy from ottla.server.broker.groups.consumer.group import ConsumerGroup
lazy from ottla.server.broker.groups.consumer.topic_patterns import match_topics
lazy from ottla.server.broker.groups.group import Group, GroupType
lazy from ottla.server.broker.groups.share.group import ShareGroup

FENCE_ATTEMPTS: Final = 500
FENCE_BACKOFF_SECONDS: Final = 0.002


def get_group(broker: Broker, group_id: str) -> Group:
    """Return a group, or raise `GroupIdNotFound` with the nearest id."""
    groups = {group.group_id: group for group in broker.groups.groups()}
    if group_id not in groups:
        raise GroupIdNotFound(unknown("group", group_id, groups))
    return groups[group_id]


def find_group(broker: Broker, group_id: str) -> Group | None:
    """Return a group, or None if it is unknown or its coordinator is not loaded."""
    with suppress(KafkaError):
        return broker.groups.find(group_id)
    return None


def is_member(broker: Broker, group_id: str, member_id: str) -> bool:
    group = find_group(broker, group_id)
    return group is not None and member_id in group.members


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


def share_state(broker: Broker, group: ShareGroup, partition: Partition) -> ShareState:
    """Return a share group's stored state of a partition. Its start offset is negative until a member has fetched."""
    shards = broker.coordinators.share_state.shards
    key = ShareKey(group.group_id, partition.topic_id, partition.topic_partition.partition)
    return (shards.partition_count and shards.for_key(key.coordinator_key).find(key)) or ShareState()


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
