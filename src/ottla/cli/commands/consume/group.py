"""`ottla consume --group`: read as a group member, and commit only what has been written to stdout."""

import asyncio
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from ottla.cli.commands.consume.outages import Outages, explain_gap, following_settings
from ottla.cli.commands.consume.printing import PendingBatch, Printer, reader_exited
from ottla.cli.commands.consume.selecting import RecordSelector
from ottla.cli.commands.consume.standalone import ReadRange
from ottla.cli.common.formats import Writer
from ottla.cli.common.output import DONE, count_text, no_topic, say, warn
from ottla.client.consumer.backlog import Backlog
from ottla.client.consumer.consumer import Consumer, core_of
from ottla.client.consumer.fetch_settings import FetchSettings
from ottla.client.consumer.poller import LAST_COMMIT_ATTEMPTS
from ottla.client.consumer.records import ConsumerBatch
from ottla.client.group.membership import GroupSettings, RebalanceListener
from ottla.common.clock import real_monotonic
from ottla.errors import (
    CorruptMessage,
    FencedMemberEpoch,
    IllegalGeneration,
    KafkaError,
    RebalanceInProgress,
    StaleMemberEpoch,
    UnknownMemberId,
    UnknownTopicOrPartition,
)
from ottla.model import TopicPartition
from ottla.toolkit.errors import describe_error
from ottla.toolkit.manage.positions import Anchor

POLL_MS: Final = 500
MARKER_POLL_MS: Final = 10
"""A poll does not return when it skips markers, so the wait for them uses short ones."""

_REBALANCE_ERRORS: Final = (
    FencedMemberEpoch,
    IllegalGeneration,
    RebalanceInProgress,
    StaleMemberEpoch,
    UnknownMemberId,
)


@dataclass(frozen=True, slots=True)
class _StoppedClock:
    """Makes the reset policy "by_duration:PT0S" mean a fixed time, however late a partition is assigned."""

    at_ms: int

    def wall_ms(self) -> int:
        return self.at_ms

    def monotonic(self) -> float:
        return real_monotonic()


def _warn_uncommitted(error: KafkaError) -> None:
    warn(f"offsets were not committed, so records may be read again: {describe_error(error)}")


class GroupReader(RebalanceListener):
    """One run of the command as a group member."""

    def __init__(
        self,
        bootstrap: str,
        fetch: FetchSettings,
        group: GroupSettings,
        wanted: ReadRange,
        write: Writer,
        selector: RecordSelector,
        *,
        is_quiet: bool,
    ) -> None:
        self._outages = Outages(is_bounded=wanted.is_bounded)
        clock = _StoppedClock(wanted.start.number) if wanted.start.kind is Anchor.TIME else None
        self._consumer = Consumer(
            bootstrap,
            settings=fetch,
            group=replace(group, enable_auto_commit=False),  # it would commit records that are not written yet
            cluster=following_settings(),
            clock=clock,
            on_retry=self._outages.report,
        )
        self._group = group
        self._write = write
        self._selector = selector
        self._limit = wanted.count
        poller = core_of(self._consumer).poller
        self._backlog = poller.open_backlog(self._consumer, wanted.until_ms) if wanted.is_bounded else None
        self._is_quiet = is_quiet
        self._printer = Printer()
        self._received: deque[ConsumerBatch] = deque()
        self._pending: PendingBatch | None = None
        self._positions: dict[TopicPartition, int] = {}
        self._uncommitted: dict[TopicPartition, int] = {}
        self._written_before_loss: dict[TopicPartition, int] = {}
        """The uncommitted positions of lost partitions. If those come straight back, no record is printed twice."""
        self._committing = asyncio.Lock()
        self._revocation_error: KafkaError | None = None
        self._has_committed = False

    async def run(self, topics: Sequence[str]) -> int:
        """Read until the count or the end is reached, or the task is cancelled; then commit and leave the group."""
        async with self._consumer:
            for topic in topics:
                await self._check_topic(topic)
            await self._consumer.subscribe(*topics, listener=self)
            try:
                await self._read()
            except asyncio.CancelledError:
                self._printer.report_stop(self._positions)
                raise
            except CorruptMessage as error:
                raise explain_gap(self._consumer, error) from None
            except BrokenPipeError:
                if self._printer.count and self._group.enable_auto_commit:
                    raise reader_exited(self._describe_commits()) from None
                raise
            finally:
                await self._commit_last()
        if not self._is_quiet:
            committed = " and committed" if self._group.enable_auto_commit else ""
            say(f"{count_text(self._printer.count, 'record')} read{committed}{self._selector.summary}")
        return DONE

    def _describe_commits(self) -> str:
        if self._has_committed:
            return "the group keeps its last commit, which may include records that the program has not handled"
        return "nothing was committed"

    async def _check_topic(self, topic: str) -> None:
        """Fail early: a group member would wait silently for a missing topic."""
        try:
            await self._consumer.partitions_of(topic)
        except UnknownTopicOrPartition:
            raise no_topic(topic) from None

    async def _read(self) -> None:
        committed_at = time.monotonic()
        has_received = False
        while self._limit is None or self._printer.count < self._limit:
            # Looking for the end visits every partition, so it waits until a poll has found no batch in the buffer.
            is_idle = not has_received and self._pending is None and not self._received
            if is_idle and self._backlog is not None and await self._finish(self._backlog):
                return
            has_received = await self._poll(0 if has_received else POLL_MS)
            await self._print()
            if time.monotonic() - committed_at >= self._group.auto_commit_interval_ms / 1000:
                await self._try_commit()
                committed_at = time.monotonic()
        if self._group.enable_auto_commit:
            with suppress(KafkaError):  # about records that were not requested
                await self._skip_trailing_markers()

    async def _finish(self, backlog: Backlog) -> bool:
        """Commit if the end is reached. If the group has moved on and refuses that, the member first joins again."""
        if not await self._outages.attempt(backlog.is_finished()):
            return False
        try:
            await self._commit()
        except _REBALANCE_ERRORS:
            backlog.refused_commits += 1
            if backlog.refused_commits >= LAST_COMMIT_ATTEMPTS:
                raise
            return False
        return True

    async def _skip_trailing_markers(self) -> None:
        """Read on to each partition's next record or end, so that markers and aborted records do not remain as lag."""
        deadline = time.monotonic() + POLL_MS / 1000
        while time.monotonic() < deadline and (behind := list(filter(self._consumer.lag, self._drained()))):
            self._consumer.pause()
            self._consumer.resume(behind)
            if batch := await self._consumer.next_batch(MARKER_POLL_MS):
                self._received.append(batch)

    def _drained(self) -> list[TopicPartition]:
        """Return the assigned partitions of which every received record has been written."""
        unwritten = {batch.partition for batch in self._received}
        if self._pending is not None:
            unwritten.add(self._pending.partition)
        return [partition for partition in self._consumer.assignment if partition not in unwritten]

    def _advance(self, partition: TopicPartition, position: int | None) -> None:
        if position is not None and self._positions.get(partition) != position:
            self._uncommitted[partition] = self._positions[partition] = position

    async def _poll(self, timeout_ms: int) -> bool:
        """Return whether a batch was received."""
        source = self._backlog or self._consumer
        if self._pending is None and not self._received:
            batch = await self._outages.next_batch(source, timeout_ms)
        else:
            # The reader is slow. Polling while paused lets rebalances proceed and satisfies max.poll.interval.ms.
            self._consumer.pause()
            batch = await self._outages.next_batch(source, 0)
            self._consumer.resume()
        if batch is None:
            self._printer.check_reader()
        else:
            self._received.append(batch)
        return batch is not None

    async def _print(self) -> None:
        if self._pending is None and self._received:
            batch = self._received[0]  # it stays there, and out of commits, if formatting fails
            limit = self._printer.left_of(self._limit)
            records, examined = await self._selector.select(batch.partition, batch.records, limit)
            if not self._received or self._received[0] is not batch:
                return  # the partition was lost meanwhile
            rest = batch.records[examined:]
            next_offset = batch.records[examined - 1].offset + 1 if rest else batch.next_offset
            self._pending = PendingBatch(batch.partition, records, next_offset, self._write)
            self._received.popleft()
            if rest:
                self._received.appendleft(replace(batch, records=rest))
        if (pending := self._pending) is None:
            return
        try:
            await self._printer.write_some(pending)
        finally:
            if self._pending is pending:
                self._advance(pending.partition, pending.position)
            if pending.is_done:
                self._pending = None

    async def _commit(self) -> None:
        # `on_revoked` goes on after a signal. Repeating its offsets would fail, as their partitions are gone by then.
        async with self._committing:
            for partition in self._drained():
                self._advance(partition, self._consumer.known_position(partition))
            offsets = dict(self._uncommitted)
            if offsets and self._group.enable_auto_commit and not self._printer.has_lost_reader:
                self._has_committed = True  # a commit may take effect although it fails
                await self._consumer.commit(offsets)
                self._uncommitted = dict(self._uncommitted.items() - offsets.items())

    async def _try_commit(self) -> None:
        """Commit, keeping the offsets for the next attempt during an outage or a rebalance."""
        try:
            await self._commit()
        except _REBALANCE_ERRORS as error:
            _warn_uncommitted(error)
        except KafkaError as error:
            if not error.retriable:
                raise
            self._outages.report(error)

    async def _commit_last(self) -> None:
        """Commit, and raise if that fails, or if a revocation that is under way drops uncommitted offsets."""
        earlier_error = self._revocation_error
        try:
            await self._commit()
        except KafkaError:
            warn("the last offsets were not committed, so the group will read those records again")
            self._uncommitted.clear()  # do not wait for another attempt while leaving
            raise
        if self._revocation_error is not None and self._revocation_error is not earlier_error:
            raise self._revocation_error

    async def on_assigned(self, partitions: Sequence[TopicPartition]) -> None:
        written, self._written_before_loss = self._written_before_loss, {}
        for partition in written.keys() & partitions:
            if written[partition] > (self._consumer.known_position(partition) or 0):
                self._consumer.seek(partition, written[partition])
        if not self._is_quiet and partitions:
            say("reading " + ", ".join(map(str, sorted(partitions))))

    async def on_revoked(self, partitions: Sequence[TopicPartition]) -> None:
        try:
            await self._commit()
        except KafkaError as error:
            if any(partition in self._uncommitted for partition in partitions):
                self._revocation_error = error
            _warn_uncommitted(error)  # even in an outage, since revoked partitions get no further attempt
            await self.on_lost(partitions)
            if not error.retriable and not isinstance(error, _REBALANCE_ERRORS):
                raise
        else:
            await self.on_lost(partitions)

    async def on_lost(self, partitions: Sequence[TopicPartition]) -> None:
        """Drop unwritten records of these partitions; their next owner reads them.

        This must not suspend: while a partition is still assigned, a commit would take the dropped records for written.
        """
        self._received = deque(batch for batch in self._received if batch.partition not in partitions)
        if self._pending is not None and self._pending.partition in partitions:
            self._pending = None
        for partition in partitions:
            if partition in self._uncommitted:
                self._written_before_loss[partition] = self._uncommitted.pop(partition)
            self._positions.pop(partition, None)
