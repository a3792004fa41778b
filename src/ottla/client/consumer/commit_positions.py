"""Turns a consumer's positions into the offsets of a commit, with their leader epochs and metadata. No I/O.

While `process` runs, the positions are ahead of the handlers. The offsets then come from its `HandlerProgress`.
"""

from collections.abc import Sequence
from typing import Protocol

from ottla.client.consumer import finished_list
from ottla.client.consumer.commit_sender import CommitSender
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.group.membership import Committed
from ottla.client.group.offsets import (
    OffsetAndMetadata,
    topic_id_of,
)
from ottla.client.network.cluster import Cluster
from ottla.model import ZERO_TOPIC_ID, TopicPartition


class HandlerProgress(Protocol):
    """`Consumer.process` as the group sees it. Its positions run ahead of the finished records."""

    given_up: dict[TopicPartition, int]
    """For each partition on which the call has stopped working, its first unfinished offset at that moment."""
    is_transform: bool
    """Whether transactions commit the offsets, so that no other commit may."""

    @property
    def is_in_handler(self) -> bool:
        """Whether the caller is one of its handlers."""

    @property
    def is_in_abandoned_handler(self) -> bool:
        """Whether the caller is a handler whose record will be read again."""

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        """Return the offset and the metadata to commit for a partition that has a position."""

    def finished_offset(self, state: PartitionState) -> int:
        """Return the offset below which all records are finished."""

    def list_at(self, state: PartitionState, offset: int) -> str:
        """Return the metadata for a commit of the offset after the first unfinished record."""

    def first_running(self, state: PartitionState, *, only_own: bool) -> int:
        """Return the offset of the first unfinished record if it is running, and otherwise `NO_OFFSET`."""

    async def drain_revoked(self, partitions: Sequence[TopicPartition], max_seconds: float) -> None:
        """End the work on partitions that are being revoked."""


class CommitPositions:
    """How far the application has finished each assigned partition."""

    def __init__(self, cluster: Cluster, subscription: Subscription, sender: CommitSender) -> None:
        self._cluster = cluster
        self._subscription = subscription
        self._sender = sender
        self.progress: HandlerProgress | None = None
        """The running call of `process` or `transform`."""
        self.is_transforming = False
        """Whether the running call is one of `transform`, or the last one was."""

    def follow(self, progress: HandlerProgress | None) -> None:
        """Take the offsets from `progress`, or with None from the positions again."""
        self.progress = progress
        if progress is not None:
            self.is_transforming = progress.is_transform

    def finished_offset(self, state: PartitionState) -> int:
        """Return the offset below which the application has finished all records."""
        return state.position if self.progress is None else self.progress.finished_offset(state)

    def to_commit(
        self, partitions: Sequence[TopicPartition], *, only_changed: bool = True, is_start: bool = False
    ) -> Committed:
        """Return the positions to commit.

        Automatic commits omit unchanged ones, unless they need renewal. The application's own commit includes them,
        because a previous owner's late commit may have replaced the stored offset. With `is_start`, include the
        positions that are otherwise left to the transactions of `transform`.
        """
        positions = {}
        for partition in partitions:
            state = self._subscription.states[partition]
            if not state.has_position or self.is_replaced(state):
                continue
            offset, metadata = self._offset_and_list(state)
            if state.is_claimed(offset) or (self._is_left_to_transactions(state) and not is_start):
                continue
            held = state.held_commit
            if held is not None and held.offset == offset and held.metadata:
                metadata = held.metadata
            else:
                metadata = self._sender.storable(metadata)
            position = OffsetAndMetadata(offset, self.epoch_at(state, offset), metadata)
            if not self._is_stored(state, position):
                positions[partition] = self.with_epoch(partition, position)
            elif not only_changed or self._sender.needs_renewal(partition):
                positions[partition] = self._sender.stored[partition]  # keeps its metadata
        return positions

    def _offset_and_list(self, state: PartitionState) -> tuple[int, str]:
        if self.progress is None:
            return state.position, state.finished_list_at(state.position)
        return self.progress.to_commit(state)

    def _is_left_to_transactions(self, state: PartitionState) -> bool:
        """Return whether `transform` runs, or the position has not moved since it ended.

        That position may lie before the offset of a transaction whose outcome is unknown.
        """
        return self.is_transforming and (self.progress is not None or state.position == state.processed_to)

    def _is_stored(self, state: PartitionState, position: OffsetAndMetadata) -> bool:
        """Return whether the group already has this position as its committed offset.

        The leader epoch must match too: after a truncation, the position can reach the same offset in other records.
        """
        known = self._sender.stored.get(state.partition) if self._sender.is_subscribed else None
        if known is None or known.offset != position.offset:
            return False
        # A finished list must not replace the metadata that the application has committed at this offset.
        has_own_text = known.metadata != "" and not known.metadata.startswith(finished_list.PREFIX)
        is_same_log = known.leader_epoch in (-1, state.epochs.before(known.offset))
        return is_same_log and (has_own_text or known.metadata == position.metadata)

    @staticmethod
    def epoch_at(state: PartitionState, offset: int) -> int:
        """Return the leader epoch of the record before an offset, or -1 if a commit must name none."""
        return state.epochs.before(offset) if offset != state.bare_offset else -1

    def with_epoch(self, partition: TopicPartition, offset: OffsetAndMetadata) -> OffsetAndMetadata:
        """Add the leader epoch to an offset that lacks it, so that the next owner notices a truncation.

        Only a partition with several replicas can have an unclean election. Other offsets are stored as they are given.
        """
        state, info = self._subscription.states.get(partition), self._cluster.partition_info(partition)
        is_unreplicated = info is not None and len(info.replicas) < 2  # stale metadata may lack the topic
        if state is None or is_unreplicated or self.is_replaced(state):
            return offset
        is_missing = offset.leader_epoch < 0 and 0 <= offset.offset <= state.fetch_offset
        return offset._replace(leader_epoch=state.epochs.before(offset.offset)) if is_missing else offset

    def is_replaced(self, state: PartitionState) -> bool:
        """Return whether the position belongs to an earlier topic of the same name."""
        current = topic_id_of(self._cluster, state.partition.topic)
        return (
            current != state.topic_id
            and current != ZERO_TOPIC_ID
            and (state.is_pinned or state.topic_id != ZERO_TOPIC_ID)
        )
