"""Encodes the subscriptions and assignments that the members of a classic group exchange. No I/O.

The coordinator passes these bytes between the members. Their format is Kafka's "consumer" protocol, so a group may mix
this client with others.
"""

from collections.abc import Iterable
from typing import Final

from ottla.client.group.assignors import SubscribedMember
from ottla.client.network.metadata import by_topic
from ottla.common.protocol.internal.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolAssignmentTopicPartition,
    ConsumerProtocolSubscription,
    ConsumerProtocolSubscriptionTopicPartition,
)
from ottla.common.protocol.internal.framing import decode_versioned, encode_versioned
from ottla.common.protocol.messages.describe_groups import DescribedGroupMember
from ottla.common.protocol.messages.join_group import JoinGroupResponseMember
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import InconsistentGroupProtocol
from ottla.model import TopicPartition

PROTOCOL_TYPE: Final = "consumer"
SUBSCRIPTION_VERSION: Final = 3
ASSIGNMENT_VERSION: Final = 3


def encode_subscription(topics: Iterable[str], owned: Iterable[TopicPartition], generation_id: int) -> bytes:
    """Encode the topics that a member wants, and the partitions that it has kept from the given generation."""
    subscription = ConsumerProtocolSubscription(
        topics=list(topics),
        owned_partitions=[
            ConsumerProtocolSubscriptionTopicPartition(topic=topic, partitions=numbers)
            for topic, numbers in by_topic(sorted(owned)).items()
        ],
        generation_id=generation_id,
    )
    return encode_versioned(subscription, SUBSCRIPTION_VERSION)


def decode_subscription(row: JoinGroupResponseMember | DescribedGroupMember, metadata: bytes) -> SubscribedMember:
    """Decode a member's subscription. Raises `InconsistentGroupProtocol` if it is malformed."""
    try:
        subscription = decode_versioned(ConsumerProtocolSubscription, metadata)
    except DecodeError as error:
        raise InconsistentGroupProtocol(
            f"the subscription of member {row.member_id} cannot be read: {error}"
        ) from error
    owned = [TopicPartition(one.topic, number) for one in subscription.owned_partitions for number in one.partitions]
    return SubscribedMember(subscription.topics, row.group_instance_id, owned, subscription.generation_id)


def encode_assignment(partitions: Iterable[TopicPartition]) -> bytes:
    topics = [
        ConsumerProtocolAssignmentTopicPartition(topic=topic, partitions=numbers)
        for topic, numbers in by_topic(sorted(partitions)).items()
    ]
    return encode_versioned(ConsumerProtocolAssignment(assigned_partitions=topics), ASSIGNMENT_VERSION)


def decode_assignment(data: bytes) -> list[TopicPartition]:
    """Decode a member's assignment. Raises `InconsistentGroupProtocol` if it is malformed."""
    if not data:
        return []
    try:
        assigned = decode_versioned(ConsumerProtocolAssignment, data).assigned_partitions
    except DecodeError as error:
        raise InconsistentGroupProtocol(f"the group leader's assignment cannot be read: {error}") from error
    return [TopicPartition(topic.topic, number) for topic in assigned for number in topic.partitions]
