"""`StreamsProtocol`: commits the decisions of `heartbeat` for one shard and runs the initial rebalance delay."""

import logging
from functools import partial

from ottla.errors import KafkaError
from ottla.server.broker.groups.classic.group import ClassicGroup
from ottla.server.broker.groups.classic.rebalance import GroupServices
from ottla.server.broker.groups.group_settings import LiveGroupSettings
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.member_log import log_join
from ottla.server.broker.groups.modern.draft import Draft
from ottla.server.broker.groups.modern.group import NEVER
from ottla.server.broker.groups.modern.membership import leave
from ottla.server.broker.groups.modern.service import ModernProtocol
from ottla.server.broker.groups.shard import GroupShard
from ottla.server.broker.groups.streams.endpoints import hosted_partitions
from ottla.server.broker.groups.streams.group import StreamsGroup
from ottla.server.broker.groups.streams.heartbeat import (
    HeartbeatDecision,
    StreamsHeartbeatContext,
    decide_heartbeat,
    maybe_assign,
    statuses,
)
from ottla.server.broker.groups.streams.member import StreamsMember
from ottla.server.broker.groups.streams.requests import StreamsHeartbeat, StreamsOutcome
from ottla.server.broker.runtime.deadlines import Deadline
from ottla.server.broker.runtime.time_slices import Steps

_log = logging.getLogger(__name__)


class StreamsProtocol(ModernProtocol[StreamsGroup, StreamsMember]):
    """Serves the streams groups of one shard."""

    def __init__(
        self, shard: GroupShard, services: GroupServices, settings: LiveGroupSettings, topics: GroupTopics
    ) -> None:
        super().__init__(StreamsGroup, shard, services, settings, topics)
        self._initial_delays: dict[str, Deadline] = {}

    def heartbeat(self, beat: StreamsHeartbeat) -> Steps[StreamsOutcome]:
        """Handle a validated heartbeat and wait until the result is durable. Raises the error for the member."""
        if beat.is_leaving:
            leave(self, beat)
            _note_shutdown(self.get(beat.group_id), beat)
            outcome = StreamsOutcome(member_epoch=beat.member_epoch)
        else:
            outcome = self._join_or_reconcile(beat)
        yield from self._shard.log.wait_durable()
        return outcome

    def _join_or_reconcile(self, beat: StreamsHeartbeat) -> StreamsOutcome:
        group_id = beat.group_id
        is_new_group = self.find(group_id) is None
        draft = self._draft_for(beat)
        delay_ms = self.settings.integer(group_id, "streams.initial.rebalance.delay.ms") if draft.group.is_empty else 0
        context = self._context(group_id, starts_delay=delay_ms > 0)
        reason = draft.group.explain_join(beat.member_id, beat.instance_id) if beat.is_joining else None
        decision = decide_heartbeat(draft, beat, context)
        self.commit(draft)
        if reason is not None:
            log_join(group_id, StreamsGroup.TYPE, decision.member, reason)
        self.start_session(group_id, decision.member)
        self.watch_revocation(group_id, decision.before, decision.member)
        self._start_initial_delay(group_id, delay_ms)

        group = self.get(group_id)
        _note_reports(group, beat)
        group.layout = decision.layout
        endpoint_epoch = group.endpoint_epoch + decision.changes_endpoints
        if not is_new_group:  # which starts at 0, as in Kafka
            group.endpoint_epoch = endpoint_epoch
        return StreamsOutcome(
            member_epoch=decision.member.member_epoch,
            heartbeat_interval_ms=self.settings.integer(group_id, "streams.heartbeat.interval.ms"),
            task_offset_interval_ms=self.settings.integer(group_id, "streams.task.offset.interval.ms"),
            acceptable_recovery_lag=self.settings.integer(group_id, "streams.acceptable.recovery.lag"),
            statuses=list(statuses(group, decision, context)),
            assigned=decision.member.assigned if _needs_assignment(beat, decision) else None,
            endpoint_epoch=group.endpoint_epoch,
            endpoints=None if beat.endpoint_epoch == endpoint_epoch else hosted_partitions(group, self.topics),
            missing_topics=decision.layout.missing_topics,
        )

    def _draft_for(self, beat: StreamsHeartbeat) -> Draft[StreamsGroup]:
        """Return a draft of the existing or new group. An empty classic group is converted and keeps its offsets."""
        found = self._shard.groups.get(beat.group_id)
        if beat.is_joining and found is None:
            return Draft(StreamsGroup(beat.group_id))
        if beat.is_joining and isinstance(found, ClassicGroup) and found.is_empty:
            return Draft(StreamsGroup(beat.group_id), found.tombstones())
        return Draft(self.get(beat.group_id))

    def _context(self, group_id: str, *, starts_delay: bool = False) -> StreamsHeartbeatContext:
        return StreamsHeartbeatContext(
            topics=self.topics,
            max_size=self._services.integer("group.streams.max.size"),
            standby_replicas=self.settings.integer(group_id, "streams.num.standby.replicas"),
            required_tags=self.settings.items(group_id, "streams.rack.aware.assignment.tags"),
            assignment_interval_ms=self.settings.integer(group_id, "streams.assignment.interval.ms"),
            is_in_initial_delay=starts_delay or group_id in self._initial_delays,
            now_ms=self._services.clock.wall_ms(),
        )

    def _decide_after_removal(self, draft: Draft[StreamsGroup]) -> None:
        """Keep the metadata hash, which must change only together with the layout."""
        group = draft.group
        epoch = group.group_epoch + 1
        draft.apply(group.epoch_record(epoch, group.metadata_hash))
        if group.is_empty:
            draft.apply(group.assignment_epoch_record(epoch, NEVER))

    # -- the initial rebalance delay ------------------------------------------------------------------------------

    def _start_initial_delay(self, group_id: str, delay_ms: int) -> None:
        if delay_ms > 0 and group_id not in self._initial_delays:
            self._initial_delays[group_id] = self._shard.log.deadline(partial(self._end_initial_delay, group_id))
            self._initial_delays[group_id].set(delay_ms)

    def _end_initial_delay(self, group_id: str) -> None:
        del self._initial_delays[group_id]
        group = self.get(group_id)
        if group.is_empty or group.layout is None:
            return
        draft = Draft(group)
        maybe_assign(draft, group.layout, self._context(group_id), {})
        try:
            self.commit(draft)
        except KafkaError as error:  # the next heartbeat tries again
            _log.warning("failed to store the first assignment", extra={"group": group_id, "error": error})

    def _forget_group(self, group_id: str) -> None:
        super()._forget_group(group_id)
        if delay := self._initial_delays.pop(group_id, None):
            delay.cancel()


def _needs_assignment(beat: StreamsHeartbeat, decision: HeartbeatDecision) -> bool:
    """Return whether to send the tasks. A member that reports other tasks may have missed a response."""
    is_outdated = beat.owned is not None and beat.owned != decision.member.assigned.keys()
    return beat.is_joining or decision.has_new_tasks or is_outdated


def _note_reports(group: StreamsGroup, beat: StreamsHeartbeat) -> None:
    if beat.task_offsets is not None:
        group.task_offsets[beat.member_id] = beat.task_offsets
    if beat.task_end_offsets is not None:
        group.task_end_offsets[beat.member_id] = beat.task_end_offsets
    _note_shutdown(group, beat)


def _note_shutdown(group: StreamsGroup, beat: StreamsHeartbeat) -> None:
    if beat.requests_shutdown and group.shutdown_requester is None and not group.is_empty:
        group.shutdown_requester = beat.member_id
