"""Version-independent StreamsGroupHeartbeat requests and results."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from ottla.errors import InvalidRequest
from ottla.server.broker.groups.modern.membership import OwnerHeartbeat, check_not_blank
from ottla.server.broker.groups.streams.endpoints import HostedPartitions
from ottla.server.broker.groups.streams.member import Endpoint
from ottla.server.broker.groups.streams.status import StreamsStatus
from ottla.server.broker.groups.streams.tasks import Task, TaskOffsets
from ottla.server.broker.groups.streams.topology import Topology
from ottla.server.broker.metadata.create_topics import TopicSpec


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamsHeartbeat(OwnerHeartbeat[Task]):
    topology: Topology | None
    process_id: str | None
    endpoint: Endpoint | None
    endpoint_epoch: int
    """The version of the endpoint information that the member has."""
    client_tags: Mapping[str, str] | None
    task_offsets: TaskOffsets | None
    task_end_offsets: TaskOffsets | None
    requests_shutdown: bool

    def check(self) -> None:
        """Validate the heartbeat without its group. Raises `InvalidRequest` or `StreamsInvalidTopology`."""
        check_not_blank("member id", self.member_id)
        self.check_common_fields()
        if self.is_joining != (self.topology is not None):
            raise InvalidRequest("a member must send its topology when it joins, and only then")
        if self.topology is not None:
            self.topology.check_features()
            self.topology.check_structure()


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamsOutcome:
    """A member's state. `assigned` and `endpoints` are None if the member already has them."""

    member_epoch: int
    heartbeat_interval_ms: int = 0
    task_offset_interval_ms: int = 0
    acceptable_recovery_lag: int = -1
    statuses: Sequence[StreamsStatus] = ()
    assigned: Collection[Task] | None = None
    endpoint_epoch: int = 0
    endpoints: Sequence[HostedPartitions] | None = None
    missing_topics: Sequence[TopicSpec] = ()
    """Internal topics that the caller creates with the member's permissions."""
