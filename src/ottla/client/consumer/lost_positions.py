"""Where a member was when it lost its partitions, in case its group has lost its offsets too. No I/O.

A broker that is restored from a backup does not know the groups that began after that backup. A member of such a group
joins again, finds no committed offset, and with "latest" would skip all that was written since the restore. It returns
to its own position instead. The leader epoch of that position then leads it back to the first new record.
"""

from typing import NamedTuple

from ottla.client.consumer.subscription import PartitionState
from ottla.client.runtime.logs import client_logger
from ottla.model import NO_OFFSET, TopicId, TopicPartition

_log = client_logger(__name__)


class _Position(NamedTuple):
    offset: int
    leader_epoch: int


class LostPositions:
    """Kept from the loss of a membership until the next partitions are assigned."""

    def __init__(self, group_id: str) -> None:
        self._group_id = group_id
        self._positions: dict[tuple[TopicPartition, TopicId], _Position] = {}

    def remember(self, state: PartitionState, finished_offset: int) -> None:
        if finished_offset != NO_OFFSET:
            position = _Position(finished_offset, state.epochs.before(finished_offset))
            self._positions[state.partition, state.topic_id] = position

    def resume(self, state: PartitionState) -> None:
        """Move a partition that would start at the end to its remembered position. Warn if there is none."""
        position = self._positions.get((state.partition, state.topic_id))
        if position is None:
            outcome = "starting at the end, as auto_offset_reset says, so records may be skipped"
        else:
            state.seek(position.offset, position.leader_epoch)
            outcome = f"continuing at this consumer's own offset {position.offset}"
        _log.warning(
            "%s: group %s has no committed offset after this consumer joined it again; %s",
            state.partition,
            self._group_id,
            outcome,
        )
