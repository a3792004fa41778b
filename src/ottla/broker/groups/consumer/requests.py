"""Version-independent ConsumerGroupHeartbeat requests and results."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from ottla.broker.groups.assignors import TopicIdPartition
from ottla.broker.groups.modern.member import JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH
from ottla.errors import InvalidRequest, KafkaError, UnsupportedAssignor


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat:
    """A heartbeat. None means unchanged."""

    group_id: str
    member_id: str
    member_epoch: int
    """0 to join, -1 to leave, -2 to leave temporarily, otherwise the member's current epoch."""
    instance_id: str | None
    rack_id: str | None
    client_id: str
    client_host: str
    """As Kafka shows it: `/` and the address."""
    rebalance_timeout_ms: int | None
    subscribed_topics: Collection[str] | None
    subscribed_pattern: str | None
    server_assignor: str | None
    owned: AbstractSet[TopicIdPartition] | None
    """The partitions that the member currently owns."""
    may_describe: Callable[[str], bool] = lambda topic: True
    """Whether the member may see a topic that a pattern matches."""
    brings_own_id: bool = True
    """False in version 0, where the broker generates the member id."""

    @property
    def is_leaving(self) -> bool:
        return self.member_epoch in (LEAVE_EPOCH, STATIC_LEAVE_EPOCH)

    @property
    def is_complete(self) -> bool:
        """Whether this is a full heartbeat, as sent after an error; it gets a full response."""
        has_topics = self.subscribed_topics is not None or self.subscribed_pattern is not None
        return self.rebalance_timeout_ms is not None and has_topics and self.owned is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatOutcome:
    """A member's state. `assigned` is None if unchanged."""

    member_id: str
    member_epoch: int
    heartbeat_interval_ms: int = 0
    assigned: AbstractSet[TopicIdPartition] | None = None


HeartbeatReply = Callable[[HeartbeatOutcome | KafkaError], None]


def check_heartbeat(beat: Heartbeat, assignors: Sequence[str]) -> None:
    """Validate a heartbeat without its group. Raises `InvalidRequest` or `UnsupportedAssignor`."""
    if not beat.member_id and (beat.brings_own_id or beat.member_epoch != JOIN_EPOCH):
        raise InvalidRequest("the member id is empty")
    _check_not_blank("group id", beat.group_id)
    _check_not_blank("instance id", beat.instance_id)
    _check_not_blank("rack id", beat.rack_id)
    if beat.member_epoch == JOIN_EPOCH:
        _check_join(beat)
    elif beat.member_epoch == STATIC_LEAVE_EPOCH and beat.instance_id is None:
        raise InvalidRequest("leaving with member epoch -2 requires an instance id")
    elif beat.member_epoch < STATIC_LEAVE_EPOCH:
        raise InvalidRequest(f"invalid member epoch {beat.member_epoch}")
    if beat.server_assignor is not None and beat.server_assignor not in assignors:
        raise UnsupportedAssignor(f"supported assignors are {', '.join(assignors)}, not {beat.server_assignor!r}")


def _check_join(beat: Heartbeat) -> None:
    if beat.rebalance_timeout_ms is None:
        raise InvalidRequest("a joining member must send its rebalance timeout")
    if beat.owned is None or beat.owned:
        raise InvalidRequest("a joining member must send an empty list of owned partitions")
    if beat.subscribed_topics is None and beat.subscribed_pattern is None:
        raise InvalidRequest("a joining member must subscribe to topics or a pattern")


def _check_not_blank(what: str, value: str | None) -> None:
    if value is not None and not value.strip():
        raise InvalidRequest(f"the {what} is empty")
