"""`GroupReview`: where the groups stand in the partitions from which an engine is about to delete."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from ottla.broker.partition import Partition
from ottla.broker.runtime.peer_calls import PeerCalls
from ottla.broker.runtime.peers import Positions
from ottla.broker.runtime.record_gaps import RecordGaps
from ottla.broker.runtime.time_slices import Steps
from ottla.broker.unread.backlogs import Backlog, Backlogs
from ottla.broker.unread.losses import Loss, Losses
from ottla.broker.unread.positions import LocalPositions
from ottla.engine import ALL_FINISHED, DeletionPlan
from ottla.errors import KafkaError
from ottla.model import TopicPartition

PARTITIONS_PER_CALL: Final = 200


class GroupReview:
    """An `engine.Review`. Whatever `prepare` cannot find out counts as unfinished."""

    def __init__(self, calls: PeerCalls, local: LocalPositions, backlogs: Backlogs, losses: Losses) -> None:
        self._calls = calls
        self._local = local
        self._backlogs = backlogs
        self._losses = losses
        self._partitions: dict[TopicPartition, Partition] = {}
        self._positions = Positions()
        self._local_positions = Positions()
        """The part of `_positions` that this broker's coordinators store."""
        self._gaps: dict[tuple[Partition, int], RecordGaps] = {}
        """For a partition and a group's position in it, the offsets from there on that are known to hold no record."""

    def prepare(self, plans: Mapping[Partition, DeletionPlan], node_id: int) -> Steps[None]:
        """Ask the coordinators for the positions, and inspect the records that are about to be kept or missed."""
        self._partitions = {partition.topic_partition: partition for partition in plans}
        partitions = list(plans)
        for start in range(0, len(partitions), PARTITIONS_PER_CALL):
            by_broker = yield from self._calls.positions(partitions[start : start + PARTITIONS_PER_CALL])
            for positions in by_broker.values():
                self._positions.update(positions)
            self._local_positions.update(by_broker.get(node_id, Positions()))
        for partition, plan in plans.items():
            if (expired_end := plan(ALL_FINISHED)) and self._calls.is_wanted():
                with suppress(KafkaError):  # the partition was deleted, or has a new leader
                    yield from self._inspect(partition, plan, range(partition.offsets().log_start_offset, expired_end))
            yield

    def finished_offset(self, name: TopicPartition) -> int:
        partition = self._partitions.get(name)
        if partition is None:
            return 0
        required = partition.config.ottla_required_groups
        return min((self._finished_by(group_id, partition) for group_id in required), default=ALL_FINISHED)

    def slowest_groups(self, name: TopicPartition) -> list[str]:
        partition = self._partitions.get(name)
        if partition is None:
            return []
        finished_offset = self.finished_offset(name)
        required = partition.config.ottla_required_groups
        return [group_id for group_id in required if self._finished_by(group_id, partition) == finished_offset]

    def is_complete(self) -> bool:
        return self._positions.is_complete

    def note_deleted(self, name: TopicPartition, offsets: range, cause: str) -> None:
        partition = self._partitions.get(name)
        if partition is None or not offsets:
            return
        if not self._positions.is_complete:
            self._losses.note_unknown(name.topic, cause)
        for group_id, position in self._groups_of(partition).items():
            if position < offsets.stop:
                start = max(offsets.start, position, self._local.current(group_id, partition) or 0)
                gaps = self._gaps_from(partition, position)
                self._losses.add(Loss(group_id, name.topic, cause), range(start, offsets.stop), gaps)

    def _inspect(self, partition: Partition, plan: DeletionPlan, expired: range) -> Steps[None]:
        positions = self._groups_of(partition)
        for group_id in partition.config.ottla_required_groups:
            if group_id in positions:
                yield from self._find_backlog(group_id, partition, positions[group_id], plan, expired)
        deleted_end = plan(self.finished_offset(partition.topic_partition))
        for position in sorted(set(positions.values())):
            unread = range(max(position, expired.start), deleted_end)
            if unread and not self._gaps_from(partition, position).covers(unread):
                self._gaps[partition, position] = yield from self._calls.gaps(partition, unread)

    def _find_backlog(
        self, group_id: str, partition: Partition, position: int, plan: DeletionPlan, expired: range
    ) -> Steps[None]:
        """Note whether a required group keeps expired records. Markers that follow its position are no backlog."""
        unread = range(max(position, expired.start), expired.stop)
        known = self._backlogs.find(group_id, partition)
        if known is not None and known.begins_with_record and known.offsets.start == unread.start:
            self._gaps[partition, position] = RecordGaps(range(unread.start, unread.start + 1))
        elif (partition, position) not in self._gaps:
            self._gaps[partition, position] = yield from self._calls.gaps(partition, unread, until_record=True)
        gaps = self._gaps[partition, position]
        first = gaps.first_record
        if plan(first) < expired.stop:
            backlog = Backlog(range(first, expired.stop), partition.config.retention_ms, first in gaps.inspected)
            self._backlogs.add(group_id, partition, backlog)
        else:
            self._backlogs.note_finished(group_id, partition, first)

    def _groups_of(self, partition: Partition) -> dict[str, int]:
        """Return each group's position. A required group without one gets 0, if all coordinators have answered."""
        required = partition.config.ottla_required_groups if self._positions.is_complete else ()
        return {**dict.fromkeys(required, 0), **self._positions.of(partition)}

    def _finished_by(self, group_id: str, partition: Partition) -> int:
        """Return the offset below which a required group allows deletion: its position, or 0 if that is unknown.

        Transaction markers at the position are kept too, because a paused consumer fetches there next. If that offset
        were deleted, its reset policy could skip newer records.
        """
        position = self._positions.of(partition).get(group_id, 0)
        if group_id in self._local_positions.of(partition):  # it may have been reset or deleted since
            position = min(position, self._local.current(group_id, partition) or 0)
        return position

    def _gaps_from(self, partition: Partition, position: int) -> RecordGaps:
        return self._gaps.get((partition, position)) or RecordGaps(range(position, position))
