"""`ForeignGroup`: a group of an unsupported type that another broker left in the log.

Its id, records and offsets are preserved for a broker that supports it: it cannot be joined, committed to or deleted,
and never expires. Requests get the errors that Kafka 4.4 returns for a group of another type or a non-empty group.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from ottla.broker.groups.assignors import TopicIdPartition
from ottla.broker.groups.group import GroupType, MemberClaim
from ottla.errors import GroupIdNotFound, NonEmptyGroup, UnknownMemberId
from ottla.protocol.internal.framing import CoordinatorRecord, RawCoordinatorRecord
from ottla.protocol.internal.share_group_records import ShareGroupMemberMetadataKey
from ottla.protocol.internal.streams_group_records import (
    StreamsGroupCurrentMemberAssignmentValue,
    StreamsGroupMemberMetadataKey,
    StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMetadataValue,
    StreamsGroupTopologyValue,
)

SHARE_TYPES: Final = range(9, 16)
"""Record types of share groups; 9 was written by early releases only."""
STREAMS_TYPES: Final = range(17, 24)
"""Record types of streams groups; 18 was written by early releases only."""
SERVED_TYPES: Final = frozenset({*range(9), *range(10, 17)})
"""Record types of offsets, and of classic, consumer and share groups."""

TYPE_BYTES: Final = 2
GROUP_AT: Final = 4
RECONCILED: Final = 1
"""The state of a streams member that has reached its target assignment."""
EMPTY: Final = "Empty"
NOT_READY: Final = "NotReady"
ASSIGNING: Final = "Assigning"
RECONCILING: Final = "Reconciling"
STABLE: Final = "Stable"
UNKNOWN: Final = "Unknown"

StoredRecord = CoordinatorRecord | RawCoordinatorRecord


def record_type(key: bytes) -> int:
    """Return the type of a record of `__consumer_offsets`."""
    return int.from_bytes(key[:TYPE_BYTES], "big", signed=True)


def group_id_in(key: bytes) -> str | None:
    """Return the group id, which follows the record type in every key; None if it is unreadable."""
    end = GROUP_AT + int.from_bytes(key[TYPE_BYTES:GROUP_AT], "big")
    if not GROUP_AT < end <= len(key):
        return None
    try:
        return key[GROUP_AT:end].decode()
    except UnicodeDecodeError:
        return None


class ForeignGroup:
    """A read-only `Group`."""

    __slots__ = ("_group_id", "_group_type", "_state_name")

    def __init__(self, group_id: str, record_types: Iterable[int], records: Sequence[StoredRecord]) -> None:
        """`record_types` are those of all its records, `records` those that could be decoded."""
        self._group_id = group_id
        self._group_type = _group_type(record_types)
        self._state_name = _state_name(self._group_type, records)

    @property
    def group_id(self) -> str:
        return self._group_id

    @property
    def group_type(self) -> GroupType:
        return self._group_type

    @property
    def protocol_type(self) -> str:
        return self._group_type.value

    @property
    def state_name(self) -> str:
        """The last stored state, or `Unknown`."""
        return self._state_name

    @property
    def is_empty(self) -> bool:
        """Always False, so that the group is never deleted or replaced."""
        return False

    def is_subscribed_to(self, topic: str) -> bool:
        """Always True: subscriptions are unknown, so all offsets are retained."""
        return True

    def check_offset_commit(self, claim: MemberClaim, *, is_transactional: bool) -> None:
        """Reject every commit, since this broker tracks none of the group's members."""
        if self._group_type is GroupType.STREAMS:
            raise UnknownMemberId(self._refusal)
        raise GroupIdNotFound(self._refusal)

    def check_committed_partitions(self, claim: MemberClaim, partitions: Iterable[TopicIdPartition]) -> None:
        """Unreachable: `check_offset_commit` always raises."""

    def check_offset_fetch(self, claim: MemberClaim) -> None:
        """Reject requests that claim membership of a streams group."""
        if self._group_type is GroupType.STREAMS and (claim.epoch >= 0 or claim.member_id):
            raise UnknownMemberId(self._refusal)

    def check_offset_delete(self) -> None:
        """Reject the request, except for streams groups, where each topic is rejected as subscribed."""
        if self._group_type is not GroupType.STREAMS:
            raise GroupIdNotFound(self._refusal)

    def check_delete(self) -> None:
        """Reject deletion even if empty, because related state may exist in other topics."""
        if self._state_name in (EMPTY, UNKNOWN):
            raise GroupIdNotFound(self._refusal)
        raise NonEmptyGroup(self._refusal)

    def retention_start_ms(self, commit_timestamp_ms: int) -> int | None:
        return None

    def touch(self, member_id: str) -> None:
        """Do nothing: the group has no sessions."""

    def tombstones(self) -> list[CoordinatorRecord]:
        raise AssertionError("groups of unsupported types are never deleted")

    def close(self) -> None:
        """Do nothing: the group has no timers or waiting requests."""

    @property
    def _refusal(self) -> str:
        return f"group {self._group_id} is of type {self._group_type.value}, which this broker does not support"


def _group_type(record_types: Iterable[int]) -> GroupType:
    found = set(record_types)
    if found.intersection(STREAMS_TYPES):
        return GroupType.STREAMS
    return GroupType.SHARE if found.intersection(SHARE_TYPES) else GroupType.UNKNOWN


def _state_name(group_type: GroupType, records: Sequence[StoredRecord]) -> str:
    if group_type is GroupType.UNKNOWN or any(isinstance(record, RawCoordinatorRecord) for record in records):
        return UNKNOWN
    members = (ShareGroupMemberMetadataKey, StreamsGroupMemberMetadataKey)
    if not any(isinstance(record.key, members) for record in records):
        return EMPTY
    return STABLE if group_type is GroupType.SHARE else _streams_state_name(records)


def _streams_state_name(records: Sequence[StoredRecord]) -> str:
    """Derive a non-empty streams group's state as Kafka does; it is ready once its topology is validated."""
    epoch = assignment_epoch = 0
    validated_epoch = topology_epoch = -1
    member_states: list[tuple[int, int]] = []
    for record in records:
        match record.value:
            case StreamsGroupMetadataValue():
                epoch = record.value.epoch
                validated_epoch = record.value.validated_topology_epoch
            case StreamsGroupTopologyValue():
                topology_epoch = record.value.epoch
            case StreamsGroupTargetAssignmentMetadataValue():
                assignment_epoch = record.value.assignment_epoch
            case StreamsGroupCurrentMemberAssignmentValue():
                member_states.append((record.value.state, record.value.member_epoch))
    if topology_epoch < 0 or topology_epoch != validated_epoch:
        return NOT_READY
    if epoch > assignment_epoch:
        return ASSIGNING
    is_stable = all(state == (RECONCILED, assignment_epoch) for state in member_states)
    return STABLE if is_stable else RECONCILING
