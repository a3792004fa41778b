"""The queue of fetched data and errors between the fetcher and the application.

Batches stay encoded until the application reaches them. A seek invalidates the partition's entries.
"""

import asyncio
from collections import deque

from ottla.client.consumer.subscription import PartitionState
from ottla.client.errors import LogTruncated, about_partition
from ottla.common.records.batch import RecordBatch
from ottla.common.records.reading import Aborted, Batches, ReadProblem, RecordReader
from ottla.common.records.record import Record
from ottla.errors import KafkaError
from ottla.model import TopicPartition


class FetchedPartition:
    """One partition's batches from one Fetch response. `next_offset` follows the records returned so far."""

    __slots__ = ("_batches", "_reader", "discard_count", "state")

    def __init__(
        self,
        state: PartitionState,
        batches: Batches,
        *,
        aborted: Aborted | None,
        check_crcs: bool,
    ) -> None:
        self.state = state
        self.discard_count = state.discard_count
        self._batches = batches
        self._reader = RecordReader(batches, state.fetch_offset, aborted=aborted, check_crcs=check_crcs)

    @property
    def partition(self) -> TopicPartition:
        return self.state.partition

    @property
    def next_offset(self) -> int:
        return self._reader.next_fetch_offset

    @property
    def leader_epoch(self) -> int:
        """The epoch of the last batch read, or -1."""
        return self._reader.leader_epoch

    @property
    def is_outdated(self) -> bool:
        """True after a seek or a truncation, or when the partition is no longer assigned."""
        return self.discard_count != self.state.discard_count

    def next_records(self) -> list[Record]:
        """Decode the next batch's visible records; an empty list means the end.

        Raises `CorruptMessage` or a similar error without advancing past the corrupt batch.
        """
        passed = self._reader.batches_passed
        records = self._reader.next_records()
        for batch in self._batches[passed : self._reader.batches_passed]:
            self.state.buffered_bytes -= batch.size_in_bytes
        if self._reader.problem is not None:
            raise describe_problem(self.partition, self._reader.problem)
        return records

    def more_records(self, leader_epoch: int) -> list[Record]:
        """Like `next_records`, but return nothing at a corrupt batch, or if records of another epoch may follow."""
        last = self._batches[-1]
        is_one_epoch = (
            isinstance(last, RecordBatch) and last.partition_leader_epoch == self.leader_epoch == leader_epoch
        )
        try:
            return self.next_records() if is_one_epoch else []
        except KafkaError:  # the next call of `next_records` raises it again
            return []


def describe_problem(partition: TopicPartition, problem: ReadProblem) -> KafkaError:
    """Return an error that names the corrupt batch and how to skip it."""
    where = f"the batch at offset {problem.base_offset}: " if problem.base_offset >= 0 else ""
    text = f"{partition}: {where}{problem.error}"
    if problem.next_offset >= 0:
        text += f"; seek to {problem.next_offset} to go past it"
    return type(problem.error)(text)


class Failure:
    """An error for a poll to raise. It is dropped if the application seeks or the partition recovers first."""

    __slots__ = ("discard_count", "error", "state")

    def __init__(self, state: PartitionState, error: KafkaError) -> None:
        self.state = state
        self.discard_count = state.discard_count
        self.error = error

    @property
    def is_outdated(self) -> bool:
        return self.discard_count != self.state.discard_count or (self.error.retriable and self.state.failures == 0)


class FetchBuffer:
    """The fetched data and errors of one consumer, oldest first."""

    def __init__(self) -> None:
        self._arrived: deque[FetchedPartition | Failure] = deque()
        self.waiters: list[asyncio.Future[bool]] = []
        """One future for each call that waits for a change."""
        self._fatal_error: BaseException | None = None

    # ---- called by the fetcher

    def add(self, fetched: FetchedPartition) -> None:
        """Queue fetched data and wake pending polls."""
        self._arrived.append(fetched)
        self.wake()

    def add_failure(self, state: PartitionState, error: KafkaError) -> None:
        """Queue an error, unless the partition already has one queued."""
        is_queued = any(
            isinstance(item, Failure) and item.state is state and not item.is_outdated for item in self._arrived
        )
        if not is_queued:
            self._arrived.append(Failure(state, about_partition(state.partition, error)))
            self.wake()

    def fail(self, error: BaseException) -> None:
        """Stop fetching because of an unexpected exception, which every poll then raises."""
        self._fatal_error = error
        self.wake()

    @property
    def has_ended(self) -> bool:
        """Whether an unexpected exception has stopped fetching."""
        return self._fatal_error is not None

    # ---- called by the consumer

    def take(self) -> FetchedPartition | None:
        """Return the oldest data of an unpaused partition, or raise an error queued before it."""
        if self._fatal_error is not None:
            raise self._fatal_error
        if not self._arrived:
            return None
        held: list[FetchedPartition] = []
        try:
            while self._arrived:
                item = self._arrived.popleft()
                if item.is_outdated:
                    continue
                if isinstance(item, Failure):
                    item.state.is_truncation_raised |= isinstance(item.error, LogTruncated)
                    raise item.error
                if not item.state.is_paused:
                    return item
                held.append(item)
            return None
        finally:
            if held:
                self._arrived.extendleft(reversed(held))

    def put_back(self, fetched: FetchedPartition) -> None:
        """Requeue the remaining data of a paused partition."""
        self._arrived.appendleft(fetched)

    def raise_error_of(self, partition: TopicPartition) -> None:
        """Raise the oldest error of a partition, if there is one."""
        if self._fatal_error is not None:
            raise self._fatal_error
        for item in self._arrived:
            if isinstance(item, Failure) and item.state.partition == partition and not item.is_outdated:
                self._arrived.remove(item)
                raise item.error

    def wake(self) -> None:
        """Wake pending polls."""
        for waiter in self.waiters:
            if not waiter.done():
                waiter.set_result(True)
