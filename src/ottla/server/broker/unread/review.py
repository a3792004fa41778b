"""`GroupReview`: tells an engine what the required groups have finished, and counts the records that groups miss.

A review has two phases. `prepare` runs before the deletion, and does everything that has to wait:

1. It asks the coordinators for the positions of all groups in the partitions.
2. It notes each required group that keeps expired records, which is a *backlog*.
3. For each group that the deletion will overtake, it finds the empty offsets ahead of the group, such as transaction
   markers. They are no loss, and once they are deleted they cannot be told from records.

The other methods are those of `DeletionReview`. The engine calls them as it deletes, and they never wait.

Requests are served between the two phases, so the positions can be out of date in either direction:

* A group stood at 40, and an operator has since reset it to 5. To delete below 40 would take records that the group is
  about to read. So `finished_offset` looks at the group again, and takes the lower position.
* A group stood at 5, and has since read up to 40. To report the records from 5 on would be a false alarm. So
  `note_deleted` looks at the group again, and takes the higher position.

Only this broker's coordinators can be asked without a wait. A group on another broker keeps the position of step 1.

`prepare` can end early, at its deadline or with an error. A required group whose position is then unknown has finished
nothing, and an offset that was not inspected counts as a record.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.empty_offsets import EmptyOffsets
from ottla.server.broker.runtime.peer_calls import PeerCalls
from ottla.server.broker.runtime.peers import Positions
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.unread.backlogs import Backlog, Backlogs
from ottla.server.broker.unread.losses import Loss, Losses
from ottla.server.broker.unread.positions import LocalPositions
from ottla.server.storage_interface import ALL_FINISHED, PlannedDeletion

PARTITIONS_PER_CALL: Final = 200


class GroupReview:
    def __init__(self, calls: PeerCalls, local: LocalPositions, backlogs: Backlogs, losses: Losses) -> None:
        self._calls = calls
        self._local = local
        self._backlogs = backlogs
        self._losses = losses
        self._partitions: dict[TopicPartition, Partition] = {}
        self._positions = Positions()
        """The durable positions that the coordinators of all brokers have reported."""
        self._positions_from_this_broker = Positions()
        """The part of `_positions` that can be looked up again without a wait."""
        self._empty_offsets: dict[tuple[Partition, int], EmptyOffsets] = {}
        """The empty offsets ahead of a position in a partition. Groups at the same position share one inspection."""

    # -- before the deletion ------------------------------------------------------------------------------------------

    def prepare(self, deletions: Mapping[Partition, PlannedDeletion], node_id: int) -> Steps[None]:
        """Collect the positions, and inspect the offsets that are about to be kept or missed.

        `node_id` is that of this broker.
        """
        self._partitions = {partition.topic_partition: partition for partition in deletions}
        yield from self._collect_positions(list(deletions), node_id)
        for partition, deletion in deletions.items():
            # Find the offsets that are *due*: those that would be deleted if the topic had no required groups. Records
            # are protected from the given offset on, and `ALL_FINISHED` is beyond every offset, so it protects none.
            due_end = deletion.deletable_before(protected_from=ALL_FINISHED)
            if due_end > 0 and self._calls.is_wanted():
                with suppress(KafkaError):  # the partition was deleted, or has a new leader
                    due = range(partition.offsets().log_start_offset, due_end)
                    yield from self._inspect(partition, deletion, due)
            yield

    def _collect_positions(self, partitions: Sequence[Partition], node_id: int) -> Steps[None]:
        for start in range(0, len(partitions), PARTITIONS_PER_CALL):
            by_broker = yield from self._calls.positions(partitions[start : start + PARTITIONS_PER_CALL])
            for positions in by_broker.values():
                self._positions.update(positions)
            if node_id in by_broker:
                self._positions_from_this_broker.update(by_broker[node_id])

    def _inspect(self, partition: Partition, deletion: PlannedDeletion, due: range) -> Steps[None]:
        """Find the backlogs in a partition, and the empty offsets ahead of each group that will miss something."""
        positions = self._positions_by_group(partition)
        for group_id in partition.config.ottla_required_groups:
            if group_id in positions:
                yield from self._update_backlog(group_id, partition, positions[group_id], deletion, due)

        finished_offset = self.finished_offset(partition.topic_partition)
        deletable_end = deletion.deletable_before(protected_from=finished_offset)
        for position in sorted(set(positions.values())):
            missed = range(max(position, due.start), deletable_end)
            if missed and not self._empty_offsets_after(partition, position).has_inspected(missed):
                self._empty_offsets[partition, position] = yield from self._calls.empty_offsets(partition, missed)

    def _update_backlog(
        self, group_id: str, partition: Partition, position: int, deletion: PlannedDeletion, due: range
    ) -> Steps[None]:
        """Note whether a required group keeps records that are due for deletion.

        Many consumers commit the offset after their last record, where a transaction marker may follow. Such a group
        has read everything, so it is judged by its first unread record, and not by its position.
        """
        unread = range(max(position, due.start), due.stop)
        inspection = yield from self._inspect_until_record(group_id, partition, position, unread)
        first_unread = inspection.first_record
        deletable_end = deletion.deletable_before(protected_from=first_unread)
        if deletable_end < due.stop:  # this group keeps records that would otherwise be deleted
            backlog = Backlog(
                offsets=range(first_unread, due.stop),
                retention_ms=partition.config.retention_ms,
                begins_with_record=first_unread in inspection.inspected,
            )
            self._backlogs.add(group_id, partition, backlog)
        else:
            self._backlogs.note_progress(group_id, partition, first_unread)

    def _inspect_until_record(
        self, group_id: str, partition: Partition, position: int, unread: range
    ) -> Steps[EmptyOffsets]:
        """Inspect a group's `unread` offsets as far as the first record, unless that record is already known."""
        key = (partition, position)
        backlog = self._backlogs.find(group_id, partition)
        if backlog is not None and backlog.begins_with_record and backlog.offsets.start == unread.start:
            # The group has not moved since an earlier review found a record here. Without this shortcut, every pass of
            # retention would read that old segment again, for as long as the group is away.
            # So make up the result of that read: one offset was inspected, and it was not empty.
            first_offset_only = range(unread.start, unread.start + 1)
            self._empty_offsets[key] = EmptyOffsets(inspected=first_offset_only, ranges=())
        elif key not in self._empty_offsets:
            self._empty_offsets[key] = yield from self._calls.empty_offsets(partition, unread, until_record=True)
        return self._empty_offsets[key]

    # -- during the deletion ------------------------------------------------------------------------------------------

    def finished_offset(self, name: TopicPartition) -> int:
        partition = self._partitions.get(name)
        if partition is None:  # it was not reviewed, so nothing is known to be finished
            return 0
        # The list is read now, so a group that has become required during the review is protected too.
        required = partition.config.ottla_required_groups
        return min((self._finished_by(group_id, partition) for group_id in required), default=ALL_FINISHED)

    def slowest_groups(self, name: TopicPartition) -> list[str]:
        partition = self._partitions.get(name)
        if partition is None:
            return []
        finished_offset = self.finished_offset(name)
        required = partition.config.ottla_required_groups
        return [group_id for group_id in required if self._finished_by(group_id, partition) == finished_offset]

    def note_deleted(self, name: TopicPartition, offsets: range, cause: str) -> None:
        partition = self._partitions.get(name)
        if partition is None or not offsets:
            return
        if not self._positions.is_complete:
            self._losses.note_unknown(name.topic, cause)
        for group_id, position in self._positions_by_group(partition).items():
            if position >= offsets.stop:
                continue
            current_position = self._local.current(group_id, partition) or 0  # the group may have read on
            first_missed = max(offsets.start, position, current_position)
            missed = range(first_missed, offsets.stop)
            inspection = self._empty_offsets_after(partition, position)
            self._losses.add(Loss(group_id, name.topic, cause), missed, inspection)

    # -- what both phases look up -------------------------------------------------------------------------------------

    def _finished_by(self, group_id: str, partition: Partition) -> int:
        """Return the offset below which a required group allows deletion: its position, or 0 if that is unknown.

        Transaction markers at the position are kept too, although they are no backlog. A paused consumer fetches there
        next. If that offset were deleted, the consumer would apply its reset policy, and could skip newer records.
        """
        position = self._positions.of(partition).get(group_id, 0)
        if group_id in self._positions_from_this_broker.of(partition):
            # The group may have been reset or deleted since. If it has moved forward instead, the new position does not
            # count, because that position may not be durable.
            current_position = self._local.current(group_id, partition) or 0
            return min(position, current_position)
        return position

    def _positions_by_group(self, partition: Partition) -> dict[str, int]:
        """Return the position of each group for which a loss or a backlog can be reported.

        A required group without a position is meant to read everything, so it stands at 0. But if a coordinator has not
        responded, the group may have a position there. It is then left out, since a report could be a false alarm.
        """
        positions: dict[str, int] = {}
        if self._positions.is_complete:
            positions = dict.fromkeys(partition.config.ottla_required_groups, 0)
        positions.update(self._positions.of(partition))
        return positions

    def _empty_offsets_after(self, partition: Partition, position: int) -> EmptyOffsets:
        return self._empty_offsets.get((partition, position), EmptyOffsets.nothing_inspected(position))
