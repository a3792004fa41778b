"""A consumer's polls: waits for records, lets the group act in between, and tracks who has the last result."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from functools import partial
from typing import Any, Final

from ottla.client.arguments.forms import batch_limit, poll_timeout_ms
from ottla.client.arguments.validation import conform
from ottla.client.consumer.backlog import Backlog, BacklogReader
from ottla.client.consumer.deserializing import Deserializers, Preparations
from ottla.client.consumer.fetch_buffer import FetchBuffer
from ottla.client.consumer.fetch_collector import FetchCollector
from ottla.client.consumer.fetcher import Fetcher
from ottla.client.consumer.loan import Loan
from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.consumer.unfinished import has_task_finished, warn_of_repeat
from ottla.client.errors import ClientClosed, NotAssigned
from ottla.client.network.cluster import Cluster
from ottla.common.clock import real_monotonic
from ottla.common.records.reading import NO_LIMIT
from ottla.errors import OffsetOutOfRange
from ottla.model import TopicPartition
lazy from ottla.client.consumer.commit_sender import REBALANCE_ERRORS
lazy from ottla.client.consumer.group_consumer import GroupConsumer

type TakeBatch = Callable[[int], ConsumerBatch | None]
type Borrowed = tuple[ConsumerRecord, Deserializers | None, Loan | None]
"""A raw record, its deserializers if they were prepared for it, and a loan of the records after it."""

YIELD_SECONDS: Final = 0.02
"""Polls yield this often. Else a loop that awaits nothing else would stop heartbeats until the buffer is empty."""
LAST_COMMIT_ATTEMPTS: Final = 5
"""The limit for the commit at the end of a backlog. Each attempt that fails makes the application repeat records."""
NO_COMMIT_CHOICE: Final = """\
a loop in a group must say when its records count as finished, because the group skips what is committed. Choose one:
  consumer.process(handler)                commits each record after its handler has returned
  Consumer(..., enable_auto_commit=True)   if the loop finishes each record before it reads the next or closes
  Consumer(..., enable_auto_commit=False)  if it collects records, hands them on, or catches exceptions or Ctrl-C;
                                           call commit() when the records are done"""


class Poller:
    """Serves the polls of the asyncio consumer and of the blocking one."""

    def __init__(
        self,
        cluster: Cluster,
        subscription: Subscription,
        fetcher: Fetcher,
        buffer: FetchBuffer,
        collector: FetchCollector,
        preparations: Preparations | None,
        *,
        needs_positions: bool,
        lacks_commit_choice: bool,
    ) -> None:
        """With `needs_positions`, a poll raises for a partition that has no offset to start at.

        With `lacks_commit_choice`, only a worker may poll, unless the partitions were assigned with `resume=False`.
        """
        self._cluster = cluster
        self._subscription = subscription
        self._fetcher = fetcher
        self._buffer = buffer
        self._collector = collector
        self._needs_positions = needs_positions
        self._lacks_commit_choice = lacks_commit_choice
        self._backlog: Backlog | None = None
        self.preparations = preparations
        self.group: GroupConsumer | None = None
        """Set when the group is first used."""
        self.sole_reader: asyncio.Task[None] | None = None
        """While `Consumer.process` runs, the only task that may poll."""
        self.is_closed = False
        self.loop: asyncio.AbstractEventLoop | None = None
        self.reader: asyncio.Task[Any] | None = None
        """The task that polled last."""
        self.subscriber: asyncio.Task[Any] | None = None
        """The task that chose the partitions."""

    def close(self) -> None:
        """End all polls."""
        self.is_closed = True
        if self.preparations is not None:
            self.preparations.cancel()
        self._buffer.wake()

    def wake(self) -> None:
        """Make the application's next poll reach the group, so that a pending rebalance or auto-commit can run.

        This wakes the polls that are waiting. It also recalls the loan, from which the blocking consumer would
        otherwise take records without coming to the event loop.
        """
        self._collector.recall()
        self._buffer.wake()

    # ---- waiting

    async def poll[T](
        self, take: Callable[[], T | None], timeout_ms: int | None, *, ends_on_close: bool = False
    ) -> T | None:
        """Wait until `take` has a result. Nothing is awaited after that, so cancellation cannot drop it."""
        self._cluster.check_loop()
        timeout_ms = poll_timeout_ms(timeout_ms)
        self._collector.acknowledge()
        deadline = None if timeout_ms is None else asyncio.get_running_loop().time() + timeout_ms / 1000
        if (now := real_monotonic()) >= self._collector.yield_at:
            self._collector.yield_at = now + YIELD_SECONDS
            await asyncio.sleep(0)
        has_time = True
        self._check_commit_choice()  # before the group can assign partitions, whose positions closing would commit
        while True:
            group = self.group
            if group is not None and not self.is_closed:
                await group.at_poll()
            if self.is_closed:
                if ends_on_close:
                    return None
                raise ClientClosed
            self._check_reader()
            if (result := take()) is not None:
                self._note_reader()
                return result
            if not has_time:
                return None
            for state in self._subscription.states.values() if self._needs_positions else ():
                if not state.is_paused:
                    check_position(state)
            if not self._subscription.states and (group is None or not group.is_subscribed):
                raise NotAssigned("nothing is assigned to this consumer; call subscribe, assign or assign_topics first")
            change = self.wait_for_change(deadline)
            has_time = await (change if group is None else group.wait(change))

    async def wait_for_change(self, deadline: float | None) -> bool:
        """Wait until the buffer or the assignment changes. Return False if the loop time `deadline` passes first."""
        loop = self._cluster.loop_guard.running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        timer = None if deadline is None else loop.call_at(deadline, _time_out, waiter)
        self._buffer.waiters.append(waiter)
        try:
            has_changed = await waiter
        finally:
            self._buffer.waiters.remove(waiter)
            if timer is not None:
                timer.cancel()
        return has_changed and (deadline is None or loop.time() < deadline)

    def borrow(self, backlog: Backlog | None, timeout_ms: int | None, *, prepares: bool) -> Awaitable[Borrowed | None]:
        """Read a raw record for another thread, with a loan of those that follow it."""
        return self.next(partial(self._take_with_loan, prepares=prepares), timeout_ms, backlog)

    async def iterate[T](self, take: Callable[[int], T | None], until_end_of: BacklogReader | None) -> AsyncIterator[T]:
        """Yield results until the consumer is closed or, if one is given, until the end of its backlog."""
        backlog = None if until_end_of is None else self.open_backlog(until_end_of)
        try:
            while (result := await self.next(take, None, backlog)) is not None:
                yield result
        except ClientClosed:
            if not self.is_closed:
                raise
        finally:
            if backlog is not None:
                backlog.close()

    def next[T](
        self, take: Callable[[int], T | None], timeout_ms: int | None, backlog: Backlog | None
    ) -> Awaitable[T | None]:
        """Poll, telling `take` the offset to stop at. At the end of a backlog, auto-commit and return None."""
        if backlog is None:
            return self.poll(partial(take, NO_LIMIT), timeout_ms)
        return self._next_of_backlog(take, backlog)

    async def _next_of_backlog[T](self, take: Callable[[int], T | None], backlog: Backlog) -> T | None:
        while (result := await backlog.next(take)) is None:
            if await self._commit_at_end(backlog):
                break
        return result

    async def _commit_at_end(self, backlog: Backlog) -> bool:
        """Auto-commit a backlog that has been read. Return False if the group has moved on, and refused the commit.

        The member then joins again. It may get its partitions back at older offsets, so the read has not ended yet.
        """
        group = self.group
        if group is None or not group.commits.auto_commits:
            return True
        self._collector.acknowledge()
        try:
            await group.commits.commit()
        except REBALANCE_ERRORS:
            backlog.refused_commits += 1
            if not group.is_subscribed or backlog.refused_commits >= LAST_COMMIT_ATTEMPTS:
                raise
            return False
        return True

    def open_backlog(
        self, consumer: BacklogReader, until_ms: int | None = None, is_busy: Callable[[], bool] = lambda: False
    ) -> Backlog:
        """Begin to read up to the current ends, or up to a time. This closes an earlier backlog."""
        self._check_reader()
        if self._backlog is not None:
            self._backlog.close()
        self._backlog = Backlog(
            consumer,
            self._cluster,
            self._subscription,
            self._collector,
            self._fetcher.open_transactions,
            poll=self.poll,
            is_settled=self._is_settled,
            is_busy=is_busy,
            until_ms=until_ms,
        )
        return self._backlog

    async def _is_settled(self, partitions: Collection[TopicPartition]) -> bool:
        return self.group is None or await self.group.is_settled(partitions)

    # ---- taking a buffered record

    def batch_taker(self, max_records: int | None, join_batches: bool) -> TakeBatch:
        """Check the arguments of a poll for batches, and return `take_batch` with them."""
        if join_batches is not False:
            join_batches = conform("join_batches", join_batches, bool)
        return partial(self.take_batch, max_records=batch_limit(max_records), join_batches=join_batches)

    def take_batch(self, end: int, max_records: int, *, join_batches: bool) -> ConsumerBatch | None:
        """Return the next records below `end`, of one stored batch or of all that are buffered for its partition."""
        if join_batches:
            self._collector.widen(max_records)
        return self._collector.take_batch(end, max_records)

    def take_record(self) -> ConsumerRecord | None:
        """Return the next record, deserialized, unless there is none or its deserializers are not ready."""
        if self.preparations is None:
            return self._collector.take_record()
        taken = self.take_prepared(self.preparations)
        return None if taken is None else self._collector.deserialize(taken[0], *taken[1])

    def take_prepared(self, preparations: Preparations) -> tuple[ConsumerRecord, Deserializers] | None:
        """Return the next raw record with its deserializers, unless there is none or they are not ready."""
        if preparations.is_waiting() or (row := self._collector.peek_record()) is None:
            return None
        functions = preparations.for_record(row.key, row.value, row.headers)
        record = None if functions is None else self._collector.take_record(False)
        return None if functions is None or record is None else (record, functions)

    def _take_with_loan(self, end: int, *, prepares: bool) -> Borrowed | None:
        self._collector.widen()
        if self.preparations is not None and prepares:
            record, functions = self.take_prepared(self.preparations) or (None, None)
        else:
            record, functions = self._collector.take_record(False), None
        return None if record is None else (record, functions, self._collector.lend(end, self.preparations))

    # ---- the last result

    def set_reader(self) -> None:
        """Note that the current task polls."""
        self._cluster.check_loop()
        self._check_commit_choice()
        self._check_reader()
        self._note_reader()

    def _note_reader(self) -> None:
        self.loop = self._cluster.loop_guard.running_loop()
        self.reader = asyncio.current_task(self.loop)

    def _check_commit_choice(self) -> None:
        if self._lacks_commit_choice and self.group is not None and self.group.declines_offsets:
            return
        if self._lacks_commit_choice and self.sole_reader is None and not self.is_closed:
            raise ValueError(NO_COMMIT_CHOICE)

    def _check_reader(self) -> None:
        if self.sole_reader is not None and self.sole_reader is not asyncio.current_task():
            raise RuntimeError("cannot poll while `process` runs, since it would commit the records as finished")

    def unread_unfinished(self, error: BaseException | None, kept: Collection[TopicPartition] = ()) -> None:
        """Before partitions are given up, keep the last result out of commits unless it has been processed."""
        self._collector.recall()
        if self._collector.last_returned is not None:
            is_finished = error is None and has_task_finished(self.reader, self.subscriber)
            self.settle_last(is_finished=is_finished, kept=kept)

    def settle_last(self, *, is_finished: bool, kept: Collection[TopicPartition] = ()) -> None:
        """Decide whether the next commit covers the last record or batch that was returned.

        It does if `is_finished`, unless the last loop over the batch was left early. Otherwise the position moves back
        to its start. Nothing is decided if its partition is in `kept`, which are those that stay assigned.
        """
        collector = self._collector
        collector.recall()
        if collector.last_returned is not None and collector.last_returned[0].partition not in kept:
            unreached = 0 if collector.last_batch is None else collector.last_batch.unreached
            if unreached or not is_finished:
                self._warn_of_last(is_finished, unreached)
                collector.unread_last()
                self._fetcher.kick_soon()
            collector.acknowledge()

    def _warn_of_last(self, is_finished: bool, unreached: int) -> None:
        """Say that auto-commit leaves out the last result."""
        if self._collector.last_returned is not None and self.group is not None and self.group.commits.auto_commits:
            state, seek_count, offset = self._collector.last_returned
            if state.seek_count == seek_count:
                warn_of_repeat(state.partition, offset, unreached, is_finished=is_finished)


def _time_out(waiter: asyncio.Future[bool]) -> None:
    if not waiter.done():
        waiter.set_result(False)


def check_position(state: PartitionState) -> None:
    """Raise `OffsetOutOfRange` if the partition has no position and will get none."""
    if state.reset_timestamp_ms is None and not state.has_position:
        raise OffsetOutOfRange(f"{state.partition} has no offset to start at and auto_offset_reset is none; seek first")
