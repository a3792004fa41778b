"""A streams group: its topology, members and target assignment.

    Empty -> NotReady -> Assigning -> Reconciling -> Stable

A group is NotReady while topics are missing or have the wrong partition counts.
"""

from copy import copy
from dataclasses import dataclass, field
from typing import Final

from ottla.common.protocol.internal import streams_group_records as stored
from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.server.broker.groups.group import GroupType
from ottla.server.broker.groups.modern.group import RecordKeys
from ottla.server.broker.groups.modern.member import VALUE_VERSION
from ottla.server.broker.groups.modern.ownership import OwnerGroup
from ottla.server.broker.groups.offsets import OffsetToCommit
from ottla.server.broker.groups.shard import tombstone
from ottla.server.broker.groups.streams.layout import Layout
from ottla.server.broker.groups.streams.member import NO_TOPOLOGY_EPOCH, StreamsMember
from ottla.server.broker.groups.streams.tasks import Task, TaskOffsets, read_tasks, task_rows
from ottla.server.broker.groups.streams.topology import Topology

NO_TOPOLOGY: Final = Topology(stored.StreamsGroupTopologyValue(epoch=NO_TOPOLOGY_EPOCH))


@dataclass(eq=False)
class StreamsGroup(OwnerGroup[StreamsMember, Task]):
    TYPE = GroupType.STREAMS
    KEYS = RecordKeys(
        stored.StreamsGroupMetadataKey,
        stored.StreamsGroupTargetAssignmentMetadataKey,
        stored.StreamsGroupMemberMetadataKey,
        stored.StreamsGroupTargetAssignmentMemberKey,
        stored.StreamsGroupCurrentMemberAssignmentKey,
        stored.StreamsGroupTopologyKey,
    )

    topology: Topology = NO_TOPOLOGY
    metadata: stored.StreamsGroupMetadataValue = field(default_factory=stored.StreamsGroupMetadataValue)
    """The whole epoch record, so that fields which only Kafka uses are preserved."""

    # The remaining fields are not stored.
    layout: Layout | None = None
    """The layout for `metadata_hash`, once a heartbeat has computed it."""
    task_offsets: dict[str, TaskOffsets] = field(default_factory=dict)
    task_end_offsets: dict[str, TaskOffsets] = field(default_factory=dict)
    endpoint_epoch: int = 0
    """Increases when the partitions that an endpoint serves change."""
    shutdown_requester: str | None = None
    """The member that asked the whole application to stop. The request ends when the group is empty."""

    @property
    def is_ready(self) -> bool:
        return self.topology is not NO_TOPOLOGY and self.topology.epoch == self.metadata.validated_topology_epoch

    @property
    def assignment_configs(self) -> dict[str, str]:
        """The settings of the current group epoch."""
        return {config.key: config.value for config in self.metadata.last_assignment_configs or ()}

    def new_member(self, member_id: str) -> StreamsMember:
        return StreamsMember(member_id=member_id)

    def subscribed_topics(self) -> frozenset[str]:
        return self.topology.required_topics

    def is_subscribed_to(self, topic: str) -> bool:
        return not self.is_empty and topic in self.topology.readers

    def owned_since(self, member: StreamsMember, offset: OffsetToCommit) -> int | None:
        subtopology_id = self.topology.readers.get(offset.partition.topic)
        if subtopology_id is None:
            return None
        task = Task(subtopology_id, offset.partition.partition)
        return member.assigned.get(task, member.pending_revocation.get(task))

    # -- records --------------------------------------------------------------------------------------------------

    def epoch_record(
        self, epoch: int, metadata_hash: int, validated_epoch: int | None = None, configs: dict[str, str] | None = None
    ) -> CoordinatorRecord:
        """Return the record of a group epoch. None keeps the validated topology epoch or the assignment settings."""
        value = copy(self.metadata)
        value.epoch, value.metadata_hash = epoch, metadata_hash
        if validated_epoch is not None:
            value.validated_topology_epoch = validated_epoch
        if configs is not None:
            value.last_assignment_configs = [stored.LastAssignmentConfig(key=k, value=v) for k, v in configs.items()]
        return CoordinatorRecord(self.KEYS.epoch(group_id=self.group_id), value, VALUE_VERSION)

    def assignment_epoch_record(self, epoch: int, timestamp_ms: int) -> CoordinatorRecord:
        value = stored.StreamsGroupTargetAssignmentMetadataValue(
            assignment_epoch=epoch, assignment_timestamp=timestamp_ms
        )
        return CoordinatorRecord(self.KEYS.assignment_epoch(group_id=self.group_id), value, VALUE_VERSION)

    def target_record(self, member_id: str, target: frozenset[Task]) -> CoordinatorRecord:
        value = stored.StreamsGroupTargetAssignmentMemberValue()
        rows = task_rows(target, stored.StreamsGroupTargetAssignmentMemberValueTaskIds)
        value.active_tasks, value.standby_tasks, value.warmup_tasks = rows
        return CoordinatorRecord(self.KEYS.target(group_id=self.group_id, member_id=member_id), value, VALUE_VERSION)

    def topology_record(self, topology: Topology) -> CoordinatorRecord:
        return CoordinatorRecord(self.KEYS.extra(group_id=self.group_id), topology.value, VALUE_VERSION)

    def tombstones(self) -> list[CoordinatorRecord]:
        keys = self.KEYS.assignment_epoch, self.KEYS.epoch, self.KEYS.extra
        return [
            *(record for member_id in self.members for record in self.member_tombstones(member_id)),
            *(tombstone(key(group_id=self.group_id)) for key in keys),
        ]

    # -- replay ---------------------------------------------------------------------------------------------------

    def replay(self, record: CoordinatorRecord) -> None:
        super().replay(record)
        if isinstance(record.value, stored.StreamsGroupMetadataValue):
            self.metadata = record.value
        elif record.value is None and isinstance(record.key, stored.StreamsGroupMemberMetadataKey):
            self.task_offsets.pop(record.key.member_id, None)
            self.task_end_offsets.pop(record.key.member_id, None)
            if self.is_empty:
                self.shutdown_requester = None

    def read_target(self, value: stored.StreamsGroupTargetAssignmentMemberValue) -> frozenset[Task]:
        return read_tasks(value.active_tasks, value.standby_tasks, value.warmup_tasks)

    def replay_extra(self, key: stored.StreamsGroupTopologyKey, value: stored.StreamsGroupTopologyValue | None) -> None:
        self.topology = NO_TOPOLOGY if value is None else Topology(value)
