"""`OffsetCommits`: commits, deletes and expires the offsets of one shard.

The group decides who may commit and which offsets are still needed. Outcomes are in request order and are delivered
once durable.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from typing import Final

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.common.system.pauses import extend_retention
from ottla.errors import (
    GroupIdNotFound,
    GroupSubscribedToTopic,
    IllegalGeneration,
    InvalidCommitOffsetSize,
    KafkaError,
    OffsetMetadataTooLarge,
    RecordListTooLarge,
    UnknownTopicOrPartition,
)
from ottla.model import ZERO_TOPIC_ID, ProducerIdentity, TopicPartition
from ottla.server.broker.groups.classic.rebalance import GroupServices
from ottla.server.broker.groups.group import Group, MemberClaim
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.offsets import (
    NO_EXPIRY,
    CommittedOffset,
    ExpiryRule,
    OffsetToCommit,
    offset_record,
    offset_tombstone,
    stored_tombstones,
)
from ottla.server.broker.groups.shard import GroupShard
from ottla.server.broker.runtime.shards import RECORDS_PER_STEP
from ottla.server.broker.runtime.time_slices import Steps

MINUTE_MS: Final = 60_000
_log = logging.getLogger(__name__)

MAX_LOGGED_TOPICS: Final = 20
RECORDS_PER_BATCH: Final = 5_000
"""The most tombstones per batch during cleanup."""
GROUPS_PER_STEP: Final = 16

type Outcomes = list[KafkaError | None]
type OnExpired = Callable[[str, Mapping[TopicPartition, int]], None]
"""Takes a group id and the offsets that have just expired."""


class OffsetCommits:
    """The offsets of one shard's groups."""

    __slots__ = ("_deleted", "_expiry", "_on_expired", "_services", "_shard", "_topics", "_unwritten")

    def __init__(self, shard: GroupShard, services: GroupServices, topics: GroupTopics, on_expired: OnExpired) -> None:
        self._shard = shard
        self._services = services
        self._topics = topics
        self._on_expired = on_expired
        self._deleted: set[str] = set()
        """The deleted topics whose offsets are still in memory."""
        self._unwritten: dict[str, list[tuple[str, Collection[int]]]] = {}
        """By group, the topics and partitions whose offsets are gone from memory but have no tombstones yet."""
        self._expiry = shard.log.deadline(self.expire)

    # -- requests ---------------------------------------------------------------------------------------------------

    def commit(
        self,
        group_id: str,
        claim: MemberClaim,
        offsets: Sequence[OffsetToCommit],
        *,
        expire_timestamp_ms: int = NO_EXPIRY,
        producer: ProducerIdentity | None = None,
    ) -> Outcomes:
        """Commit offsets, in `producer`'s transaction if given, and return one outcome per offset.

        Raises the errors of `Group.check_offset_commit`. A member of an unknown group gets `GroupIdNotFound`, or
        `IllegalGeneration` in request versions that predate KIP-848.
        """
        group = self._shard.groups.get(group_id)
        if group is not None:
            group.check_offset_commit(claim, is_transactional=producer is not None)
            group.check_committed_partitions(claim, offsets)
            if producer is None:
                group.touch(claim.member_id)
        elif claim.epoch >= 0:
            if not claim.knows_member_epochs:
                raise IllegalGeneration
            raise GroupIdNotFound(f"group {group_id} not found")
        elif producer is not None:
            self._shard.ensure_group(group_id)  # even if every offset is rejected, as in Kafka
        max_metadata_bytes = self._services.integer("offset.metadata.max.bytes")
        outcomes: Outcomes = [
            OffsetMetadataTooLarge() if len(one.metadata) > max_metadata_bytes else None for one in offsets
        ]
        for index, one in enumerate(offsets):
            if self._is_deleted(one.topic_id):  # while the request waited
                outcomes[index] = UnknownTopicOrPartition()
        now_ms = self._services.clock.wall_ms()
        self._commit(
            group_id,
            [
                offset_record(
                    group_id,
                    one.partition,
                    CommittedOffset(
                        one.offset, one.leader_epoch, one.metadata, now_ms, expire_timestamp_ms, one.topic_id
                    ),
                )
                for one, refusal in zip(offsets, outcomes, strict=True)
                if refusal is None
            ],
            producer,
        )
        return outcomes

    def delete(self, group: Group, partitions: Sequence[TopicPartition]) -> Outcomes:
        """Delete offsets, except those of subscribed topics. Raises group-level errors."""
        group.check_offset_delete()
        outcomes: Outcomes = [
            GroupSubscribedToTopic() if group.is_subscribed_to(partition.topic) else None for partition in partitions
        ]
        known = set(self._shard.offsets.partitions_of(group.group_id))
        self._commit(
            group.group_id,
            [
                offset_tombstone(group.group_id, partition)
                for partition, refusal in zip(partitions, outcomes, strict=True)
                if refusal is None and partition in known
            ],
        )
        return outcomes

    def delete_group(self, group: Group) -> None:
        """Delete an empty group and its offsets. Raises `NonEmptyGroup` or `NotCoordinator`."""
        group.check_delete()
        partitions = self._shard.offsets.partitions_of(group.group_id)
        tombstones = [offset_tombstone(group.group_id, partition) for partition in partitions]
        self._commit(group.group_id, [*tombstones, *group.tombstones()])

    def _commit(
        self, group_id: str, records: Sequence[CoordinatorRecord], producer: ProducerIdentity | None = None
    ) -> None:
        """Append a request's records. Raises the error to return to the client."""
        self._shard.apply_deferred()
        if group_id in self._unwritten:  # written later, they could delete these offsets
            self._write_tombstones_of([group_id])
        try:
            if producer is None:
                self._shard.commit(records)
            else:
                self._shard.commit_transactional(records, producer)
        except RecordListTooLarge as error:
            raise InvalidCommitOffsetSize(error.message) from error

    # -- cleanup ----------------------------------------------------------------------------------------------------

    def forget_topics(self, topics: Set[str]) -> None:
        """Forget the offsets of deleted topics, even on a full disk: a new topic must not inherit them.

        All shards at once would stall the broker, so each does it in the background, or before its next request.
        """
        self._deleted |= topics
        self._shard.deferred = self._remove_deleted
        if self._shard.has_offsets_without_id(topics):
            self._shard.apply_deferred()
        self._schedule_tombstones()

    def _remove_deleted(self) -> None:
        topics, self._deleted = self._deleted, set()
        urgent: dict[str, None] = {}  # a dict as an ordered set
        for group_id, topic, partitions, lacks_id in self._shard.offsets.remove_topics(topics):
            self._unwritten.setdefault(group_id, []).append((topic, partitions))
            if lacks_id:  # a load after a crash could not tell them from the offsets of a new topic
                urgent[group_id] = None
        with suppress(KafkaError):  # the background task retries and reports it
            self._write_tombstones_of(list(urgent))

    def forget_missing_topics(self) -> Steps[None]:
        """Like `forget_topics`, for the topic ids that no longer exist. A loading shard has missed their deletion."""
        version = None
        while version != self._topics.version:  # a topic may be deleted between steps
            version = self._topics.version
            for group_id in list(self._shard.groups):
                for partition in self._shard.offsets.of_deleted_topics(group_id, self._is_deleted):
                    self._shard.offsets.remove(group_id, partition)
                    self._unwritten.setdefault(group_id, []).append((partition.topic, [partition.partition]))
                yield
        self._schedule_tombstones()

    def _is_deleted(self, topic_id: bytes) -> bool:
        return topic_id != ZERO_TOPIC_ID and self._topics.name_of(topic_id) is None

    def _schedule_tombstones(self) -> None:
        if self._unwritten or self._deleted:
            log = self._shard.log
            log.run_in_background(f"delete the offsets of deleted topics in {log}", self.write_tombstones)

    def write_tombstones(self) -> Steps[None]:
        """Store the deletion of the forgotten offsets. Raises `KafkaError`."""
        while self._unwritten or self._deleted:
            self._shard.apply_deferred()
            group_ids, count = [], 0
            for group_id, entries in self._unwritten.items():
                group_ids.append(group_id)
                count += sum(len(partitions) for _, partitions in entries)
                if count >= RECORDS_PER_STEP:
                    break
            self._write_tombstones_of(group_ids)
            yield

    def _write_tombstones_of(self, group_ids: Sequence[str]) -> None:
        entries = ((group_id, *entry) for group_id in group_ids for entry in self._unwritten[group_id])
        # A partition may have had both a committed and a pending offset.
        records = dict.fromkeys(record for entry in entries for record in stored_tombstones(*entry))
        _write_in_batches(list(records), self._shard.log.append)
        for group_id in group_ids:
            del self._unwritten[group_id]

    def schedule_expiry(self) -> None:
        """Schedule the next periodic check for expired offsets."""
        self._expiry.set(self._services.integer("offsets.retention.check.interval.ms"))

    def expire(self, *, keeps_groups_without_offsets: bool = False) -> None:
        """Delete expired offsets in the background, and empty groups that have none left. Start a new interval.

        With `keeps_groups_without_offsets`, an empty group stays if it had no offsets to begin with.
        """
        shard = self._shard

        def attempt() -> Steps[None]:
            group_ids = filter(shard.offsets.of_group, shard.groups) if keeps_groups_without_offsets else shard.groups
            return self._expire_groups(list(group_ids))

        self.schedule_expiry()
        if shard.groups:
            shard.log.run_in_background(f"delete expired offsets in {shard.log}", attempt)

    def _expire_groups(self, group_ids: list[str]) -> Steps[None]:
        for start in range(0, len(group_ids), GROUPS_PER_STEP):
            self._delete_expired(filter(None, map(self._shard.groups.get, group_ids[start : start + GROUPS_PER_STEP])))
            yield

    def _delete_expired(self, groups: Iterable[Group]) -> None:
        retention_ms = self._services.integer("offsets.retention.minutes") * MINUTE_MS
        now_ms = self._services.clock.wall_ms()
        rule = ExpiryRule(extend_retention(retention_ms, now_ms, self._services.pauses), now_ms)
        found = [(group, self._expired_offsets(group, rule)) for group in groups]
        try:
            records = [record for group, expired in found for record in self._tombstones(group, expired)]
            _write_in_batches(records, self._shard.commit)
        finally:  # some batches may have been written before an error
            for group, expired in found:
                self._report_expiry(group, expired)

    def _expired_offsets(self, group: Group, rule: ExpiryRule) -> dict[TopicPartition, int]:
        kept = {topic for topic in self._shard.offsets.of_group(group.group_id) if self._is_required(group, topic)}
        return {
            partition: committed.offset
            for partition, committed in self._shard.offsets.expirable(group.group_id)
            if not group.is_subscribed_to(partition.topic)
            and partition.topic not in kept
            and (start_ms := group.retention_start_ms(committed.commit_timestamp_ms)) is not None
            and rule.is_over(committed, start_ms)
        }

    def _is_required(self, group: Group, topic: str) -> bool:
        image = self._topics.by_name(topic)
        if image is None:
            return False
        return group.group_id in self._services.settings.log_config(image.configs).ottla_required_groups

    def _tombstones(self, group: Group, expired: Collection[TopicPartition]) -> list[CoordinatorRecord]:
        offsets, group_id = self._shard.offsets, group.group_id
        records = [offset_tombstone(group_id, partition) for partition in expired]
        if group.may_expire and len(expired) == len(offsets.partitions_of(group_id)):
            records += group.tombstones()
        return records

    def _report_expiry(self, group: Group, expired: Mapping[TopicPartition, int]) -> None:
        group_id = group.group_id
        if expired and (deleted := set(expired).difference(self._shard.offsets.partitions_of(group_id))):
            topics = sorted({partition.topic for partition in deleted})
            listed = ",".join(topics[:MAX_LOGGED_TOPICS]) + ",..." * (len(topics) > MAX_LOGGED_TOPICS)
            cause = "the group had no members" if group.is_empty else "no member subscribed to their topics"
            _log.info(
                "committed offsets expired",
                extra={
                    "group": group_id,
                    "partitions": len(deleted),
                    "topics": listed,
                    "reason": f"{cause}, and offsets.retention.minutes has passed",
                },
            )
            self._on_expired(
                group_id, {one: offset for one, offset in expired.items() if one in deleted and offset >= 0}
            )
        if group_id not in self._shard.groups:
            _log.info("deleted a group without members or offsets", extra={"group": group_id})


def _write_in_batches[T](records: list[T], write: Callable[[list[T]], object]) -> None:
    """Write records in batches that fit into a segment, removing them from the list. Raises `KafkaError`."""
    count = RECORDS_PER_BATCH
    while records:
        try:
            write(records[:count])
        except RecordListTooLarge:
            if count == 1:
                raise
            count //= 2
        else:
            del records[:count]
