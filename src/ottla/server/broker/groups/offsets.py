"""`CommittedOffsets`: the committed offsets of one shard, changed by replay and when topics are deleted.

Offsets committed in a transaction stay pending until its marker arrives (KIP-447).
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from typing import Final, NamedTuple

from ottla.common.protocol.internal.framing import CoordinatorRecord, encode_coordinator_key
from ottla.common.protocol.internal.group_records import OffsetCommitKey, OffsetCommitValue
from ottla.common.protocol.internal.stored_offset import StoredOffset
from ottla.model import NO_LEADER_EPOCH, NO_OFFSET, NO_PRODUCER_ID, ZERO_TOPIC_ID, TopicPartition
from ottla.server.broker.runtime.peers import PartitionRef
from ottla.server.storage_interface import StateRecord

NO_EXPIRY: Final = -1
VALUE_VERSION: Final = 4
EXPIRING_VALUE_VERSION: Final = 1
"""The only value version with an expiry timestamp, which clients could set up to OffsetCommit v4."""


class CommittedOffset(NamedTuple):
    """A committed offset and its metadata.

    `record_offset` is its position in the log: between a plain and a transactional commit, the later record wins.
    """

    offset: int = NO_OFFSET
    leader_epoch: int = NO_LEADER_EPOCH
    metadata: str = ""
    commit_timestamp_ms: int = -1
    expire_timestamp_ms: int = NO_EXPIRY
    topic_id: bytes = bytes(16)
    record_offset: int = NO_OFFSET


NO_COMMITTED_OFFSET: Final = CommittedOffset()

type TopicOffsets = dict[int, CommittedOffset]
type GroupOffsets = dict[str, TopicOffsets]


class RemovedOffsets(NamedTuple):
    """One group's offsets of a deleted topic."""

    group_id: str
    topic: str
    partitions: Collection[int]
    lacks_id: bool
    """Whether one of them is stored without the topic's id."""


def offset_record(group_id: str, partition: TopicPartition, committed: CommittedOffset) -> CoordinatorRecord:
    """Return the record of a commit."""
    value = OffsetCommitValue(
        offset=committed.offset,
        leader_epoch=committed.leader_epoch,
        metadata=committed.metadata,
        commit_timestamp=committed.commit_timestamp_ms,
        expire_timestamp=committed.expire_timestamp_ms,
        topic_id=committed.topic_id,
    )
    version = VALUE_VERSION if committed.expire_timestamp_ms == NO_EXPIRY else EXPIRING_VALUE_VERSION
    return CoordinatorRecord(_key(group_id, partition), value, version)


def offset_tombstone(group_id: str, partition: TopicPartition) -> CoordinatorRecord:
    """Return the record that deletes an offset."""
    return CoordinatorRecord(_key(group_id, partition), None, -1)


def stored_tombstones(group_id: str, topic: str, partitions: Iterable[int]) -> list[StateRecord]:
    """Return many encoded `offset_tombstone` records quickly. Their keys differ only in the partition at the end."""
    prefix = encode_coordinator_key(_key(group_id, TopicPartition(topic, 0)))[:-4]
    return [StateRecord(prefix + number.to_bytes(4, signed=True), None) for number in partitions]


def _key(group_id: str, partition: TopicPartition) -> OffsetCommitKey:
    return OffsetCommitKey(group=group_id, topic=partition.topic, partition=partition.partition)


class CommittedOffsets:
    """Offsets by group, topic and partition."""

    __slots__ = ("_by_group", "_pending", "topics_without_id")

    def __init__(self) -> None:
        self._by_group: dict[str, GroupOffsets] = {}
        self._pending: dict[int, dict[str, GroupOffsets]] = {}  # by producer id
        self.topics_without_id: set[str] = set()  # of which some offset was stored without a topic id

    def find(self, group_id: str, topic: str, partition: int) -> CommittedOffset | None:
        return self._by_group.get(group_id, {}).get(topic, {}).get(partition)

    def of_group(self, group_id: str) -> Mapping[str, Mapping[int, CommittedOffset]]:
        """All offsets of a group, by topic and partition."""
        return self._by_group.get(group_id, {})

    def position(self, group_id: str, partition: PartitionRef) -> int | None:
        """Return the committed offset, or a lower pending one: its producer may have been told of the commit."""
        topic, number = partition.topic_partition
        committed = self.find(group_id, topic, number)
        if committed is None or committed.topic_id not in (partition.topic_id, ZERO_TOPIC_ID):
            return None
        pending = (groups.get(group_id, {}).get(topic, {}).get(number) for groups in self._pending.values())
        return min(one.offset for one in (committed, *pending) if one is not None)

    def positions(self, partitions: Collection[PartitionRef]) -> list[tuple[str, PartitionRef, int]]:
        """Return each group's `position` in each of these partitions in which it has one."""
        names = {partition.topic_partition.topic for partition in partitions}
        return [
            (group_id, partition, offset)
            for group_id, topics in self._by_group.items()
            if not topics.keys().isdisjoint(names)
            for partition in partitions
            if (offset := self.position(group_id, partition)) is not None
        ]

    def is_pending(self, group_id: str, topic: str, partition: int) -> bool:
        """Return whether an open transaction has committed an offset for this partition."""
        return any(partition in groups.get(group_id, {}).get(topic, {}) for groups in self._pending.values())

    def remove_topics(self, topics: Set[str]) -> Iterator[RemovedOffsets]:
        """Remove and yield all offsets of these topics. Takes no time per partition if they have topic ids."""
        suspects = self.topics_without_id & topics
        self.topics_without_id -= suspects
        for table in (self._by_group, *self._pending.values()):
            for group_id in [group_id for group_id, offsets in table.items() if not topics.isdisjoint(offsets)]:
                offsets = table[group_id]
                for topic in [topic for topic in offsets if topic in topics]:
                    removed = offsets.pop(topic)
                    lacks_id = topic in suspects and any(one.topic_id == ZERO_TOPIC_ID for one in removed.values())
                    yield RemovedOffsets(group_id, topic, removed, lacks_id)
                if not offsets:
                    del table[group_id]

    def partitions_of(self, group_id: str) -> list[TopicPartition]:
        """Return the partitions with a committed or pending offset."""
        tables = [self._by_group, *self._pending.values()]
        found = (
            TopicPartition(name, partition)
            for table in tables
            for name, partitions in table.get(group_id, {}).items()
            for partition in partitions
        )
        return list(dict.fromkeys(found))

    def of_deleted_topics(self, group_id: str, is_deleted: Callable[[bytes], bool]) -> list[TopicPartition]:
        """Return the partitions whose committed and pending offsets all have the ids of deleted topics."""
        tables = [table[group_id] for table in (self._by_group, *self._pending.values()) if group_id in table]
        topic_ids = {one.topic_id for table in tables for partitions in table.values() for one in partitions.values()}
        deleted = set(filter(is_deleted, topic_ids))
        if not deleted:
            return []
        return [
            TopicPartition(topic, number)
            for topic, number in self.partitions_of(group_id)
            if all(table[topic][number].topic_id in deleted for table in tables if number in table.get(topic, ()))
        ]

    def expirable(self, group_id: str) -> Iterator[tuple[TopicPartition, CommittedOffset]]:
        """The offsets of a group that no open transaction is about to replace."""
        for topic, partitions in self._by_group.get(group_id, {}).items():
            for partition, committed in partitions.items():
                if not self.is_pending(group_id, topic, partition):
                    yield TopicPartition(topic, partition), committed

    # -- replay ---------------------------------------------------------------------------------------------------

    def replay(
        self, record: CoordinatorRecord, *, record_offset: int = NO_OFFSET, producer_id: int = NO_PRODUCER_ID
    ) -> None:
        """Apply the record of a commit, or its tombstone; with a producer id it waits for the transaction's end."""
        key, value = record.key, record.value
        assert isinstance(key, OffsetCommitKey)
        partition = TopicPartition(key.topic, key.partition)
        if value is None:
            self.remove(key.group, partition)
            return
        assert isinstance(value, OffsetCommitValue)
        committed = CommittedOffset(
            value.offset,
            value.leader_epoch,
            value.metadata,
            value.commit_timestamp,
            value.expire_timestamp,
            value.topic_id if record.version >= VALUE_VERSION else ZERO_TOPIC_ID,  # as a load would find it
            record_offset,
        )
        table = self._by_group if producer_id == NO_PRODUCER_ID else self._pending.setdefault(producer_id, {})
        table.setdefault(key.group, {}).setdefault(key.topic, {})[key.partition] = committed
        if committed.topic_id == ZERO_TOPIC_ID:
            self.topics_without_id.add(key.topic)

    def replay_stored(self, stored: StoredOffset, *, record_offset: int, producer_id: int = NO_PRODUCER_ID) -> None:
        """Apply a commit record during loading; like `replay`, without building messages."""
        group_id, topic, number, offset, leader_epoch, metadata, commit_timestamp_ms, topic_id = stored
        committed = CommittedOffset(
            offset, leader_epoch, metadata, commit_timestamp_ms, NO_EXPIRY, topic_id, record_offset
        )
        table = self._by_group if producer_id == NO_PRODUCER_ID else self._pending.setdefault(producer_id, {})
        topics = table.get(group_id)
        if topics is None:
            topics = table[group_id] = {}
        partitions = topics.get(topic)
        if partitions is None:
            partitions = topics[topic] = {}
        partitions[number] = committed
        if topic_id == ZERO_TOPIC_ID:
            self.topics_without_id.add(topic)

    def replay_end_of_transaction(self, producer_id: int, *, is_commit: bool) -> list[str]:
        """Commit or discard a transaction's pending offsets; return the affected groups."""
        pending = self._pending.pop(producer_id, {})
        if is_commit:
            for group_id, topics in pending.items():
                for topic, partitions in topics.items():
                    table = self._by_group.setdefault(group_id, {}).setdefault(topic, {})
                    for partition, committed in partitions.items():
                        if partition not in table or table[partition].record_offset < committed.record_offset:
                            table[partition] = committed
        return list(pending)

    def remove(self, group_id: str, partition: TopicPartition) -> None:
        """Remove a partition's committed and pending offsets."""
        for table in (self._by_group, *self._pending.values()):
            topics = table.get(group_id)
            if topics is None or partition.topic not in topics:
                continue
            topics[partition.topic].pop(partition.partition, None)
            if not topics[partition.topic]:
                del topics[partition.topic]
            if not topics:
                del table[group_id]


class OffsetToCommit(NamedTuple):
    """One offset of a commit request."""

    partition: TopicPartition
    offset: int
    leader_epoch: int
    metadata: str
    topic_id: bytes


class ExpiryRule(NamedTuple):
    """The retention period and the current time."""

    retention_ms: int
    now_ms: int

    def is_over(self, committed: CommittedOffset, retention_start_ms: int) -> bool:
        """Return whether an offset has expired. A client-set expiry overrides the retention period."""
        if committed.expire_timestamp_ms != NO_EXPIRY:
            return self.now_ms >= committed.expire_timestamp_ms
        return self.now_ms - retention_start_ms >= self.retention_ms
