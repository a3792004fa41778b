"""Online conversion between classic and consumer groups (KIP-848), as records that replace one with the other.

A classic group is *upgraded* when a member joins with the consumer protocol; its members keep their partitions. A
consumer group is *downgraded* when only classic members remain; its epoch becomes the generation. Either way the group
then rebalances, unless a static member has only changed its protocol and the assignment is complete.
"""

from typing import Final

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import GroupIdNotFound
from ottla.server.broker.groups.classic.group import ClassicGroup, ClassicMember, ClassicState
from ottla.server.broker.groups.consumer.classic_codec import (
    decode_assignment,
    decode_subscription,
    encode_assignment,
    has_user_data,
)
from ottla.server.broker.groups.consumer.group import PROTOCOL_TYPE, ConsumerGroup
from ottla.server.broker.groups.consumer.member import ClassicMetadata, ConsumerMember, of_topics
from ottla.server.broker.groups.group_topics import GroupTopics

UPGRADING: Final = frozenset({"upgrade", "bidirectional"})
DOWNGRADING: Final = frozenset({"downgrade", "bidirectional"})


def check_upgrade(group: ClassicGroup, policy: str, max_size: int) -> None:
    """Raise `GroupIdNotFound`, as Kafka does, if a classic group cannot be upgraded."""
    if policy not in UPGRADING:
        raise GroupIdNotFound(
            f"group {group.group_id} is a classic group, and group.consumer.migration.policy forbids upgrading it"
        )
    if not group.uses_consumer_protocol:
        raise GroupIdNotFound(f"group {group.group_id} is a classic group of type {group.protocol_type!r}")
    if len(group.members) > max_size:
        raise GroupIdNotFound(f"group {group.group_id} has more members than group.consumer.max.size allows")


def upgrade_records(group: ClassicGroup, topics: GroupTopics) -> list[CoordinatorRecord]:
    """Return the records that upgrade a classic group; its generation becomes the epoch.

    Raises `GroupIdNotFound` if a subscription or assignment is unreadable, or if the upgrade would lose
    the data of a custom assignor, such as that of Kafka Streams.
    """
    upgraded = ConsumerGroup(group.group_id, group_epoch=group.generation_id, assignment_epoch=group.generation_id)
    for member in group.members.values():
        try:
            upgraded.members[member.member_id] = moved = _upgrade_member(group, member, topics)
        except DecodeError as error:
            raise GroupIdNotFound(f"group {group.group_id} cannot become a consumer group: {error}") from None
        if has_user_data(member.assignment):
            raise GroupIdNotFound(
                f"group {group.group_id} cannot become a consumer group, because its assignor {group.protocol_name!r} "
                "keeps data of its own; join with group.protocol=classic, or use another group"
            )
        upgraded.targets[member.member_id] = frozenset(moved.assigned)
    names = {name for member in upgraded.members.values() for name in member.subscribed_topics}
    subscribed = of_topics((topic.topic_id, range(len(topic.partitions))) for topic in topics.find(names))
    if group.state is ClassicState.STABLE and subscribed == frozenset().union(*upgraded.targets.values()):
        upgraded.metadata_hash = topics.hash(names)  # without the hash, the joining member causes a new assignment
    return [*group.tombstones(), *upgraded.records()]


def _upgrade_member(group: ClassicGroup, member: ClassicMember, topics: GroupTopics) -> ConsumerMember:
    subscription = decode_subscription(member.metadata(group.protocol_name) or member.protocols[0].metadata)
    assigned = decode_assignment(member.assignment, topics) if member.assignment else frozenset()
    return ConsumerMember(
        member_id=member.member_id,
        instance_id=member.group_instance_id,
        rack_id=subscription.rack_id,
        client_id=member.client_id,
        client_host=member.client_host,
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        subscribed_topics=frozenset(subscription.topics),
        classic=ClassicMetadata(member.session_timeout_ms, tuple(member.protocols)),
        member_epoch=group.generation_id,
        previous_member_epoch=group.generation_id,
        assigned=dict.fromkeys(assigned, group.generation_id),
    )


def downgrade_records(
    group: ConsumerGroup, generation_id: int, topics: GroupTopics, now_ms: int
) -> list[CoordinatorRecord]:
    """Return the records that downgrade a consumer group."""
    downgraded = ClassicGroup(
        group.group_id,
        state=ClassicState.STABLE,
        state_timestamp_ms=now_ms,
        protocol_type=PROTOCOL_TYPE,
        generation_id=generation_id,
    )
    assignments: dict[str, bytes] = {}
    for member in group.members.values():
        assert member.classic is not None, "only groups of classic members are downgraded"
        protocols = member.classic.protocols
        assignments[member.member_id] = encode_assignment(
            group.target_of(member.member_id), protocols[0].metadata, topics
        )
        downgraded.add(
            ClassicMember(
                member.member_id,
                member.instance_id,
                member.client_id,
                member.client_host,
                member.rebalance_timeout_ms,
                member.classic.session_timeout_ms,
                protocols,
            ),
            PROTOCOL_TYPE,
        )
    downgraded.protocol_name = downgraded.choose_protocol()
    return [*group.tombstones(), downgraded.record(assignments)]
