"""An immutable streams group member (one stream thread) and its two records: metadata and current assignment."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from ottla.common.protocol.internal import streams_group_records as stored
from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.server.broker.groups.modern.member import VALUE_VERSION, MemberState
from ottla.server.broker.groups.modern.ownership import Owner
from ottla.server.broker.groups.streams.tasks import Role, Task, read_tasks, task_rows, tasks_of

NO_TOPOLOGY_EPOCH: Final = -1

_STATE_CODES: Final = {
    MemberState.STABLE: 1,
    MemberState.UNREVOKED_PARTITIONS: 2,
    MemberState.UNRELEASED_PARTITIONS: 3,
    MemberState.UNKNOWN: 127,
}
"""Kafka numbers the states of streams members differently from those of consumers."""
_STATES: Final = {code: state for state, code in _STATE_CODES.items()}

_Row = stored.StreamsGroupCurrentMemberAssignmentValueTaskIds


class Endpoint(NamedTuple):
    """The `application.server` of a process, which answers interactive queries."""

    host: str
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamsMember(Owner[Task]):
    topology_epoch: int = NO_TOPOLOGY_EPOCH
    process_id: str = ""
    """Members of one process share a state directory, so only one of them may have any given task."""
    endpoint: Endpoint | None = None
    client_tags: Mapping[str, str] = field(default_factory=dict)

    @property
    def placement(self) -> tuple[object, ...]:
        """The metadata that an assignment may depend on."""
        return self.topology_epoch, self.process_id, self.rack_id, self.client_tags

    def subscription_record(self, group_id: str) -> CoordinatorRecord:
        value = stored.StreamsGroupMemberMetadataValue(
            instance_id=self.instance_id,
            rack_id=self.rack_id,
            client_id=self.client_id,
            client_host=self.client_host,
            rebalance_timeout_ms=self.rebalance_timeout_ms,
            topology_epoch=self.topology_epoch,
            process_id=self.process_id,
            user_endpoint=None if self.endpoint is None else stored.Endpoint(**self.endpoint._asdict()),
            client_tags=[stored.KeyValue(key=key, value=value) for key, value in sorted(self.client_tags.items())],
        )
        key = stored.StreamsGroupMemberMetadataKey(group_id=group_id, member_id=self.member_id)
        return CoordinatorRecord(key, value, VALUE_VERSION)

    def assignment_record(self, group_id: str) -> CoordinatorRecord:
        assigned, revoked = _rows(self.assigned), _rows(self.pending_revocation)
        value = stored.StreamsGroupCurrentMemberAssignmentValue(
            member_epoch=self.member_epoch,
            previous_member_epoch=self.previous_member_epoch,
            state=_STATE_CODES[self.state],
            active_tasks=assigned[Role.ACTIVE],
            standby_tasks=assigned[Role.STANDBY],
            warmup_tasks=assigned[Role.WARMUP],
            active_tasks_pending_revocation=revoked[Role.ACTIVE],
            standby_tasks_pending_revocation=revoked[Role.STANDBY],
            warmup_tasks_pending_revocation=revoked[Role.WARMUP],
        )
        key = stored.StreamsGroupCurrentMemberAssignmentKey(group_id=group_id, member_id=self.member_id)
        return CoordinatorRecord(key, value, VALUE_VERSION)

    def with_subscription(self, value: stored.StreamsGroupMemberMetadataValue) -> StreamsMember:
        endpoint = value.user_endpoint
        return replace(
            self,
            instance_id=value.instance_id,
            rack_id=value.rack_id,
            client_id=value.client_id,
            client_host=value.client_host,
            rebalance_timeout_ms=value.rebalance_timeout_ms,
            topology_epoch=value.topology_epoch,
            process_id=value.process_id,
            endpoint=None if endpoint is None else Endpoint(endpoint.host, endpoint.port),
            client_tags={tag.key: tag.value for tag in value.client_tags},
        )

    def with_assignment(self, value: stored.StreamsGroupCurrentMemberAssignmentValue) -> StreamsMember:
        return replace(
            self,
            member_epoch=value.member_epoch,
            previous_member_epoch=value.previous_member_epoch,
            state=_STATES.get(value.state, MemberState.UNKNOWN),
            assigned=_epochs(value.member_epoch, value.active_tasks, value.standby_tasks, value.warmup_tasks),
            pending_revocation=_epochs(
                value.member_epoch,
                value.active_tasks_pending_revocation,
                value.standby_tasks_pending_revocation,
                value.warmup_tasks_pending_revocation,
            ),
        )


def _rows(epochs: Mapping[Task, int]) -> list[list[_Row]]:
    rows = task_rows(epochs, _Row)
    for row in rows[Role.ACTIVE]:
        row.assignment_epochs = [epochs[task] for task in tasks_of(row.subtopology_id, row.partitions)]
    return rows


def _epochs(member_epoch: int, *rows: list[_Row]) -> dict[Task, int]:
    """Return assignment epochs. They are stored only for active tasks, and not by older versions of Kafka."""
    active, *others = rows
    epochs = dict.fromkeys(read_tasks((), *others), member_epoch)
    for row in active:
        known = iter(row.assignment_epochs or ())
        for task in tasks_of(row.subtopology_id, row.partitions):
            epochs[task] = next(known, member_epoch)
    return epochs
