"""The interface that every group type implements.

A group type provides a `Group` class and a per-shard protocol class that replays its records (`GroupShard.on_replay`).
Offsets, listing, deletion and expiry work on any `Group`.
"""

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import NamedTuple, Protocol

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.server.broker.groups.offsets import OffsetToCommit


class GroupType(StrEnum):
    """Group types, spelled as in ListGroups."""

    CLASSIC = "classic"
    CONSUMER = "consumer"
    SHARE = "share"
    STREAMS = "streams"


class MemberClaim(NamedTuple):
    """The membership that a request claims. The defaults mean no member."""

    member_id: str = ""
    epoch: int = -1
    """The generation (classic) or the member epoch (KIP-848)."""
    group_instance_id: str | None = None
    knows_member_epochs: bool = True
    """False for request versions that predate KIP-848."""


class GroupMember(Protocol):
    @property
    def client_id(self) -> str: ...


class Group(Protocol):
    """A group of any type."""

    @property
    def group_id(self) -> str: ...

    @property
    def group_type(self) -> GroupType: ...

    @property
    def protocol_type(self) -> str:
        """`consumer`, `connect`, ...; empty for a group that only ever committed offsets."""

    @property
    def state_name(self) -> str:
        """The state as ListGroups and DescribeGroups spell it."""

    @property
    def members(self) -> Mapping[str, GroupMember]: ...

    @property
    def is_empty(self) -> bool:
        """Whether the group has no members, so that it may be deleted and its offsets may expire."""

    @property
    def may_expire(self) -> bool:
        """Whether the periodic check deletes the group once it has no offsets."""

    def is_subscribed_to(self, topic: str) -> bool:
        """Return whether a member subscribes to `topic`, whose offsets must then be retained."""

    def check_offset_commit(self, claim: MemberClaim, *, is_transactional: bool) -> None:
        """Raise if the claimed member may not commit offsets now."""

    def check_committed_partitions(self, claim: MemberClaim, offsets: Iterable[OffsetToCommit]) -> None:
        """Raise unless the claimed member may commit all of these partitions."""

    def check_offset_fetch(self, claim: MemberClaim) -> None:
        """Raise if the claimed member may not fetch offsets now."""

    def check_offset_delete(self) -> None:
        """Raise `NonEmptyGroup` when offsets may not be deleted now."""

    def check_delete(self) -> None:
        """Raise `NonEmptyGroup` when the group may not be deleted now."""

    def retention_start_ms(self, commit_timestamp_ms: int) -> int | None:
        """Return when the retention period of an offset starts, or None if it has not started."""

    def touch(self, member_id: str) -> None:
        """Note activity other than a heartbeat, which extends the session in some protocols."""

    def tombstones(self) -> list[CoordinatorRecord]:
        """Return the records that delete the group, excluding its offsets."""

    def close(self) -> None:
        """Cancel timers and fail waiting requests, on deletion or unload."""
