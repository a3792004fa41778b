"""Version-independent ConsumerGroupHeartbeat requests and results."""

from collections.abc import Callable, Collection, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from ottla.errors import InvalidRequest, UnsupportedAssignor
from ottla.server.broker.groups.assignors import TopicIdPartition
from ottla.server.broker.groups.modern.member import JOIN_EPOCH
from ottla.server.broker.groups.modern.membership import OwnerHeartbeat


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat(OwnerHeartbeat[TopicIdPartition]):
    """A heartbeat. None means unchanged."""

    subscribed_topics: Collection[str] | None
    subscribed_pattern: str | None
    server_assignor: str | None
    may_describe: Callable[[str], bool] = lambda topic: True
    """Whether the member may see a topic that a pattern matches."""
    brings_own_id: bool = True
    """False in version 0, where the broker generates the member id."""

    @property
    def is_complete(self) -> bool:
        """Whether this is a full heartbeat, as sent after an error; it gets a full response."""
        has_topics = self.subscribed_topics is not None or self.subscribed_pattern is not None
        return self.rebalance_timeout_ms is not None and has_topics


@dataclass(frozen=True, slots=True, kw_only=True)
class HeartbeatOutcome:
    """A member's state. `assigned` is None if unchanged."""

    member_id: str
    member_epoch: int
    heartbeat_interval_ms: int = 0
    assigned: AbstractSet[TopicIdPartition] | None = None


def check_heartbeat(beat: Heartbeat, assignors: Sequence[str]) -> None:
    """Validate a heartbeat without its group. Raises `InvalidRequest` or `UnsupportedAssignor`."""
    if not beat.member_id and (beat.brings_own_id or beat.member_epoch != JOIN_EPOCH):
        raise InvalidRequest("the member id is empty")
    beat.check_common_fields()
    if beat.is_joining and beat.subscribed_topics is None and beat.subscribed_pattern is None:
        raise InvalidRequest("a joining member must subscribe to topics or a pattern")
    if beat.server_assignor is not None and beat.server_assignor not in assignors:
        raise UnsupportedAssignor(f"supported assignors are {', '.join(assignors)}, not {beat.server_assignor!r}")
