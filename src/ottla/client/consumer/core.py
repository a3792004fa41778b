"""The parts of a consumer, and the operations that must keep several of those parts in step.

`Consumer` checks the arguments, and leaves the work to this module. A record passes through these parts:

    broker -> Fetcher -> FetchBuffer -> FetchCollector -> Poller -> the application, or a worker
              requests   holds the      decodes, and      waits
              records    responses      moves the position

`Subscription` has a `PartitionState`, with the position, for each assigned partition. `GroupConsumer` changes the
assignment in a rebalance, and commits.

The next reader of a partition starts at the committed offset. So a record is lost if a commit passes it before the
application has finished it. A position can be ahead of the finished work in two ways:

1. A poll moves the position past its result at once, while the application is still working on that result. The next
   poll or commit shows that the work is done. But `assign`, `subscribe`, `unsubscribe` and closing may auto-commit
   without another poll, for example while an exception unwinds the stack. So each of them first calls
   `Poller.unread_unfinished`. To *unread* a result is to move the position back to its first record, and that method
   does so unless the last result is known to be finished.
2. A worker reads far ahead of its handlers. So the position that the application sees comes from `progress`, and
   `progress` is notified of each seek, pause and removed partition. `progress.py` explains this.

A position can also be behind. The blocking consumer runs on the application's thread, and to ask the event loop for
each record would be slow. So the collector lends that thread some buffered records, which is a *loan* (`loan.py`). The
position stays where it is meanwhile. `FetchCollector.recall` takes the unused records back, and moves the position past
the used ones. So code that needs an exact position recalls the loan first.

One event loop owns all of this state. A method that does not await is therefore atomic.
"""

import asyncio
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from ottla.client.arguments.forms import Partitions, Topics, subscribed_topics
from ottla.client.consumer.deserializing import Preparations, plain_deserializers
from ottla.client.consumer.fetch_buffer import FetchBuffer
from ottla.client.consumer.fetch_collector import FetchCollector
from ottla.client.consumer.fetch_settings import FetchSettings
from ottla.client.consumer.fetcher import Fetcher
from ottla.client.consumer.poller import Poller, check_position
from ottla.client.consumer.progress import PollTracker, ProgressTracker
from ottla.client.consumer.subscription import NO_FINISHED_LIST, PartitionState, Subscription
from ottla.client.errors import ClientClosed, NotAssigned
from ottla.client.group.membership import GroupSettings, RebalanceListener
from ottla.client.group.offsets import OffsetAndMetadata, topic_id_of
from ottla.client.network.cluster import Cluster
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.common.clock import Clock, SystemClock
from ottla.common.config.offset_reset import NO_RESET, OffsetReset
from ottla.errors import KafkaError, OffsetOutOfRange
from ottla.model import ZERO_TOPIC_ID, IsolationLevel, TopicPartition
lazy from ottla.client.consumer.group_consumer import GroupConsumer

SUBSCRIBE_NEEDS_GROUP: Final = """\
`subscribe` needs a group, but this consumer has no group. Choose one:
  Consumer(..., group=...)       to share the records among workers, and to continue where they have stopped
  consumer.assign_topics(TOPIC)  in place of `subscribe`, to read the whole topic at each start"""


class ConsumerCore:
    """The inside of one `Consumer`, which documents the arguments and what each operation promises."""

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        settings: FetchSettings,
        *,
        key_deserializer: Deserializer[Any] | PreparedDeserializer[Any] | None,
        value_deserializer: Deserializer[Any] | PreparedDeserializer[Any] | None,
        group: GroupSettings | None,
        cluster: ClusterSettings | None,
        clock: Clock | None,
        on_retry: Callable[[KafkaError], object] | None,
    ) -> None:
        self.bootstrap = bootstrap
        self.settings = settings
        self.key_deserializer = key_deserializer
        self.value_deserializer = value_deserializer
        self.clock = clock

        self.cluster = Cluster(bootstrap, cluster)
        self.subscription = Subscription()
        self._reset = OffsetReset(settings.auto_offset_reset, (clock or SystemClock()).wall_ms)
        self._buffer = FetchBuffer()
        self.fetcher = Fetcher(self.cluster, self.subscription, settings, self._reset, self._buffer, on_retry)

        self.plain_deserializers = plain_deserializers(key_deserializer, value_deserializer)
        """Both deserializers, unless one of them must first be prepared for each record, as by fetching its schema."""
        if self.plain_deserializers is None:
            preparations = Preparations(key_deserializer, value_deserializer, self._buffer.wake)
            plain_key, plain_value = None, None
        else:
            preparations = None
            plain_key, plain_value = self.plain_deserializers
        self.collector = FetchCollector(
            self._buffer, kick=self.fetcher.on_drained, key_deserializer=plain_key, value_deserializer=plain_value
        )

        self.group_settings = group
        self.poller = Poller(
            self.cluster,
            self.subscription,
            self.fetcher,
            self._buffer,
            self.collector,
            preparations,
            needs_positions=settings.auto_offset_reset == NO_RESET,
            lacks_commit_choice=group is not None and group.enable_auto_commit is None,
        )
        self.progress: ProgressTracker = PollTracker()
        """Knows how far the application has got. A worker takes this place for as long as it runs."""
        self._has_had_partitions = False
        """False until a subscription brings a partition, or the application assigns. A seek would be lost before."""

    # ---- closing

    def _check_open(self) -> None:
        """Raise `ClientClosed` after `close`, or `RuntimeError` on another event loop."""
        if self.poller.is_closed:
            raise ClientClosed
        self.cluster.check_loop()

    async def close(self) -> None:
        """End the polls, auto-commit, leave the group and disconnect. The caller has stopped any worker.

        If this call is cancelled or interrupted, the member may not have left its group. The group then keeps the
        member's partitions until the session times out. An interrupted `unsubscribe` has the same effect.
        """
        self.poller.close()
        try:
            if self.group is not None:
                await self.group.unsubscribe()
        finally:
            await asyncio.shield(self._disconnect())  # a cancelled close must not leave sockets open

    async def _disconnect(self) -> None:
        await asyncio.gather(self.fetcher.close(), self.cluster.close())
        self.cluster.reopen()  # a closed consumer may still look up and commit offsets, which connects again

    # ---- the group

    @property
    def group(self) -> GroupConsumer | None:
        """The consumer's link to its group, or None until `require_group` has created it."""
        return self.poller.group

    @property
    def group_id(self) -> str | None:
        return None if self.group_settings is None else self.group_settings.group_id

    @property
    def is_subscribed(self) -> bool:
        """Whether the group assigns the partitions. A consumer that uses `assign` may have a group only to commit."""
        return self.group is not None and self.group.is_subscribed

    def require_group(self) -> GroupConsumer:
        """Return the link to the group, creating it on first use. Raises `ValueError` if the consumer has no group."""
        if self.poller.group is None:
            if self.group_settings is None:
                raise ValueError("this consumer has no group; give it one: Consumer(..., group=...)")
            self.poller.group = GroupConsumer(
                self.cluster,
                self.group_settings,
                self.subscription,
                set_assignment=self._set_assignment,
                kick=self.fetcher.kick_soon,
                wake=self.poller.wake,
                reset=self._reset,
            )
            self.fetcher.offsets.before_reset = self.poller.group.keep_required_records
        return self.poller.group

    async def commit(self, offsets: Mapping[TopicPartition, OffsetAndMetadata] | None) -> None:
        """Commit some offsets, or with None the progress in all partitions.

        The application thereby says that it has finished those records, so a later close does not unread them.
        """
        if offsets is None:
            self.collector.acknowledge()
        else:
            for partition, committed in offsets.items():
                self.collector.acknowledge_before(partition, committed.offset)
        await self.require_group().commits.commit(offsets)

    # ---- choosing partitions

    async def assign(self, partitions: Iterable[TopicPartition], resume: bool | None) -> None:
        """Replace the assignment with partitions that the application has chosen."""
        if self.is_subscribed:
            raise ValueError("this consumer has subscribed; its group assigns its partitions")
        self._reject_handler()
        wanted = list(dict.fromkeys(partitions))
        await self.cluster.require_partitions(wanted)
        self.poller.unread_unfinished(sys.exception(), kept=wanted)
        self.poller.subscriber = asyncio.current_task()
        if self.group_settings is not None:
            await self.require_group().assign_manually(wanted, resume)
        else:
            start_ms = self._reset.timestamp_ms()
            added = self._set_assignment(wanted)
            if start_ms is not None:  # under `auto_offset_reset="none"`, the application must seek
                for state in added:
                    state.seek_to_time(start_ms)
        self._has_had_partitions = True
        self.fetcher.kick_soon()

    async def subscribe(self, topics: Sequence[Topics], pattern: str | None, listener: RebalanceListener) -> None:
        """Let the group assign the partitions."""
        self._check_open()
        self._reject_handler()
        if self.group_settings is None:
            raise ValueError(SUBSCRIBE_NEEDS_GROUP)
        group, names = self.require_group(), subscribed_topics(topics)
        self.poller.unread_unfinished(sys.exception())
        self.poller.subscriber = asyncio.current_task()
        await group.subscribe(names, pattern, listener)
        self._has_had_partitions = bool(self.subscription.states)

    async def unsubscribe(self) -> None:
        """Give up all partitions, whether the group or the application has chosen them."""
        self.cluster.check_loop()
        self._reject_handler()
        self.poller.unread_unfinished(sys.exception())
        if self.group is not None:
            await self.group.unsubscribe()
        self._set_assignment([])
        self._has_had_partitions = False

    def _reject_handler(self) -> None:
        """Raise `RuntimeError` in a handler. Giving a partition up waits for its handlers, which would never end."""
        if self.progress.is_in_handler:
            raise RuntimeError("a handler cannot change the partitions: the call would wait for the handler itself")

    def _set_assignment(self, wanted: Sequence[TopicPartition]) -> Sequence[PartitionState]:
        """Replace the assignment and return the new partitions, which have no position yet."""
        self.collector.recall()
        kept = set(wanted)
        removed = [state for partition, state in self.subscription.states.items() if partition not in kept]
        self.progress.drop(removed)
        added = self.subscription.assign(wanted)
        self._has_had_partitions |= bool(added)
        for state in removed:
            self.collector.forget(state)
        self._buffer.wake()
        return added

    # ---- positions

    def known_position(self, partition: TopicPartition) -> int | None:
        """Return the offset from which the application can resume, or None if it has not been looked up yet."""
        self.collector.recall()
        state = self.subscription.state(partition)
        return self.progress.position(state) if state.has_position else None

    async def wait_for_position(self, partition: TopicPartition) -> int:
        """Wait for a position that `known_position` has not found. That call has already recalled any loan."""
        while True:
            state = self.subscription.state(partition)  # raises if a rebalance has removed it during the wait
            if state.has_position:
                return self.progress.position(state)
            check_position(state)
            self._check_open()
            self.fetcher.kick_soon()
            self._buffer.raise_error_of(partition)
            await self.poller.wait_for_change(None)

    def lag(self, partition: TopicPartition) -> int | None:
        """Return the number of offsets that are left to handle, or None if that is not known yet.

        Those are the offsets from the position on, fetched or not, and the records that are pending in a worker.
        """
        self.collector.recall()
        state = self.subscription.state(partition)
        is_read_committed = self.settings.isolation_level is IsolationLevel.READ_COMMITTED
        after_position = state.stable_lag if is_read_committed else state.lag
        if after_position is None:
            return None
        pending_records, _ = self.progress.pending(state)
        return after_position + pending_records

    def seek(self, partition: TopicPartition, offset: int | OffsetAndMetadata) -> None:
        self.cluster.check_loop()
        target = offset if isinstance(offset, OffsetAndMetadata) else OffsetAndMetadata(offset)
        if target.offset < 0:
            raise OffsetOutOfRange(f"{partition}: offset {target.offset} is negative")
        state = self.subscription.state(partition)
        self._prepare_seek([state])
        if state.topic_id not in (ZERO_TOPIC_ID, topic_id_of(self.cluster, partition.topic)):
            state.epochs.clear()  # they belong to a deleted topic
        state.seek(target.offset, target.leader_epoch)
        # The offset is meant for the topic that has this name now, so forget the id of any earlier topic. But a group
        # assigns a partition together with its topic id. That id is *pinned*, and only a rebalance may change it.
        if not state.is_pinned:
            state.topic_id = ZERO_TOPIC_ID
        self.fetcher.kick_soon()

    def seek_to_time(self, partitions: Sequence[Partitions], timestamp_ms: int) -> None:
        """Clear the positions of some partitions. The fetcher then looks up the offsets for the timestamp."""
        self.cluster.check_loop()
        states = self.subscription.chosen(partitions)
        is_in_listener = self.group is not None and self.group.is_notifying  # it may have been given no partition
        if not states and not self._has_had_partitions and not is_in_listener:
            raise NotAssigned(
                "cannot seek, because no partition is assigned yet; seek after assign or assign_topics, "
                "or after subscribe in the on_assigned method of a RebalanceListener"
            )
        self._prepare_seek(states)
        for state in states:
            state.seek_to_time(timestamp_ms)
        self.fetcher.kick_soon()

    def _prepare_seek(self, states: Sequence[PartitionState]) -> None:
        """Refuse the whole seek before any partition has moved, or else drop the records of the old positions."""
        self.progress.check_seek(states)
        for state in states:
            self.collector.forget(state)
            if self.group is not None:
                self.group.commits.note_seek(state.partition)

    async def seek_to_committed(self) -> None:
        group = self.require_group()
        states = dict(self.subscription.states)
        committed = await group.committed(list(states)) if states else {}
        self.progress.check_seek(states.values())  # not earlier, since a worker may read records during the lookup
        # A program that calls this after `assign` and before its first poll chooses its own start, and so manages its
        # offsets itself. In that case, this turns auto-commit off.
        group.commits.note_own_start()
        for partition, state in states.items():
            self.collector.forget(state)
            group.start_at(state, committed.get(partition))
            state.finished_list = NO_FINISHED_LIST
        self.fetcher.kick_soon()

    # ---- pausing

    def pause(self, partitions: Sequence[Partitions]) -> None:
        for state in self.subscription.chosen_to_pause(partitions):
            state.is_paused = True
            self.collector.park(state)
            self.progress.pause(state)
        self.fetcher.on_drained()

    def resume(self, partitions: Sequence[Partitions]) -> None:
        for state in self.subscription.chosen(partitions):
            state.is_paused = False
            self.progress.resume(state)
        self.fetcher.kick_soon()
        self._buffer.wake()

    def paused(self) -> list[TopicPartition]:
        """Return the partitions that the application has paused, without those that a worker holds back."""
        held = self.progress.held
        return [state.partition for state in self.subscription.states.values() if state.is_paused and state not in held]
