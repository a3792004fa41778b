"""The base of immutable members, which are stored as two records: metadata and current assignment."""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final, Self

from ottla.common.protocol.internal.framing import CoordinatorRecord

JOIN_EPOCH: Final = 0
"""Sent to join; also a member's epoch before its first assignment."""
LEAVE_EPOCH: Final = -1
"""Sent to leave permanently."""
STATIC_LEAVE_EPOCH: Final = -2
"""Sent by a static member to leave temporarily; also its epoch until it rejoins."""

VALUE_VERSION: Final = 0


class MemberState(IntEnum):
    """A member's reconciliation state, as stored."""

    STABLE = 0
    """It has its epoch's target assignment."""
    UNREVOKED_PARTITIONS = 1
    """It has not yet acknowledged a revocation."""
    UNRELEASED_PARTITIONS = 2
    """It waits for partitions that other members still own."""
    UNKNOWN = 127
    """Written by a newer Kafka."""

    @classmethod
    def _missing_(cls, value: object) -> MemberState:
        return cls.UNKNOWN


@dataclass(frozen=True, slots=True, kw_only=True)
class ModernMember(ABC):
    member_id: str
    subscribed_topics: frozenset[str] = frozenset()
    """Empty in a streams group, whose topology names the topics."""
    instance_id: str | None = None
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    rebalance_timeout_ms: int = -1
    member_epoch: int = JOIN_EPOCH
    previous_member_epoch: int = JOIN_EPOCH
    state: MemberState = MemberState.STABLE

    @property
    def has_left_temporarily(self) -> bool:
        """Whether this static member left and is expected to rejoin."""
        return self.member_epoch == STATIC_LEAVE_EPOCH

    def is_reconciled_to(self, assignment_epoch: int) -> bool:
        return self.state is MemberState.STABLE and self.member_epoch == assignment_epoch

    @abstractmethod
    def subscription_record(self, group_id: str) -> CoordinatorRecord: ...

    @abstractmethod
    def assignment_record(self, group_id: str) -> CoordinatorRecord: ...

    @abstractmethod
    def with_subscription(self, value: Any) -> Self:
        """Return the member with the metadata of a record's value."""

    @abstractmethod
    def with_assignment(self, value: Any) -> Self:
        """Return the member with the epochs and assignment of a record's value."""
