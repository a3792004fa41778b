"""`ConsumerProtocol`: commits the decisions of `heartbeat` for one shard and runs the timers.

* The session timeout removes a member that stops heartbeating.
* The rebalance timeout removes a member that does not revoke partitions.
* Patterns are matched outside heartbeats, at most every ten seconds per group.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Final
from uuid import UUID

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.errors import GroupIdNotFound, KafkaError, RebalanceInProgress
from ottla.model import format_uuid
from ottla.server.broker.groups.classic.group import ClassicGroup
from ottla.server.broker.groups.classic.rebalance import ClassicProtocol, GroupServices
from ottla.server.broker.groups.consumer.group import ConsumerGroup
from ottla.server.broker.groups.consumer.heartbeat import (
    HeartbeatContext,
    decide_heartbeat,
    decide_patterns,
    remove_members,
)
from ottla.server.broker.groups.consumer.member import ConsumerMember
from ottla.server.broker.groups.consumer.migration import DOWNGRADING, check_upgrade, downgrade_records, upgrade_records
from ottla.server.broker.groups.consumer.requests import Heartbeat, HeartbeatOutcome
from ottla.server.broker.groups.group_settings import LiveGroupSettings
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.member_log import log_join
from ottla.server.broker.groups.modern.draft import Draft, decide_after_removal
from ottla.server.broker.groups.modern.group import NEVER
from ottla.server.broker.groups.modern.member import JOIN_EPOCH, MemberState
from ottla.server.broker.groups.modern.membership import leave
from ottla.server.broker.groups.modern.service import ModernProtocol
from ottla.server.broker.groups.shard import GroupShard

_log = logging.getLogger(__name__)

MIN_MATCH_INTERVAL_MS: Final = 10_000
"""Patterns of a group are not matched more often than this."""


class ConsumerProtocol(ModernProtocol[ConsumerGroup, ConsumerMember]):
    """Serves the consumer groups of one shard."""

    def __init__(
        self,
        shard: GroupShard,
        services: GroupServices,
        settings: LiveGroupSettings,
        topics: GroupTopics,
        classic: ClassicProtocol,
    ) -> None:
        """`classic` takes over downgraded groups."""
        super().__init__(ConsumerGroup, shard, services, settings, topics)
        self._classic = classic
        self._matching: set[str] = set()
        self._matched_versions: dict[str, int] = {}
        self._unconfirmed: set[tuple[str, str]] = set()
        """The group and id of each member that has not yet reported the assignment which it got within its epoch."""

    # -- groups ---------------------------------------------------------------------------------------------------

    def heartbeat_context(self, group_id: str) -> HeartbeatContext:
        return HeartbeatContext(
            self.topics,
            self.settings.assignors,
            self.settings.integer(group_id, "consumer.assignment.interval.ms"),
            self.settings.max_size,
            self._services.clock.wall_ms(),
        )

    def commit(self, draft: Draft[ConsumerGroup]) -> None:
        """Commit a draft. Raises `NotCoordinator`, leaving the state unchanged."""
        group_id = draft.group.group_id
        replaced = self._shard.groups.get(group_id)
        if not isinstance(replaced, ClassicGroup) or not draft.records:
            super().commit(draft)
            return
        for classic in list(replaced.members.values()):
            classic.dismiss(RebalanceInProgress(), include_id=True)  # ends its session, so both outcomes start one
        try:
            super().commit(draft)
        except KafkaError:
            self._classic.start_sessions(replaced)
            raise
        for member in draft.group.members.values():
            self.start_session(group_id, member)

    def _forget_member(self, group_id: str, member_id: str) -> None:
        super()._forget_member(group_id, member_id)
        self._unconfirmed.discard((group_id, member_id))

    def _forget_group(self, group_id: str) -> None:
        super()._forget_group(group_id)
        self._matched_versions.pop(group_id, None)

    # -- heartbeats -----------------------------------------------------------------------------------------------

    def heartbeat(self, beat: Heartbeat) -> HeartbeatOutcome:
        """Decide on a validated heartbeat. Raises the error for the member."""
        return self._leave(beat) if beat.is_leaving else self._join_or_reconcile(beat)

    def _join_or_reconcile(self, beat: Heartbeat) -> HeartbeatOutcome:
        if not beat.member_id:
            beat = replace(beat, member_id=format_uuid(UUID(self._services.new_uuid()).bytes))
        draft = self._draft_for(beat)
        reason = draft.group.explain_join(beat.member_id, beat.instance_id) if beat.is_joining else None
        before, member = decide_heartbeat(draft, beat, self.heartbeat_context(beat.group_id))
        self.commit(draft)
        if reason is not None:
            log_join(beat.group_id, ConsumerGroup.TYPE, member, reason)
        self.start_session(beat.group_id, member)
        self.watch_revocation(beat.group_id, before, member)
        self._maybe_match_patterns(self.get(beat.group_id), beat.may_describe)
        sends_assignment = self._must_tell_assignment(beat, before, member)
        return HeartbeatOutcome(
            member_id=member.member_id,
            member_epoch=member.member_epoch,
            heartbeat_interval_ms=self.settings.integer(beat.group_id, "consumer.heartbeat.interval.ms"),
            assigned=member.assigned.keys() if sends_assignment else None,
        )

    def _must_tell_assignment(self, beat: Heartbeat, before: ConsumerMember, member: ConsumerMember) -> bool:
        """Return whether the member may not know its assignment, and note what this heartbeat shows about that.

        A response can be lost, as when a client gives up on a broker that has stalled. If that response raised the
        member's epoch, the next heartbeat has the old one. Otherwise nothing shows the loss: librdkafka just repeats
        its request. So such an assignment is repeated until the member reports that it owns those partitions.
        """
        key = beat.group_id, member.member_id
        has_changed = before.assigned.keys() != member.assigned.keys()
        if beat.owned is not None and beat.owned == member.assigned.keys():
            self._unconfirmed.discard(key)
        elif has_changed and member.member_epoch == before.member_epoch:
            self._unconfirmed.add(key)
        has_missed_epoch = beat.member_epoch != before.member_epoch
        return beat.is_joining or beat.is_complete or has_changed or has_missed_epoch or key in self._unconfirmed

    def _draft_for(self, beat: Heartbeat) -> Draft[ConsumerGroup]:
        """Return a draft of the existing, new or upgraded group."""
        found = self._shard.groups.get(beat.group_id)
        if isinstance(found, ConsumerGroup):
            return Draft(found)
        if found is None and beat.member_epoch == JOIN_EPOCH:
            return Draft(ConsumerGroup(beat.group_id))
        if isinstance(found, ClassicGroup) and beat.member_epoch == JOIN_EPOCH:
            if found.is_empty:
                return Draft(ConsumerGroup(beat.group_id), found.tombstones())
            check_upgrade(found, self.settings.migration_policy, self.settings.max_size)
            records = upgrade_records(found, self.topics)
            return Draft(_group_from_records(beat.group_id, records), records)
        raise GroupIdNotFound(f"there is no consumer group {beat.group_id}")

    # -- leaving --------------------------------------------------------------------------------------------------

    def _leave(self, beat: Heartbeat) -> HeartbeatOutcome:
        leave(self, beat)
        return HeartbeatOutcome(member_id=beat.member_id, member_epoch=beat.member_epoch)

    def remove_all(self, group: ConsumerGroup, member_ids: Iterable[str]) -> None:
        """Remove members, and downgrade the group if only classic members remain."""
        draft = Draft(group)
        remove_members(draft, member_ids)
        if self.is_downgrade_due(draft.group):
            self.downgrade(draft, must_rebalance=True)
        else:
            decide_after_removal(draft, self.topics)
            self.commit(draft)

    def is_downgrade_due(self, group: ConsumerGroup) -> bool:
        """Return whether all members use the classic protocol, and the settings let them form a classic group."""
        fits = len(group.members) <= self.settings.max_classic_size
        return self.settings.migration_policy in DOWNGRADING and fits and group.has_only_classic_members()

    def downgrade(self, draft: Draft[ConsumerGroup], *, must_rebalance: bool) -> None:
        """Commit a draft as a classic group, whose generation is the group epoch before the draft."""
        generation_id = self.get(draft.group.group_id).group_epoch
        now_ms = self._services.clock.wall_ms()
        self._shard.commit([*draft.records, *downgrade_records(draft.group, generation_id, self.topics, now_ms)])
        classic = self._classic.get(draft.group.group_id)
        self._classic.start_sessions(classic)
        if must_rebalance and classic.can_rebalance():
            self._classic.prepare_rebalance(classic, "the last consumer protocol member left")

    # -- time -----------------------------------------------------------------------------------------------------

    def start_session(self, group_id: str, member: ConsumerMember) -> None:
        if member.classic is None:
            super().start_session(group_id, member)
        else:
            self.set_deadline(group_id, member.member_id, "session", member.classic.session_timeout_ms)

    def watch_revocation(self, group_id: str, before: ConsumerMember | None, member: ConsumerMember) -> None:
        """Classic members have a join timeout instead."""
        if member.classic is None or member.state is not MemberState.UNREVOKED_PARTITIONS:
            super().watch_revocation(group_id, before, member)

    # -- patterns -------------------------------------------------------------------------------------------------

    def _maybe_match_patterns(self, group: ConsumerGroup, may_describe: Callable[[str], bool]) -> None:
        """Schedule matching if a pattern is new, topics were created or the refresh interval has passed."""
        patterns = group.subscribed_patterns()
        if not patterns or group.group_id in self._matching:
            return
        known = [group.patterns[pattern] for pattern in patterns if pattern in group.patterns]
        last_ms = max((matched.timestamp_ms for matched in known), default=NEVER)
        elapsed_ms = abs(self._services.clock.wall_ms() - last_ms)  # the clock may have been set back
        has_new_topics = self._matched_versions.get(group.group_id, -1) < self.topics.new_topics_version
        is_old = elapsed_ms >= self._services.integer("group.consumer.regex.refresh.interval.ms")
        may_match = elapsed_ms > MIN_MATCH_INTERVAL_MS or group.is_match_requested
        group.is_match_requested = False
        if may_match and (len(known) < len(patterns) or has_new_topics or is_old):
            self._matching.add(group.group_id)
            self._shard.log.deadline(partial(self._match_patterns, group.group_id, may_describe)).set(0)

    def _match_patterns(self, group_id: str, may_describe: Callable[[str], bool]) -> None:
        self._matching.discard(group_id)
        group = self.find(group_id)
        if group is None:
            return
        draft = Draft(group)
        try:
            decide_patterns(draft, self.topics, self.topics.version, self._services.clock.wall_ms(), may_describe)
            self.commit(draft)
        except KafkaError as error:  # the next heartbeat tries again
            _log.warning("failed to resolve subscription patterns", extra={"group": group_id, "error": error})
        else:
            self._matched_versions[group_id] = self.topics.new_topics_version


def _group_from_records(group_id: str, records: Iterable[CoordinatorRecord]) -> ConsumerGroup:
    group = ConsumerGroup(group_id)
    for record in records:
        group.replay(record)
    return group
