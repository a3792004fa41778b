"""`ShareShard`: the share partitions stored in one `__share_group_state` partition.

Each has a snapshot record followed by updates, so the topic cannot be compacted. Instead, the shard periodically writes
new snapshots and deletes the records before them.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import NamedTuple

from ottla.common.clock import Clock
from ottla.common.config.current_config import CurrentConfig
from ottla.common.protocol.internal import share_state_records as stored
from ottla.common.protocol.internal.framing import (
    RawCoordinatorRecord,
    decode_share_record,
    encode_coordinator_key,
    encode_versioned,
)
from ottla.common.protocol.primitives import DecodeError
from ottla.model import TopicId
from ottla.server.broker.runtime.peers import PartitionRef
from ottla.server.broker.runtime.shards import ShardLog
from ottla.server.broker.runtime.share_state import UNSET, ShareKey, ShareState, StateRun, merge_runs
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.storage_interface import Shard, StateBatch, StateRecord


class ShareServices(NamedTuple):
    """The dependencies of a shard."""

    clock: Clock
    settings: CurrentConfig
    has_topic: Callable[[TopicId], bool]
    delete_records: Callable[[Shard, int], Steps[None]]
    is_read_only: bool


@dataclass(slots=True)
class _StateEntry:
    state: ShareState
    snapshot_epoch: int = 0
    created_ms: int = 0
    updates: int = 0
    """Since the snapshot."""
    update_key: bytes = b""
    is_used: bool = False


class ShareShard:
    """Stores state. The methods that change it raise as `ShardLog.append`."""

    def __init__(self, log: ShardLog, services: ShareServices) -> None:
        self.log = log
        self._services = services
        self._entries: dict[ShareKey, _StateEntry] = {}
        self._record_count = 0
        self._end_offset = 0
        self._obsolete_below = 0  # until those records are deleted
        self._pruning = log.deadline(lambda: log.spawn_retrying(f"prune {log}", self._prune))
        self._max_updates = services.settings.values.integer("share.coordinator.snapshot.update.records.per.snapshot")

    def load(self) -> Steps[None]:
        yield from self.log.read(self._replay)
        if self._record_count and not self._services.is_read_only:
            self._schedule_pruning()

    def close(self) -> None:
        self._entries.clear()

    def find(self, key: ShareKey) -> ShareState | None:
        entry = self._entries.get(key)
        return None if entry is None else entry.state

    def positions(self, partitions: Collection[PartitionRef]) -> list[tuple[str, PartitionRef, int]]:
        """Return each group's start offset in each of these partitions for which this shard has state."""
        wanted = {(partition.topic_id, partition.topic_partition.partition): partition for partition in partitions}
        return [
            (group_id, wanted[topic_id, number], entry.state.start_offset)
            for (group_id, topic_id, number), entry in self._entries.items()
            if (topic_id, number) in wanted
        ]

    def is_used(self, key: ShareKey) -> bool:
        """Whether a leader is known to have updated the state since it was initialized."""
        return key in self._entries and self._entries[key].is_used

    def initialize(self, key: ShareKey, state: ShareState) -> None:
        self._snapshot(key, state)
        self._entries[key].is_used = False

    def _snapshot(self, key: ShareKey, state: ShareState) -> None:
        now_ms = self._services.clock.wall_ms()
        old = self._entries.get(key)
        entry = (
            _StateEntry(state, 0, now_ms) if old is None else _StateEntry(state, old.snapshot_epoch + 1, old.created_ms)
        )
        entry.is_used = self.is_used(key)
        value = stored.ShareSnapshotValue(
            snapshot_epoch=entry.snapshot_epoch,
            state_epoch=state.state_epoch,
            leader_epoch=state.leader_epoch,
            start_offset=state.start_offset,
            delivery_complete_count=state.delivery_complete_count,
            create_timestamp=entry.created_ms,
            write_timestamp=now_ms,
            state_batches=_batches(state),
        )
        self._append(encode_coordinator_key(stored.ShareSnapshotKey(**key._asdict())), encode_versioned(value, 0))
        self._entries[key] = entry

    def update(self, key: ShareKey, change: ShareState) -> None:
        """Merge a change into existing state."""
        entry = self._entries[key]
        entry.is_used = True
        state = _merged(entry.state, change)
        if entry.updates >= self._max_updates:
            self._snapshot(key, state)
            return
        value = stored.ShareUpdateValue(
            snapshot_epoch=entry.snapshot_epoch,
            leader_epoch=state.leader_epoch,
            start_offset=state.start_offset,
            delivery_complete_count=state.delivery_complete_count,
            state_batches=_batches(change),
        )
        entry.update_key = entry.update_key or encode_coordinator_key(stored.ShareUpdateKey(**key._asdict()))
        self._append(entry.update_key, encode_versioned(value, 0))
        entry.state = state
        entry.updates += 1

    def delete(self, key: ShareKey) -> None:
        if key in self._entries:
            self._append(encode_coordinator_key(stored.ShareSnapshotKey(**key._asdict())), None)
            del self._entries[key]

    def forget_deleted_topics(self) -> Steps[None]:
        for key in [key for key in self._entries if not self._services.has_topic(key.topic_id)]:
            self.delete(key)
            yield

    def _append(self, key: bytes, value: bytes | None) -> None:
        self._end_offset = self.log.append([StateRecord(key, value)]) + 1
        self._record_count += 1
        self._schedule_pruning()

    def _schedule_pruning(self) -> None:
        if not self._pruning.is_set:
            self._pruning.set(self._services.settings.values.integer("share.coordinator.state.topic.prune.interval.ms"))

    def _prune(self) -> Steps[None]:
        """Rewrite the log if more than half of it is obsolete."""
        yield from self.forget_deleted_topics()  # also those deleted while the shard was not loaded
        if self._record_count > 2 * len(self._entries):
            first_needed = self._end_offset
            for key in list(self._entries):
                if (state := self.find(key)) is not None:
                    self._snapshot(key, state)
                yield
            self._record_count, self._obsolete_below = self._end_offset - first_needed, first_needed
        if offset := self._obsolete_below:
            yield from self.log.wait_durable()
            yield from self._services.delete_records(self.log.shard, offset)
            if self._obsolete_below == offset:
                self._obsolete_below = 0

    def _replay(self, batch: StateBatch) -> None:
        self._record_count += len(batch.records)
        self._end_offset = batch.base_offset + len(batch.records)
        for raw in batch.records:
            record = decode_share_record(raw.key or b"", raw.value)
            if isinstance(record, RawCoordinatorRecord):  # skipping it could redeliver records, and pruning deletes it
                raise DecodeError(f"unknown record type or version in the batch at offset {batch.base_offset}")
            assert isinstance(record.key, stored.ShareSnapshotKey | stored.ShareUpdateKey)
            key, value = ShareKey(record.key.group_id, TopicId(record.key.topic_id), record.key.partition), record.value
            if isinstance(value, stored.ShareSnapshotValue):
                state = _merged(ShareState(value.state_epoch), _change_of(value))
                self._entries[key] = _StateEntry(state, value.snapshot_epoch, value.create_timestamp)
            elif isinstance(value, stored.ShareUpdateValue):
                entry = self._entries.setdefault(key, _StateEntry(ShareState()))
                entry.state = _merged(entry.state, _change_of(value))
                entry.updates += 1
                entry.is_used = True
            else:
                self._entries.pop(key, None)


def _merged(state: ShareState, change: ShareState) -> ShareState:
    start_offset = state.start_offset if change.start_offset == UNSET else change.start_offset
    return ShareState(
        state.state_epoch,
        max(state.leader_epoch, change.leader_epoch),
        start_offset,
        change.delivery_complete_count,
        merge_runs(state.runs, change.runs, start_offset),
    )


def _change_of(value: stored.ShareSnapshotValue | stored.ShareUpdateValue) -> ShareState:
    runs = [
        StateRun(it.first_offset, it.last_offset, it.delivery_state, it.delivery_count) for it in value.state_batches
    ]
    return ShareState(UNSET, value.leader_epoch, value.start_offset, value.delivery_complete_count, runs)


def _batches(state: ShareState) -> list[stored.StateBatch]:
    return [stored.StateBatch(**run._asdict()) for run in state.runs if run.last_offset >= state.start_offset]
