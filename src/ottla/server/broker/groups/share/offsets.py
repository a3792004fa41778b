"""`ShareOffsets`: initializes, reads, resets and deletes a shard's share state, which other coordinators store.

Changes to one group run one at a time. Each records its intention, calls the share coordinators and records the result.
"""

import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from ottla.errors import CoordinatorNotAvailable, KafkaError, UnknownTopicOrPartition
from ottla.model import TopicId, TopicPartition
from ottla.server.broker.groups.assignors import TopicIdPartition
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.shard import GroupShard
from ottla.server.broker.groups.share.group import ShareGroup, StatePartitions, partitions_of
from ottla.server.broker.runtime.peer_calls import CONCURRENT_CALLS, PeerCalls
from ottla.server.broker.runtime.share_state import UNSET, ShareKey, ShareState, StateCall, StateOperation
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise

_log = logging.getLogger(__name__)

type CreateCalls = Callable[[Callable[[], bool]], PeerCalls]


class ShareProgress(NamedTuple):
    start_offset: int = UNSET
    leader_epoch: int = 0
    lag: int = UNSET
    error: KafkaError | None = None


class ShareOffsets:
    """The methods that change state raise `NotCoordinator`, or the first error of a share coordinator."""

    def __init__(self, shard: GroupShard, topics: GroupTopics, create_calls: CreateCalls) -> None:
        self._shard = shard
        self._topics = topics
        self._create_calls = create_calls
        self._queues: dict[str, deque[Promise[None]]] = {}

    def exclusively[T](self, group_id: str, change: Steps[T]) -> Steps[T]:
        """Run a change after the group's earlier ones, and wait until its records are durable."""
        turn: Promise[None] = Promise()
        queue = self._queues.setdefault(group_id, deque())
        queue.append(turn)
        try:
            if queue[0] is not turn:
                yield from turn.wait()
            self._shard.log.check_open()
            result = yield from change
            yield from self._shard.log.wait_durable()
        except Exception:  # not `finally`, which also runs when abandoned steps are collected after shutdown
            self._end_turn(group_id)
            raise
        self._end_turn(group_id)
        return result

    def _end_turn(self, group_id: str) -> None:
        queue = self._queues[group_id]
        queue.popleft()
        if queue:  # through a timer, since a long queue would otherwise recurse
            self._calls.timers.call_at(self._calls.clock.monotonic(), lambda: queue[0].resolve(None))
        else:
            del self._queues[group_id]

    def initialize_missing(self, group: ShareGroup) -> None:
        """Start initializing subscribed partitions. After a failure, the next heartbeat tries again."""
        if group.complete_epoch == group.group_epoch or group.group_id in self._queues:
            return
        initialized = group.partitions.initialized
        if missing := partitions_of(group.subscribed_topics(), self._topics, without=initialized):
            known = {topic_id for topic_id, _ in initialized}  # partitions added to these must not skip records
            offsets = {partition: 0 if partition.topic_id in known else UNSET for partition in missing}
            self._shard.log.spawn(self.exclusively(group.group_id, self._try_initialize(group, offsets)))

    def _try_initialize(self, group: ShareGroup, offsets: Mapping[TopicIdPartition, int]) -> Steps[None]:
        try:
            yield from self.initialize(group, offsets)
        except KafkaError as error:
            _log.warning("cannot initialize share state: %s", error, extra={"group": group.group_id})

    def initialize(self, group: ShareGroup, offsets: Mapping[TopicIdPartition, int]) -> Steps[None]:
        """Replace the partitions' state with these start offsets."""
        initializing, initialized, deleting = group.partitions
        deleting -= {topic_id for topic_id, _ in offsets}
        self._record(group, StatePartitions(initializing.union(offsets), initialized, deleting))
        by_offset = {offset: ShareState(group.group_epoch, start_offset=offset) for offset in set(offsets.values())}
        states = {key: by_offset[offset] for key, offset in offsets.items()}
        yield from self._change(group, StateOperation.INITIALIZE, states)
        self._record(group, StatePartitions(initializing.difference(offsets), initialized.union(offsets), deleting))

    def delete(self, group: ShareGroup, topic_ids: frozenset[TopicId]) -> Steps[None]:
        if topic_ids:
            remaining = group.partitions.without(topic_ids)
            self._record(group, remaining._replace(deleting=remaining.deleting | topic_ids))
            partitions = partitions_of(filter(None, map(self._topics.name_of, topic_ids)), self._topics)
            yield from self._change(group, StateOperation.DELETE, dict.fromkeys(partitions, ShareState()))
            self._record(group, remaining)

    def forget_deleted_topics(self) -> Steps[None]:
        # `isinstance` is slow for an abstract base class, and there may be very many other groups.
        for group in [group for group in self._shard.groups.values() if type(group) is ShareGroup]:
            is_current = self._shard.groups.get(group.group_id) is group
            if is_current and not all(map(self._topics.name_of, group.partitions.topic_ids)):
                self._record(group, group.partitions)
            yield

    def describe(
        self, group_id: str, partitions: Sequence[TopicPartition]
    ) -> Steps[dict[TopicPartition, ShareProgress]]:
        """Return the progress of those partitions that exist."""
        calls: dict[TopicPartition, StateCall] = {}
        for partition in partitions:
            if found := self.identify(partition):
                calls[partition] = StateCall(StateOperation.SUMMARIZE, ShareKey(group_id, *found))
            yield
        states = dict(zip(calls, (yield from self._calls.state(list(calls.values()))), strict=True))
        started = [key for key, state in states.items() if isinstance(state, ShareState) and state.start_offset >= 0]
        ends = dict(zip(started, (yield from self._calls.end_offsets(started)), strict=True))
        return {partition: _progress(state, ends.get(partition)) for partition, state in states.items()}

    def identify(self, partition: TopicPartition) -> TopicIdPartition | None:
        topic = self._topics.by_name(partition.topic)
        if topic is None or not 0 <= partition.partition < len(topic.partitions):
            return None
        return TopicIdPartition(topic.topic_id, partition.partition)

    @property
    def _calls(self) -> PeerCalls:
        return self._create_calls(lambda: self._shard.log.is_open)

    def _record(self, group: ShareGroup, partitions: StatePartitions) -> None:
        self._shard.commit([partitions.record(group.group_id, self._topics)])

    def _change(
        self, group: ShareGroup, operation: StateOperation, states: Mapping[TopicIdPartition, ShareState]
    ) -> Steps[None]:
        yield from self._shard.log.wait_durable()
        calls: list[StateCall] = []
        for key, state in states.items():
            calls.append(StateCall(operation, ShareKey(group.group_id, *key), state))
            if len(calls) % CONCURRENT_CALLS == 0:
                yield
        for call, result in zip(calls, (yield from self._calls.state(calls)), strict=True):
            if isinstance(result, KafkaError) and self._topics.name_of(call.key.topic_id) is not None:
                raise CoordinatorNotAvailable if isinstance(result, UnknownTopicOrPartition) else result


def _progress(state: ShareState | KafkaError, end_offset: int | KafkaError | None) -> ShareProgress:
    if isinstance(state, KafkaError):
        return ShareProgress(error=state)
    progress = ShareProgress(state.start_offset, state.leader_epoch)
    if not isinstance(end_offset, int) or state.delivery_complete_count < 0:
        return progress
    return progress._replace(lag=max(0, end_offset - state.start_offset - state.delivery_complete_count))
