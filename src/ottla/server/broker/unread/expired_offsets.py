"""`ExpiredOffsets`: counts the records that a group misses because its committed offsets have expired.

A coordinator deletes the offsets of a group that has been away for `offsets.retention.minutes`. If the group returns,
its consumers apply their reset policy, which usually skips to the end. So the records after an expired offset are
reported as missed, although they are still in the log. Offsets do not expire in a topic that requires the group.

Thousands of groups can expire together, and each count reads from logs. So the groups wait in a queue, and one paced
search counts them in turn. The queue is not stored, so a restart drops the counts that are left.

Records and offsets both expire after a week by default, so retention often deletes the records while their group is
still in the queue. The count would then find no records, the review of the deletion would find no group, and nobody
would report the loss. Therefore reviews still see a group's positions for as long as the group is in the queue.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import NamedTuple

from ottla.model import TopicPartition
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.background import paced
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.unread.losses import OFFSET_EXPIRY, Loss, Losses
from ottla.server.broker.unread.searches import Searches
from ottla.server.broker.view import BrokerView


class ExpiredGroup(NamedTuple):
    group_id: str
    offsets: Mapping[Partition, int]


class ExpiredOffsets:
    def __init__(self, broker: BrokerView, searches: Searches, losses: Losses, on_counted: Callable[[], None]) -> None:
        """`on_counted` is called whenever the search ends, so that the losses can be logged."""
        self._broker = broker
        self._searches = searches
        self._calls = searches.calls
        self._losses = losses
        self._on_counted = on_counted
        self._is_counting = False
        self.queue: deque[ExpiredGroup] = deque()
        """The groups whose count has not ended. `LocalPositions` shows their positions to reviews."""

    def add(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
        """Count the records that follow a group's expired offsets, in the background."""
        self.queue.append(ExpiredGroup(group_id, self._searches.bind_to_partitions(offsets)))
        if not self._is_counting:
            self._is_counting = True
            search = paced("unread", self._count_all(), self._broker.timers, self._broker.clock)
            self._searches.run(search, self._on_counted)

    def _count_all(self) -> Steps[None]:
        try:
            while self.queue and not self._searches.is_closed:
                try:
                    yield from self._count_group(self.queue[0])
                finally:
                    self.queue.popleft()  # not earlier, because retention can delete the records during the count
        finally:
            self._is_counting = False

    def _count_group(self, group: ExpiredGroup) -> Steps[None]:
        names = [partition.topic_partition for partition in group.offsets]
        log_starts = yield from self._calls.start_offsets(names)
        log_ends = yield from self._calls.end_offsets(names)
        for partition, log_start, log_end in zip(group.offsets, log_starts, log_ends, strict=True):
            if partition.topic_id not in self._broker.topics.by_id:  # the topic has been deleted meanwhile
                continue
            loss = Loss(group.group_id, partition.topic_partition.topic, OFFSET_EXPIRY)
            if isinstance(log_start, int) and isinstance(log_end, int):
                first_unread = max(group.offsets[partition], log_start)
                yield from self._count_partition(loss, partition, range(first_unread, log_end))
            else:  # the leader has not responded, or has responded with an error
                self._losses.note_unknown(loss.topic, loss.cause)
            yield

    def _count_partition(self, loss: Loss, partition: Partition, unread: range) -> Steps[None]:
        """Add the records among the `unread` offsets to a loss.

        Not every offset holds a record: it may be a transaction marker, for example. So the leader *inspects* the
        offsets, and reports which are empty. It may stop early, and an offset that it has not inspected counts too.
        """
        inspection = yield from self._calls.empty_offsets(partition, unread)
        if not inspection.has_inspected(unread):
            # The inspection may have stopped because retention has just deleted the next offsets. They would all count
            # as records, even markers. Leave them out, since the review of that deletion has counted them.
            (log_start,) = yield from self._calls.start_offsets([partition.topic_partition])
            if isinstance(log_start, int) and log_start > inspection.inspected.stop:
                unread = range(log_start, unread.stop)
                inspection = yield from self._calls.empty_offsets(partition, unread)
        self._losses.add(loss, unread, inspection)
