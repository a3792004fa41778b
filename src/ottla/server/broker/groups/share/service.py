"""`ShareProtocol`: serves the share groups of one shard."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager

from ottla.errors import CoordinatorLoadInProgress
from ottla.model import TopicPartition
from ottla.server.broker.groups.classic.rebalance import GroupServices
from ottla.server.broker.groups.consumer.requests import HeartbeatOutcome
from ottla.server.broker.groups.group_settings import LiveGroupSettings
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.member_log import LEFT, log_join
from ottla.server.broker.groups.modern.draft import Draft, check_size
from ottla.server.broker.groups.modern.group import FIRST_EPOCH
from ottla.server.broker.groups.modern.member import JOIN_EPOCH, LEAVE_EPOCH
from ottla.server.broker.groups.modern.service import ModernProtocol
from ottla.server.broker.groups.shard import GroupShard
from ottla.server.broker.groups.share.group import ShareGroup, ShareMember
from ottla.server.broker.groups.share.heartbeat import ShareHeartbeat, decide_heartbeat, find_member
from ottla.server.broker.groups.share.offsets import CreateCalls, ShareOffsets, ShareProgress
from ottla.server.broker.runtime.time_slices import Steps


class ShareProtocol(ModernProtocol[ShareGroup, ShareMember]):
    """The steps return once their changes are durable, and raise the error for the client."""

    def __init__(
        self,
        shard: GroupShard,
        services: GroupServices,
        settings: LiveGroupSettings,
        topics: GroupTopics,
        create_calls: CreateCalls,
    ) -> None:
        super().__init__(ShareGroup, shard, services, settings, topics)
        self._offsets = ShareOffsets(shard, topics, create_calls)
        self._frozen: set[str] = set()

    def heartbeat(self, beat: ShareHeartbeat) -> Steps[HeartbeatOutcome]:
        if beat.member_epoch == LEAVE_EPOCH:
            group = self.get(beat.group_id)
            self.remove(group, group.get_member(beat.member_id).member_id, LEFT)
            outcome = HeartbeatOutcome(member_id=beat.member_id, member_epoch=LEAVE_EPOCH)
        else:
            outcome = self._join_or_reconcile(beat)
        yield from self._shard.log.wait_durable()
        return outcome

    def _join_or_reconcile(self, beat: ShareHeartbeat) -> HeartbeatOutcome:
        group_id = beat.group_id
        if group_id in self._frozen:
            raise CoordinatorLoadInProgress(f"the offsets of group {group_id} are being changed")
        is_new = beat.member_epoch == JOIN_EPOCH and group_id not in self._shard.groups
        draft = Draft(ShareGroup(group_id) if is_new else self.get(group_id))
        check_size(draft.group, beat.member_id, self._services.integer("group.share.max.size"))
        before, now_ms = find_member(draft.group, beat), self._services.clock.wall_ms()
        interval_ms = self.settings.integer(group_id, "share.assignment.interval.ms")
        reason = draft.group.explain_join(beat.member_id) if beat.member_epoch == JOIN_EPOCH else None
        member = decide_heartbeat(draft, before, beat, self.topics, interval_ms=interval_ms, now_ms=now_ms)
        self.commit(draft)
        if reason is not None:
            log_join(group_id, ShareGroup.TYPE, member, reason)
        self.start_session(group_id, member)
        self._offsets.initialize_missing(self.get(group_id))
        has_missed_response = beat.member_epoch != before.member_epoch
        has_changed = member.assigned != before.assigned
        sends_assignment = beat.subscribed_topics is not None or has_changed or has_missed_response
        return HeartbeatOutcome(
            member_id=member.member_id,
            member_epoch=member.member_epoch,
            heartbeat_interval_ms=self.settings.integer(group_id, "share.heartbeat.interval.ms"),
            assigned=member.assigned if sends_assignment else None,
        )

    def describe_offsets(
        self, group_id: str, partitions: Sequence[TopicPartition] | None = None
    ) -> Steps[dict[TopicPartition, ShareProgress]]:
        """Return start offsets and lag, by default for all of the group's partitions. Unknown ones are omitted."""
        if partitions is None:
            group = self.find(group_id)
            known = () if group is None else group.partitions.initialized
            partitions = sorted(TopicPartition(self.topics.name_of(one) or "", number) for one, number in known)
        return self._offsets.describe(group_id, partitions)

    def alter_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> Steps[set[TopicPartition]]:
        """Set start offsets, creating the group if necessary. Returns the partitions that exist."""

        def alter() -> Steps[set[TopicPartition]]:
            known = {partition: found for partition in offsets if (found := self._offsets.identify(partition))}
            if group_id not in self._shard.groups:
                if not known:
                    return set()
                self._shard.commit([ShareGroup(group_id).epoch_record(FIRST_EPOCH, 0)])
            with self._kept_empty(group_id) as group:
                if known:
                    yield from self._offsets.initialize(group, {found: offsets[key] for key, found in known.items()})
            return set(known)

        return self._offsets.exclusively(group_id, alter())

    def delete_offsets(self, group_id: str, names: Collection[str]) -> Steps[set[str]]:
        """Delete the state of whole topics. Returns those that had any."""

        def delete() -> Steps[set[str]]:
            with self._kept_empty(group_id) as group:
                with_state = group.partitions.topic_ids
                known = {one.topic_id: one.name for one in self.topics.find(names) if one.topic_id in with_state}
                yield from self._offsets.delete(group, frozenset(known))
            return set(known.values())

        return self._offsets.exclusively(group_id, delete())

    def delete_group(self, group_id: str) -> Steps[None]:
        def delete() -> Steps[None]:
            with self._kept_empty(group_id) as group:
                yield from self._offsets.delete(group, group.partitions.topic_ids)
                self._shard.commit(group.tombstones())

        return self._offsets.exclusively(group_id, delete())

    def forget_deleted_topics(self) -> None:
        self._shard.log.spawn_retrying(
            f"remove deleted topics from the share groups in {self._shard.log}",
            self._offsets.forget_deleted_topics,
        )

    @contextmanager
    def _kept_empty(self, group_id: str) -> Iterator[ShareGroup]:
        """Raise `NonEmptyGroup`, or make joining members retry during the block."""
        group = self.get(group_id)
        group.check_delete()
        self._frozen.add(group_id)
        try:
            yield group
        finally:
            self._frozen.remove(group_id)
