"""Streams group decisions for a heartbeat. They produce records and change nothing."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from ottla.errors import InvalidRequest
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.modern.draft import Draft, check_size
from ottla.server.broker.groups.modern.membership import admit, newer
from ottla.server.broker.groups.modern.targets import decide_targets, is_assignment_due
from ottla.server.broker.groups.streams.assignor import assign
from ottla.server.broker.groups.streams.group import NO_TOPOLOGY, StreamsGroup
from ottla.server.broker.groups.streams.layout import Layout, plan_layout
from ottla.server.broker.groups.streams.member import NO_TOPOLOGY_EPOCH, StreamsMember
from ottla.server.broker.groups.streams.reconciliation import reconcile
from ottla.server.broker.groups.streams.requests import StreamsHeartbeat
from ottla.server.broker.groups.streams.status import StatusCode, StreamsStatus, summarize
from ottla.server.broker.groups.streams.tasks import Task, TaskOffsets
from ottla.server.broker.groups.streams.topology import Topology

STANDBY_REPLICAS: Final = "num.standby.replicas"
RACK_AWARE_TAGS: Final = "rack.aware.assignment.tags"


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamsHeartbeatContext:
    """The inputs of a decision besides the group."""

    topics: GroupTopics
    max_size: int
    standby_replicas: int
    required_tags: Sequence[str]
    assignment_interval_ms: int
    is_in_initial_delay: bool
    now_ms: int

    @property
    def assignment_configs(self) -> dict[str, str]:
        """The settings whose change starts a new epoch, as Kafka stores them."""
        configs = {STANDBY_REPLICAS: str(self.standby_replicas), RACK_AWARE_TAGS: ",".join(self.required_tags)}
        return {name: value for name, value in configs.items() if value}


class HeartbeatDecision(NamedTuple):
    before: StreamsMember
    member: StreamsMember
    layout: Layout

    @property
    def has_new_tasks(self) -> bool:
        return self.before.assigned.keys() != self.member.assigned.keys()

    @property
    def changes_endpoints(self) -> bool:
        endpoint = self.member.endpoint
        return endpoint != self.before.endpoint or (endpoint is not None and self.has_new_tasks)


def decide_heartbeat(
    draft: Draft[StreamsGroup], beat: StreamsHeartbeat, context: StreamsHeartbeatContext
) -> HeartbeatDecision:
    """Apply a heartbeat that does not leave. Raises the error for the member."""
    if beat.is_joining:
        check_size(draft.group, beat.member_id, context.max_size, beat.instance_id)
    admit(draft, beat)
    is_new = beat.member_id not in draft.group.members
    before = draft.group.member_or_new(beat.member_id)
    member = _updated(before, beat)
    if member != before:
        draft.apply(member.subscription_record(beat.group_id))
    if beat.topology is not None:
        _adopt_topology(draft, beat.topology)
    # A static member may restart on another host without a rebalance.
    is_changed = member != before if beat.instance_id is None else member.placement != before.placement
    layout = _refresh_epoch(draft, context, is_due=is_new or is_changed)
    if layout.problem is None:
        _check_tasks(beat.owned or (), layout)
    maybe_assign(draft, layout, context, {} if beat.task_offsets is None else {beat.member_id: beat.task_offsets})
    following = reconcile(draft.group, member, beat.owned)
    if following != member:
        draft.records.append(following.assignment_record(beat.group_id))
    return HeartbeatDecision(before, following, layout)


def _updated(member: StreamsMember, beat: StreamsHeartbeat) -> StreamsMember:
    return replace(
        beat.update(member),
        topology_epoch=member.topology_epoch if beat.topology is None else beat.topology.epoch,
        process_id=newer(beat.process_id, member.process_id),
        endpoint=beat.endpoint if beat.is_joining else newer(beat.endpoint, member.endpoint),
        client_tags=newer(beat.client_tags, member.client_tags),
    )


def _adopt_topology(draft: Draft[StreamsGroup], topology: Topology) -> None:
    """Store the first member's topology. Later members must have the same one, or an older epoch."""
    known = draft.group.topology
    if known is NO_TOPOLOGY:
        draft.apply(draft.group.topology_record(topology))
    elif topology.epoch > known.epoch or (
        topology.epoch == known.epoch and topology.subtopologies != known.subtopologies
    ):
        raise InvalidRequest(
            "the topology of a streams group cannot be changed; delete the group or use another application.id"
        )


def _refresh_epoch(draft: Draft[StreamsGroup], context: StreamsHeartbeatContext, *, is_due: bool) -> Layout:
    """Bump the group epoch if `is_due` or if topics or settings changed, and return the current layout."""
    group, topics = draft.group, context.topics
    layout, metadata_hash = group.layout, group.metadata_hash
    if layout is None or group.hashed_version != topics.version:
        metadata_hash = topics.hash(group.subscribed_topics())
    if layout is None or metadata_hash != group.metadata_hash:
        existing = {topic.name: len(topic.partitions) for topic in topics.find(group.subscribed_topics())}
        layout = plan_layout(group.topology, existing)
    validated_epoch = group.topology.epoch if layout.problem is None else NO_TOPOLOGY_EPOCH
    inputs = metadata_hash, validated_epoch, context.assignment_configs
    if is_due or inputs != (group.metadata_hash, group.metadata.validated_topology_epoch, group.assignment_configs):
        draft.apply(group.epoch_record(group.group_epoch + 1, *inputs))
    draft.group.hashed_version = topics.version
    return layout


def _check_tasks(tasks: Iterable[Task], layout: Layout) -> None:
    for task in tasks:
        if not 0 <= task.partition < layout.task_counts.get(task.subtopology_id, 0):
            raise InvalidRequest(f"the topology has no task {task.subtopology_id:.300}_{task.partition}")


def maybe_assign(
    draft: Draft[StreamsGroup], layout: Layout, context: StreamsHeartbeatContext, new_offsets: Mapping[str, TaskOffsets]
) -> None:
    """Replace an outdated target assignment, unless that is delayed. A group that is not ready gets no tasks."""
    group = draft.group
    if context.is_in_initial_delay or not is_assignment_due(group, context.assignment_interval_ms, context.now_ms):
        return
    stateful = [key for key, one in group.topology.subtopologies.items() if one.state_changelog_topics]
    standbys = dict.fromkeys(stateful, context.standby_replicas)
    counts, offsets = layout.task_counts, {**group.task_offsets, **new_offsets}
    decide_targets(
        draft, lambda one: assign(one.members.values(), counts, standbys, offsets), counts.values(), context.now_ms
    )


def statuses(
    group: StreamsGroup, decision: HeartbeatDecision, context: StreamsHeartbeatContext
) -> Iterator[StreamsStatus]:
    """Yield the conditions to report after a heartbeat, in Kafka's order."""
    member = decision.member
    if member.topology_epoch < group.topology.epoch:
        detail = f"The member has topology epoch {member.topology_epoch}, but the group has {group.topology.epoch}."
        yield StreamsStatus(StatusCode.STALE_TOPOLOGY, detail)
    if group.is_being_assigned:
        yield StreamsStatus(StatusCode.ASSIGNMENT_DELAYED, "The next assignment is being computed.")
    elif group.group_epoch > group.assignment_epoch:
        setting = "initial.rebalance.delay.ms" if context.is_in_initial_delay else "assignment.interval.ms"
        yield StreamsStatus(StatusCode.ASSIGNMENT_DELAYED, f"The next assignment waits for streams.{setting}.")
    if decision.layout.problem is not None:
        yield decision.layout.problem
    if group.shutdown_requester is not None:
        detail = f"Member {group.shutdown_requester:.300} asked the whole application to shut down."
        yield StreamsStatus(StatusCode.SHUTDOWN_APPLICATION, detail)
    if missing := [f"client.tag.{tag:.300}" for tag in context.required_tags if tag not in member.client_tags]:
        yield StreamsStatus(StatusCode.MISSING_CLIENT_TAGS, f"The group expects the settings {summarize(missing)}.")
