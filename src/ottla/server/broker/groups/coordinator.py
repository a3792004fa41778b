"""`GroupCoordinator`: routes each group request to the group's shard and protocol.

A group belongs to the `__consumer_offsets` partition given by Kafka's hash of its id. Without a loaded shard, requests
fail with `NotCoordinator`; the client's next FindCoordinator creates the topic if it is missing.

To add a group type, implement `group.Group` and add a protocol class to `_Protocols` that registers its record types
with the shard.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from ottla.errors import (
    GroupIdNotFound,
    InconsistentGroupProtocol,
    InvalidGroupId,
    InvalidSessionTimeout,
    KafkaError,
    UnknownMemberId,
)
from ottla.model import OFFSETS_TOPIC, ProducerIdentity, TopicPartition, TxnMarker
from ottla.server.broker.groups.classic.group import ClassicGroup
from ottla.server.broker.groups.classic.rebalance import ClassicProtocol, GroupServices
from ottla.server.broker.groups.classic.requests import (
    JoinOutcome,
    JoinReply,
    JoinRequest,
    LeaveOutcome,
    LeavingMember,
    SyncOutcome,
    SyncReply,
    SyncRequest,
)
from ottla.server.broker.groups.consumer.classic_members import ClassicMembers
from ottla.server.broker.groups.consumer.describe import DescribedConsumerGroup, describe_consumer_group
from ottla.server.broker.groups.consumer.group import ConsumerGroup
from ottla.server.broker.groups.consumer.requests import Heartbeat, HeartbeatOutcome, check_heartbeat
from ottla.server.broker.groups.consumer.service import ConsumerProtocol
from ottla.server.broker.groups.group import Group, GroupType, MemberClaim
from ottla.server.broker.groups.group_settings import GROUP_VERSION, STREAMS_VERSION, LiveGroupSettings
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.member_log import RESTORED
from ottla.server.broker.groups.offset_commits import OffsetCommits, OnExpired, Outcomes
from ottla.server.broker.groups.offsets import NO_EXPIRY, CommittedOffset, OffsetToCommit
from ottla.server.broker.groups.shard import GroupShard
from ottla.server.broker.groups.share.offsets import CreateCalls
from ottla.server.broker.groups.share.service import ShareProtocol
from ottla.server.broker.groups.streams.group import StreamsGroup
from ottla.server.broker.groups.streams.requests import StreamsHeartbeat, StreamsOutcome
from ottla.server.broker.groups.streams.service import StreamsProtocol
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.restore_mark import read_restore_mark
from ottla.server.broker.read_only import refuse_change
from ottla.server.broker.runtime.shards import ShardLog, ShardServices, ShardSet
from ottla.server.broker.runtime.time_slices import Steps, run_to_completion


@dataclass(frozen=True, slots=True)
class _Protocols:
    """A shard and the protocol implementations that operate on it."""

    shard: GroupShard
    classic: ClassicProtocol
    consumer: ConsumerProtocol
    share: ShareProtocol
    streams: StreamsProtocol
    offset_commits: OffsetCommits
    classic_members: ClassicMembers
    """Consumer group members that use the classic protocol."""

    def load(self) -> Steps[None]:
        return self.shard.load()

    def close(self) -> None:
        self.shard.close()


class GroupCoordinator:
    """Serves this broker's groups.

    Methods that return `Steps` end once their result is durable, or raise `NotCoordinator`. JoinGroup and SyncGroup
    wait for other members, so they reply by callback.
    """

    def __init__(
        self,
        *,
        runtime: ShardServices,
        services: GroupServices,
        metadata: MetadataView,
        share_calls: CreateCalls,
        on_expired: OnExpired = lambda group_id, offsets: None,
        is_read_only: bool = False,
    ) -> None:
        """With `is_read_only`, groups work as usual but offsets are never committed, deleted or expired."""
        self._is_read_only = is_read_only
        self._metadata = metadata
        self._services = services
        self._share_calls = share_calls
        self._on_expired = on_expired
        self._settings = LiveGroupSettings(metadata, services.settings)
        self._topics = GroupTopics(metadata)
        self.shards = ShardSet(OFFSETS_TOPIC, runtime, self._create_shard, self._on_load)

    # -- shards ---------------------------------------------------------------------------------------------------

    def _create_shard(self, log: ShardLog) -> _Protocols:
        shard = GroupShard(log, make_simple_group=ClassicGroup)
        classic = ClassicProtocol(shard, self._services)
        consumer = ConsumerProtocol(shard, self._services, self._settings, self._topics, classic)
        share = ShareProtocol(shard, self._services, self._settings, self._topics, self._share_calls)
        streams = StreamsProtocol(shard, self._services, self._settings, self._topics)
        offset_commits = OffsetCommits(shard, self._services, self._topics, self._on_expired)
        if not self._is_read_only:
            shard.on_loaded(offset_commits.schedule_expiry)
        return _Protocols(
            shard, classic, consumer, share, streams, offset_commits, ClassicMembers(shard, self._services, consumer)
        )

    def _on_load(self, protocols: _Protocols) -> Steps[None]:
        yield from self._drop_restored_members(protocols)
        protocols.share.forget_deleted_topics()
        yield from protocols.offset_commits.forget_missing_topics()

    def _drop_restored_members(self, protocols: _Protocols) -> Steps[None]:
        """Empty the groups that are unchanged since before a restore. Their members would commit lost positions."""
        first_epoch = read_restore_mark(self._metadata).first_group_epoch
        if not 0 < first_epoch <= protocols.shard.log.epoch:  # never restored, or the topic is newer than the restore
            return
        for group_id, epoch in protocols.shard.stored_epochs.items():
            if epoch < first_epoch:
                for protocol in (protocols.classic, protocols.consumer, protocols.share, protocols.streams):
                    protocol.empty(group_id, RESTORED)
                yield

    def find(self, group_id: str) -> Group | None:
        """Return a group of any type, or None. Raises `NotCoordinator`."""
        return self.shards.for_key(group_id).shard.groups.get(group_id)

    def _get(self, group_id: str) -> Group:
        group = self.find(group_id)
        if group is None:
            raise GroupIdNotFound(f"Group {group_id} not found.")
        return group

    def groups(self) -> Iterator[Group]:
        """Iterate over the groups of all loaded shards."""
        return (group for protocols in self.shards.loaded() for group in protocols.shard.groups.values())

    # -- classic members ------------------------------------------------------------------------------------------

    def join(self, request: JoinRequest, reply: JoinReply) -> None:
        """Handle JoinGroup; `reply` is called when the next generation starts."""
        try:
            self._check_join(request)
        except KafkaError as error:
            reply(JoinOutcome(member_id=request.member_id, error=error))
            return
        try:
            protocols = self.shards.for_key(request.group_id)
            group = self._consumer_group_to_join(protocols, request)
        except UnknownMemberId as error:
            reply(JoinOutcome(member_id=request.member_id, error=error))
            return
        except KafkaError as error:
            reply(JoinOutcome(member_id="", error=error))
            return
        if not isinstance(protocols.shard.groups.get(request.group_id), ClassicGroup | ConsumerGroup | None):
            reply(JoinOutcome(member_id="", error=InconsistentGroupProtocol()))
            return
        if group is None:
            protocols.classic.join(request, reply)
        else:
            protocols.classic_members.join(group, request, reply)

    def _consumer_group_to_join(self, protocols: _Protocols, request: JoinRequest) -> ConsumerGroup | None:
        """Return the consumer group that a classic member joins. An empty consumer or streams group is replaced."""
        group_id = request.group_id
        group = protocols.consumer.find(group_id) or protocols.streams.find(group_id)
        if group is not None and group.is_empty:
            if request.member_id:  # a former member creates no classic group, so the offsets would have no group
                raise UnknownMemberId
            protocols.shard.commit(group.tombstones())
        return protocols.consumer.find(group_id)

    def sync(self, request: SyncRequest, reply: SyncReply) -> None:
        """Handle SyncGroup; `reply` is called once the leader has sent the assignment."""
        try:
            protocols = self._protocols_for_member(request.group_id)
        except KafkaError as error:
            reply(SyncOutcome(error=error))
            return
        group = protocols.consumer.find(request.group_id)
        if group is None:
            protocols.classic.sync(request, reply)
        else:
            protocols.classic_members.sync(group, request, reply)

    def heartbeat(self, group_id: str, member_id: str, group_instance_id: str | None, generation_id: int) -> None:
        """Handle Heartbeat. Raises the error to return to the member."""
        protocols = self._protocols_for_member(group_id)
        group = protocols.consumer.find(group_id)
        if group is None:
            protocols.classic.heartbeat(group_id, member_id, group_instance_id, generation_id)
        else:
            protocols.classic_members.heartbeat(group, member_id, group_instance_id, generation_id)

    def leave(self, group_id: str, leaving: Sequence[LeavingMember]) -> Steps[list[LeaveOutcome]]:
        """Handle LeaveGroup. Raises request-level errors, and returns those of members."""
        protocols = self._protocols_for_member(group_id)
        group = protocols.consumer.find(group_id)
        if group is None:
            outcomes = protocols.classic.leave(group_id, leaving)
        else:
            outcomes = protocols.classic_members.leave(group, leaving)
        yield from protocols.shard.log.wait_durable()
        return outcomes

    def _check_join(self, request: JoinRequest) -> None:
        """Validate the parts of the request that do not depend on the group."""
        if not request.group_id:
            raise InvalidGroupId("the group id must not be empty")
        shortest = self._services.integer("group.min.session.timeout.ms")
        longest = self._services.integer("group.max.session.timeout.ms")
        if not shortest <= request.session_timeout_ms <= longest:
            raise InvalidSessionTimeout(
                f"session timeout of {request.session_timeout_ms} ms is not between {shortest} and {longest} ms"
            )

    def _protocols_for_member(self, group_id: str) -> _Protocols:
        if not group_id:
            raise InvalidGroupId("the group id must not be empty")
        return self.shards.for_key(group_id)

    # -- members of consumer groups -------------------------------------------------------------------------------

    def consumer_heartbeat(self, beat: Heartbeat) -> Steps[HeartbeatOutcome]:
        """Handle ConsumerGroupHeartbeat. Raises the error for the member."""
        self._settings.check_protocol_is_served(GroupType.CONSUMER, GROUP_VERSION)
        check_heartbeat(beat, self._settings.assignors)
        protocols = self.shards.for_key(beat.group_id)
        outcome = protocols.consumer.heartbeat(beat)
        yield from protocols.shard.log.wait_durable()
        return outcome

    def describe_consumer(self, group_id: str) -> DescribedConsumerGroup:
        """Describe a consumer group.

        Raises `GroupIdNotFound` (also for another group type), `NotCoordinator`, or `UnsupportedVersion` if the
        consumer protocol is disabled.
        """
        self._settings.check_protocol_is_served(GroupType.CONSUMER, GROUP_VERSION)
        if not group_id:
            raise InvalidGroupId
        return describe_consumer_group(
            self.shards.for_key(group_id).consumer.get(group_id), self._topics, self._settings
        )

    # -- streams and share groups ---------------------------------------------------------------------------------

    def streams_heartbeat(self, beat: StreamsHeartbeat) -> Steps[StreamsOutcome]:
        """Handle StreamsGroupHeartbeat and wait until the result is durable. Raises the error for the member."""
        self._settings.check_protocol_is_served(GroupType.STREAMS, STREAMS_VERSION)
        beat.check()
        return (yield from self.shards.for_key(beat.group_id).streams.heartbeat(beat))

    def describe_streams(self, group_id: str) -> StreamsGroup:
        """Return a streams group. Raises as `describe_consumer`."""
        self._settings.check_protocol_is_served(GroupType.STREAMS, STREAMS_VERSION)
        return self._protocols_for_member(group_id).streams.get(group_id)

    def share(self, group_id: str) -> ShareProtocol:
        """Return what serves a share group. Raises `UnsupportedVersion`, `InvalidGroupId`, or as `ShardSet.get`."""
        self._settings.check_share_groups_are_served()
        return self._protocols_for_member(group_id).share

    def on_topics_changed(self, *, are_new: bool) -> None:
        """Note that topics were created (`are_new`), deleted or given more partitions."""
        self._topics.on_topics_changed(are_new=are_new)

    # -- offsets --------------------------------------------------------------------------------------------------

    def commit_offsets(
        self,
        group_id: str,
        claim: MemberClaim,
        offsets: Sequence[OffsetToCommit],
        *,
        expire_timestamp_ms: int = NO_EXPIRY,
        producer: ProducerIdentity | None = None,
    ) -> Steps[Outcomes]:
        """Commit offsets, which are appended before the first yield. Returns and raises as `OffsetCommits.commit`."""
        if self._is_read_only:
            raise refuse_change()
        protocols = self.shards.for_key(group_id)
        outcomes = protocols.offset_commits.commit(
            group_id, claim, offsets, expire_timestamp_ms=expire_timestamp_ms, producer=producer
        )
        yield from protocols.shard.log.wait_durable()
        return outcomes

    def expire_offsets(self, *, keeps_groups_without_offsets: bool) -> None:
        """Run the periodic check for expired offsets now, as `OffsetCommits.expire` describes."""
        if not self._is_read_only:
            for protocols in self.shards.loaded():
                protocols.offset_commits.expire(keeps_groups_without_offsets=keeps_groups_without_offsets)

    def offsets_partition(self, group_id: str) -> TopicPartition:
        """Return the partition that stores a group's offsets. Raises `InvalidGroupId`, or as `ShardSet.get`."""
        return TopicPartition(*self._protocols_for_member(group_id).shard.log.shard)

    def end_transaction(self, partition: int, marker: TxnMarker, done: Callable[[KafkaError | None], None]) -> None:
        """Append a marker through its shard, and call `done` once it is durable. Raises if it is not appended."""
        shard = self.shards.get(partition).shard
        shard.end_transaction(marker)
        shard.when_durable(done)

    def check_offset_fetch(self, group_id: str, claim: MemberClaim) -> None:
        """Raise if the claimed member may not fetch the group's offsets."""
        group = self.find(group_id)
        if group is not None:
            group.check_offset_fetch(claim)

    def committed_offset(self, group_id: str, partition: TopicPartition) -> CommittedOffset | None:
        """Return a group's committed offset, or None."""
        return self.shards.for_key(group_id).shard.offsets.find(group_id, partition.topic, partition.partition)

    def committed_offsets(self, group_id: str) -> Mapping[str, Mapping[int, CommittedOffset]]:
        """Return all offsets of a group, by topic and partition."""
        return self.shards.for_key(group_id).shard.offsets.of_group(group_id)

    def is_offset_pending(self, group_id: str, partition: TopicPartition) -> bool:
        """Return whether an open transaction has committed an offset for this partition."""
        return self.shards.for_key(group_id).shard.offsets.is_pending(group_id, partition.topic, partition.partition)

    def wait_durable(self, group_id: str) -> Steps[None]:
        """Wait until all records appended to the group's shard so far are durable."""
        return self.shards.for_key(group_id).shard.log.wait_durable()

    def delete_offsets(self, group_id: str, partitions: Sequence[TopicPartition]) -> Steps[Outcomes]:
        """Delete offsets and return one outcome per partition. Raises group-level errors."""
        protocols = self._protocols_for_member(group_id)
        if self._is_read_only:
            raise refuse_change()
        outcomes = protocols.offset_commits.delete(self._get(group_id), partitions)
        yield from protocols.shard.log.wait_durable()
        return outcomes

    # -- groups as a whole ----------------------------------------------------------------------------------------

    def list_groups(self, states: Iterable[str] = (), types: Iterable[str] = ()) -> list[Group]:
        """Return the groups that match the case-insensitive filters."""
        wanted_states = {state.lower() for state in states}
        wanted_types = {group_type.lower() for group_type in types}
        return [
            group
            for group in self.groups()
            if (not wanted_states or group.state_name.lower() in wanted_states)
            and (not wanted_types or group.group_type.lower() in wanted_types)
        ]

    def describe_classic(self, group_id: str) -> ClassicGroup:
        """Return a classic group. Raises `GroupIdNotFound` (also for another group type) or `NotCoordinator`."""
        group = self._get(group_id)
        if not isinstance(group, ClassicGroup):
            raise GroupIdNotFound(f"group {group_id} is not a classic group")
        return group

    def delete_group(self, group_id: str) -> Steps[None]:
        """Delete an empty group and its offsets. Raises `GroupIdNotFound` or `NonEmptyGroup`."""
        if self._is_read_only:
            raise refuse_change()
        protocols, group = self.shards.for_key(group_id), self._get(group_id)
        if group.group_type is GroupType.SHARE:
            yield from protocols.share.delete_group(group_id)
        else:
            protocols.offset_commits.delete_group(group)
            yield from protocols.shard.log.wait_durable()

    def forget_topics(self, topics: Iterable[str]) -> None:
        """Delete all groups' offsets for deleted topics."""
        names = frozenset(topics)
        for protocols in self.shards.loaded():
            protocols.offset_commits.forget_topics(names)
            protocols.share.forget_deleted_topics()

    def write_tombstones(self) -> None:
        """Store the deletion of all forgotten offsets now, before a shutdown."""
        for protocols in self.shards.loaded():
            with suppress(KafkaError):  # the next load forgets them again
                run_to_completion(protocols.offset_commits.write_tombstones())
