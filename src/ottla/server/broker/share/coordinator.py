"""`ShareCoordinator`: validates and fences the calls that read and change stored share state."""

from collections.abc import Callable

from ottla.errors import FencedLeaderEpoch, FencedStateEpoch, InvalidRequest, KafkaError, UnknownTopicOrPartition
from ottla.model import SHARE_GROUP_STATE_TOPIC
from ottla.server.broker.runtime.shards import ShardServices, ShardSet
from ottla.server.broker.runtime.share_state import UNSET, ShareKey, ShareState, StateCall, StateOperation
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import when_available
from ottla.server.broker.share.shard import ShareServices, ShareShard
from ottla.server.broker.view import BrokerView
from ottla.server.storage_interface import Shard


class ShareCoordinator:
    """Serves the share partitions whose keys hash to this broker's partitions of `__share_group_state`."""

    def __init__(
        self, broker: BrokerView, runtime: ShardServices, create_topic: Callable[[], Steps[None]], *, is_read_only: bool
    ) -> None:
        self._broker = broker
        self._create_topic = create_topic
        services = ShareServices(
            broker.clock,
            broker.metadata.settings,
            lambda topic_id: broker.image.topic_by_id(topic_id) is not None,
            self._delete_records,
            is_read_only,
        )
        self.shards = ShardSet(SHARE_GROUP_STATE_TOPIC, runtime, lambda log: ShareShard(log, services))

    def serve(self, call: StateCall, *, waits_for_load: bool = True) -> Steps[ShareState | KafkaError]:
        """Return the state after the call, once it is durable, or the error."""
        try:
            if not self.shards.partition_count:
                if call.operation is not StateOperation.INITIALIZE:
                    return self._check(call, None)
                yield from self._create_topic()
            if waits_for_load:
                yield from self.shards.wait_for_key(call.key.coordinator_key)
            shard = self.shards.for_key(call.key.coordinator_key)
            state = self._apply(shard, call, self._check(call, shard.find(call.key)))
            yield from shard.log.wait_durable()
        except KafkaError as error:
            return error.with_traceback(None)
        return state

    def forget_deleted_topics(self) -> None:
        for shard in self.shards.loaded():
            shard.log.spawn_retrying(f"remove deleted topics from {shard.log}", shard.forget_deleted_topics)

    def _check(self, call: StateCall, stored: ShareState | None) -> ShareState:
        """Return the current state if the call may proceed."""
        operation, key, given = call
        is_from_leader = operation in (StateOperation.READ, StateOperation.WRITE)
        has_state_epoch = operation in (StateOperation.INITIALIZE, StateOperation.WRITE)
        if (
            key.partition < 0
            or (is_from_leader and given.leader_epoch < 0)
            or (has_state_epoch and given.state_epoch < 0)
        ):
            raise InvalidRequest("the partition and the epochs must not be negative")
        if stored is None and is_from_leader:
            raise InvalidRequest(f"share partition {key.coordinator_key} is not initialized")
        state = stored or ShareState(state_epoch=0, leader_epoch=0)
        if is_from_leader and given.leader_epoch < state.leader_epoch:
            raise FencedLeaderEpoch
        if has_state_epoch and given.state_epoch < state.state_epoch:
            raise FencedStateEpoch
        topic = self._broker.image.topic_by_id(key.topic_id)
        if topic is None or key.partition >= len(topic.partitions):
            raise UnknownTopicOrPartition
        if operation is not StateOperation.SUMMARIZE:
            self._broker.check_writable()
        return state

    def _apply(self, shard: ShareShard, call: StateCall, state: ShareState) -> ShareState:
        operation, key, given = call
        if operation is StateOperation.WRITE:
            # A delayed write must not undo progress.
            newest = max(state, given, key=lambda one: (one.start_offset, one.delivery_complete_count))
            shard.update(key, newest._replace(leader_epoch=state.leader_epoch, runs=given.runs))
        elif operation is StateOperation.READ and given.leader_epoch > state.leader_epoch:
            shard.update(key, state._replace(leader_epoch=given.leader_epoch, runs=()))
        elif operation is StateOperation.INITIALIZE:
            _initialize(shard, key, given, state)
        elif operation is StateOperation.DELETE:
            shard.delete(key)
        return shard.find(key) or state

    def _delete_records(self, shard: Shard, before_offset: int) -> Steps[None]:
        yield from when_available(lambda: self._broker.partition(*shard).delete_records(before_offset))


def _initialize(shard: ShareShard, key: ShareKey, given: ShareState, state: ShareState) -> None:
    """Members raise the group's epoch before they consume, so the epoch of state in use marks a late duplicate."""
    if given.state_epoch > state.state_epoch or not shard.is_used(key):
        complete_count = UNSET if given.start_offset == UNSET else 0
        shard.initialize(key, ShareState(given.state_epoch, state.leader_epoch, given.start_offset, complete_count))
