"""The assigned partitions, their positions and the offset reset policy. No I/O.

A partition has two offsets. `position` is the next one to return to the application. `fetch_offset` is the next one to
request from a broker, and runs ahead of the position by the records that are buffered.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from ottla.client.arguments.forms import Partitions, flatten_partitions
from ottla.client.consumer.epochs import EpochHistory
from ottla.client.errors import NotAssigned
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.common.health.lag import partition_lag
from ottla.model import NO_LEADER_EPOCH, NO_OFFSET, ZERO_TOPIC_ID, TopicId, TopicPartition

if TYPE_CHECKING:
    from ottla.client.group.offsets import OffsetAndMetadata

_log = client_logger(__name__)

NO_FINISHED_LIST: Final = (NO_OFFSET, "")


class PartitionState:
    """One assigned partition. Watermarks are -1 until the first response."""

    __slots__ = (
        "bare_offset",
        "buffered_bytes",
        "claimed_record",
        "commit_outage",
        "committed_record",
        "discard_count",
        "drained_offset",
        "empty_fetches",
        "empty_since",
        "epochs",
        "failing_since",
        "failures",
        "fetch_offset",
        "finished_list",
        "held_commit",
        "high_watermark",
        "initial_offset",
        "invalid_offset",
        "is_in_doubt",
        "is_paused",
        "is_pinned",
        "is_truncation_raised",
        "last_stable_offset",
        "leader_epoch",
        "log_start_offset",
        "looked_up_end",
        "partition",
        "position",
        "preferred_replica",
        "preferred_until",
        "processed_to",
        "read_outage",
        "reset_timestamp_ms",
        "retry_at",
        "saved_seek_count",
        "seek_count",
        "topic_id",
    )

    def __init__(self, partition: TopicPartition) -> None:
        self.partition = partition
        self.topic_id: TopicId = ZERO_TOPIC_ID
        """The topic that the position belongs to, once known. A topic that is created again gets a new id."""
        self.is_pinned = False
        """Whether a group has assigned this topic id. If the topic is created again, the group decides who reads it."""
        self.position = NO_OFFSET
        self.fetch_offset = NO_OFFSET
        self.drained_offset = NO_OFFSET
        """The end of the last Fetch response in which a poll has found no further record."""
        self.reset_timestamp_ms: int | None = None
        """The time to look up at the leader, while the partition waits for a position."""
        self.invalid_offset = NO_OFFSET
        """The position that the leader has rejected, while the reset policy's position is looked up."""
        self.initial_offset: int | None = None
        """The first position after the partition was assigned."""
        self.bare_offset = NO_OFFSET
        """The target of the last seek, if it came without a leader epoch."""
        self.seek_count = 0
        """Rises with each seek. A record that was returned before a seek no longer holds commits back."""
        self.saved_seek_count = -1
        """Equals `seek_count` while the position continues from an offset that the group has stored."""
        self.finished_list = NO_FINISHED_LIST
        """An offset, and the text of `finished_list.py` that lists the finished records after it. A seek voids it."""
        self.held_commit: OffsetAndMetadata | None = None
        """What the application last asked to commit, if `process` had not finished the records below it."""
        self.claimed_record = NO_OFFSET
        """The offset of the last record that its own handler has begun to commit, unless that has failed."""
        self.committed_record = NO_OFFSET
        """The same, once the group has stored the commit."""
        self.is_in_doubt = False
        """Whether `transform` has ended without knowing if a transaction has committed records beyond the position."""
        self.processed_to = NO_OFFSET
        """The position at which the last call of `process` has ended."""
        self.discard_count = 0
        """Rises whenever fetched data becomes invalid. Buffered data and responses with a lower count are dropped."""
        self.is_paused = False
        self.leader_epoch = NO_LEADER_EPOCH
        """The epoch of the last leader whose log is known to contain everything that was fetched."""
        self.epochs = EpochHistory()
        self.is_truncation_raised = False
        """Whether a poll has raised `LogTruncated`. The application's next seek is then accepted as it is."""
        self.preferred_replica: int | None = None
        """The follower to read from (KIP-392) until the loop time `preferred_until`."""
        self.preferred_until = 0.0
        self.high_watermark = -1
        self.last_stable_offset = -1
        self.log_start_offset = -1
        self.looked_up_end = -1
        """The end of the log, if it has been looked up since the last Fetch response. Only the lag uses it."""
        self.buffered_bytes = 0
        self.failures = 0
        """The number of consecutive failures. The first happened at the loop time `failing_since`."""
        self.failing_since = 0.0
        self.retry_at = 0.0
        self.empty_fetches = 0
        """The number of empty responses since the loop time `empty_since`, although the log has more records."""
        self.empty_since = 0.0
        self.read_outage: Outage | None = None
        """The failures since the leader last served the partition. Only the status uses the two outages."""
        self.commit_outage: Outage | None = None

    def seek(self, offset: int, leader_epoch: int = NO_LEADER_EPOCH) -> None:
        """Set the position and discard fetched data. `leader_epoch` is that of the preceding record.

        A seek among the fetched records keeps their epochs, so that a truncation before the target is still noticed.
        """
        if leader_epoch >= 0 or self.is_truncation_raised or not 0 <= offset <= self.fetch_offset:
            self.epochs.clear()
            self.epochs.add(offset, leader_epoch)
            self.leader_epoch, self.is_truncation_raised = NO_LEADER_EPOCH, False
        if self.initial_offset is None and offset != NO_OFFSET:
            self.initial_offset = offset
        self.bare_offset = offset if leader_epoch < 0 else NO_OFFSET
        self.reset_timestamp_ms = None
        self.invalid_offset = NO_OFFSET
        self.held_commit = None
        self.claimed_record = NO_OFFSET
        self.is_in_doubt = False
        self.seek_count += 1
        self.rewind(offset)

    def rewind(self, offset: int) -> None:
        """Discard fetched data and continue at `offset`. Unlike after a seek, a record in hand stays unfinished."""
        self.position = self.fetch_offset = self.drained_offset = offset
        self.epochs.forget_from(offset)
        self.finished_list = NO_FINISHED_LIST
        self.committed_record = NO_OFFSET
        self.discard_count += 1
        self.buffered_bytes = 0
        self.failures = self.empty_fetches = 0
        self.retry_at = 0.0

    def seek_to_time(self, timestamp_ms: int) -> None:
        """Clear the position until the leader has resolved this timestamp."""
        self.seek(NO_OFFSET)
        self.reset_timestamp_ms = timestamp_ms

    @property
    def has_position(self) -> bool:
        return self.position != NO_OFFSET

    def is_claimed(self, offset: int) -> bool:
        """Return whether a commit of this offset would take back that of a handler."""
        return offset != NO_OFFSET and offset == self.claimed_record

    def finished_list_at(self, offset: int) -> str:
        """Return the metadata for a commit of this offset."""
        return self.finished_list[1] if self.finished_list[0] == offset else ""

    @property
    def is_drained(self) -> bool:
        """True when the application has read everything that was fetched, and has polled again.

        Only then may a truncation, a reset or a recreated topic move the position. Until then the application may
        commit or seek to the offset of a record in hand, which would be taken for an offset in the new log.
        """
        return self.drained_offset == self.fetch_offset

    def must_validate(self, leader_epoch: int) -> bool:
        """Return whether the position must be validated with the current leader (KIP-320)."""
        return self.epochs.latest >= 0 and leader_epoch >= 0 and self.leader_epoch != leader_epoch

    @property
    def lag(self) -> int | None:
        """Records between the position and the high watermark; never negative, None while either is unknown.

        If retention has deleted the record at the position, they are counted from the start of the log.
        """
        if not self.has_position or self.high_watermark < 0:
            return None
        return partition_lag(self.position, self.log_start_offset, max(self.high_watermark, self.looked_up_end))

    @property
    def stable_lag(self) -> int | None:
        """Like `lag`, but up to the last stable offset if the broker reports one."""
        if not self.has_position or self.last_stable_offset < 0:
            return self.lag
        return partition_lag(self.position, self.log_start_offset, max(self.last_stable_offset, self.looked_up_end))


class Subscription:
    """The assigned partitions, in the order given."""

    __slots__ = ("_states", "awaits_assignment")

    def __init__(self) -> None:
        self._states: dict[TopicPartition, PartitionState] = {}
        self.awaits_assignment = True
        """True until the first partitions, or the group's first assignment, which may be empty."""

    @property
    def states(self) -> Mapping[TopicPartition, PartitionState]:
        return self._states

    def assign(self, partitions: Iterable[TopicPartition]) -> Sequence[PartitionState]:
        """Replace the assignment, keeping existing positions. Return the new partitions."""
        old = self._states
        self._states = {partition: old.get(partition) or PartitionState(partition) for partition in partitions}
        self.awaits_assignment &= not self._states
        for partition in old.keys() - self._states.keys():
            old[partition].seek(NO_OFFSET)  # invalidates buffered and in-flight fetches
        return [state for partition, state in self._states.items() if partition not in old]

    def state(self, partition: Any) -> PartitionState:
        """Raises `NotAssigned`, also for an application's argument that is no `TopicPartition` at all."""
        try:
            return self._states[partition]
        except KeyError:
            raise NotAssigned(f"{partition} is not assigned to this consumer") from None

    def chosen(self, partitions: Sequence[Partitions]) -> list[PartitionState]:
        """Return the states of these partitions, or of all without an argument. Raises `NotAssigned`."""
        named = flatten_partitions(partitions)
        return [self.state(partition) for partition in named] if partitions else list(self._states.values())

    def chosen_to_pause(self, partitions: Sequence[Partitions]) -> list[PartitionState]:
        """Like `chosen`, but warn once if the pause has no effect because it precedes the assignment."""
        states = self.chosen(partitions)
        if self.awaits_assignment:
            self.awaits_assignment = False
            _log.warning(
                "the pause has no effect, because no partition is assigned yet; "
                "after subscribe, make that call in the on_assigned method of a RebalanceListener"
            )
        return states

    def without_position(self) -> list[PartitionState]:
        return [state for state in self._states.values() if state.reset_timestamp_ms is not None]
