"""Codecs for classic subscriptions and assignments, needed only in groups that mix both protocols."""

from ottla.common.protocol.internal.consumer_protocol import (
    ConsumerProtocolAssignment,
    ConsumerProtocolAssignmentTopicPartition,
    ConsumerProtocolSubscription,
)
from ottla.common.protocol.internal.framing import INT16_BYTES, decode_versioned, encode_versioned
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import UnsupportedVersion
from ottla.server.broker.groups.assignors import Assignment
from ottla.server.broker.groups.consumer.member import by_topic, of_topics
from ottla.server.broker.groups.group_topics import GroupTopics


def decode_subscription(data: bytes) -> ConsumerProtocolSubscription:
    """Decode a consumer subscription. Raises `DecodeError`."""
    try:
        return decode_versioned(ConsumerProtocolSubscription, data)
    except UnsupportedVersion as error:
        raise DecodeError(str(error)) from None


def owned_partitions(subscription: ConsumerProtocolSubscription, topics: GroupTopics) -> Assignment:
    """Return a subscription's owned partitions, omitting deleted topics."""
    return of_topics(
        (topic.topic_id, owned.partitions)
        for owned in subscription.owned_partitions
        if (topic := topics.by_name(owned.topic)) is not None
    )


def decode_assignment(data: bytes, topics: GroupTopics) -> Assignment:
    """Decode an assignment, omitting deleted topics. Raises `DecodeError`."""
    try:
        assignment = decode_versioned(ConsumerProtocolAssignment, data)
    except UnsupportedVersion as error:
        raise DecodeError(str(error)) from None
    return of_topics(
        (topic.topic_id, assigned.partitions)
        for assigned in assignment.assigned_partitions
        if (topic := topics.by_name(assigned.topic)) is not None
    )


def has_user_data(assignment: bytes) -> bool:
    """Return whether a valid or empty assignment carries data of its assignor besides the partitions."""
    return bool(assignment and decode_versioned(ConsumerProtocolAssignment, assignment).user_data)


def encode_assignment(partitions: Assignment, subscription: bytes, topics: GroupTopics) -> bytes:
    """Encode an assignment in the version of the member's subscription."""
    named = {topics.name_of(topic_id): numbers for topic_id, numbers in by_topic(partitions).items()}
    assignment = ConsumerProtocolAssignment(
        assigned_partitions=[
            ConsumerProtocolAssignmentTopicPartition(topic=name, partitions=numbers)
            for name, numbers in named.items()
            if name is not None
        ]
    )
    version = int.from_bytes(subscription[:INT16_BYTES], "big", signed=True)
    return encode_versioned(assignment, min(version, ConsumerProtocolAssignment.SCHEMA.versions.highest))
