"""An immutable consumer group member (KIP-848) and its two records: metadata and current assignment."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import repeat

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.common.protocol.internal.group_records import (
    ClassicMemberMetadata,
    ClassicProtocol,
    ConsumerGroupCurrentMemberAssignmentKey,
    ConsumerGroupCurrentMemberAssignmentValue,
    ConsumerGroupMemberMetadataKey,
    ConsumerGroupMemberMetadataValue,
    TopicPartitions,
)
from ottla.model import TopicId
from ottla.server.broker.groups.assignors import Assignment, TopicIdPartition, partitions_of_topic
from ottla.server.broker.groups.classic.requests import AssignmentProtocol
from ottla.server.broker.groups.modern.member import VALUE_VERSION, MemberState
from ottla.server.broker.groups.modern.ownership import Owner


@dataclass(frozen=True, slots=True)
class ClassicMetadata:
    """The extra metadata of a member that uses the classic protocol."""

    session_timeout_ms: int
    protocols: tuple[AssignmentProtocol, ...]


type Epochs = Mapping[TopicIdPartition, int]
"""Partitions, each with the member epoch in which it was assigned (KIP-1251)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerMember(Owner[TopicIdPartition]):
    """A member and its subscription."""

    subscribed_pattern: str = ""
    server_assignor: str | None = None
    classic: ClassicMetadata | None = None

    @property
    def is_classic(self) -> bool:
        return self.classic is not None

    # -- records --------------------------------------------------------------------------------------------------

    def subscription_record(self, group_id: str) -> CoordinatorRecord:
        """Return the record of the member's metadata and subscription."""
        classic = self.classic
        value = ConsumerGroupMemberMetadataValue(
            instance_id=self.instance_id,
            rack_id=self.rack_id,
            client_id=self.client_id,
            client_host=self.client_host,
            subscribed_topic_names=sorted(self.subscribed_topics),
            subscribed_topic_regex=self.subscribed_pattern,
            rebalance_timeout_ms=self.rebalance_timeout_ms,
            server_assignor=self.server_assignor,
            classic_member_metadata=None
            if classic is None
            else ClassicMemberMetadata(
                session_timeout_ms=classic.session_timeout_ms,
                supported_protocols=[ClassicProtocol(name=name, metadata=data) for name, data in classic.protocols],
            ),
        )
        key = ConsumerGroupMemberMetadataKey(group_id=group_id, member_id=self.member_id)
        return CoordinatorRecord(key, value, VALUE_VERSION)

    def assignment_record(self, group_id: str) -> CoordinatorRecord:
        """Return the record of the member's epochs and partitions."""
        value = ConsumerGroupCurrentMemberAssignmentValue(
            member_epoch=self.member_epoch,
            previous_member_epoch=self.previous_member_epoch,
            state=self.state,
            assigned_partitions=_topic_partitions(self.assigned),
            partitions_pending_revocation=_topic_partitions(self.pending_revocation),
        )
        key = ConsumerGroupCurrentMemberAssignmentKey(group_id=group_id, member_id=self.member_id)
        return CoordinatorRecord(key, value, VALUE_VERSION)

    def with_subscription(self, value: ConsumerGroupMemberMetadataValue) -> ConsumerMember:
        """Return the member with the metadata and subscription of a record."""
        classic = value.classic_member_metadata
        return replace(
            self,
            instance_id=value.instance_id,
            rack_id=value.rack_id,
            client_id=value.client_id,
            client_host=value.client_host,
            rebalance_timeout_ms=value.rebalance_timeout_ms,
            subscribed_topics=frozenset(value.subscribed_topic_names),
            subscribed_pattern=value.subscribed_topic_regex or "",
            server_assignor=value.server_assignor,
            classic=None
            if classic is None
            else ClassicMetadata(
                classic.session_timeout_ms,
                tuple(AssignmentProtocol(one.name, one.metadata) for one in classic.supported_protocols),
            ),
        )

    def with_assignment(self, value: ConsumerGroupCurrentMemberAssignmentValue) -> ConsumerMember:
        """Return the member with the epochs and partitions of a record."""
        return replace(
            self,
            member_epoch=value.member_epoch,
            previous_member_epoch=value.previous_member_epoch,
            state=MemberState(value.state),
            assigned=_epochs(value.assigned_partitions, value.member_epoch),
            pending_revocation=_epochs(value.partitions_pending_revocation, value.member_epoch),
        )


def by_topic(partitions: Iterable[TopicIdPartition]) -> dict[TopicId, list[int]]:
    """Group partition numbers by topic, sorted."""
    topics: dict[TopicId, list[int]] = {}
    for topic_id, partition in partitions:
        if topic_id in topics:
            topics[topic_id].append(partition)
        else:
            topics[topic_id] = [partition]
    for numbers in topics.values():
        numbers.sort()  # much faster than sorting the pairs
    return {topic_id: topics[topic_id] for topic_id in sorted(topics)}


def of_topics(topics: Iterable[tuple[bytes, Iterable[int]]]) -> Assignment:
    """Flatten partitions that are grouped by topic."""
    pairs = [(topic_id, number) for topic_id, numbers in topics for number in numbers]
    return frozenset(map(tuple.__new__, repeat(TopicIdPartition), pairs))  # faster than the constructor


def _topic_partitions(epochs: Epochs) -> list[TopicPartitions]:
    return [
        TopicPartitions(
            topic_id=topic_id,
            partitions=numbers,
            assignment_epochs=[epochs[partition] for partition in partitions_of_topic(topic_id, numbers)],
        )
        for topic_id, numbers in by_topic(epochs).items()
    ]


def _epochs(topics: Sequence[TopicPartitions], member_epoch: int) -> dict[TopicIdPartition, int]:
    """Return assignment epochs. Records from before Kafka 4.3 have none, so the member epoch is used."""
    epochs: dict[TopicIdPartition, int] = {}
    for topic in topics:
        given = topic.assignment_epochs or [member_epoch] * len(topic.partitions)
        epochs.update(zip(partitions_of_topic(topic.topic_id, topic.partitions), given, strict=False))
    return epochs
