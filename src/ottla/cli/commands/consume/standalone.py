"""`ottla consume` without a group: read a range of offsets, or follow new records."""

import asyncio
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from ottla.cli.commands.consume.outages import Outages, explain_gap, following_settings
from ottla.cli.commands.consume.printing import PendingBatch, Printer
from ottla.cli.commands.consume.selecting import RecordSelector
from ottla.cli.common.formats import Writer
from ottla.cli.common.open_transactions import check_unblocked, lasting_transactions
from ottla.cli.common.output import DONE, count_text, no_topic, say
from ottla.cli.common.progress import Progress, no_progress, progress_bar
from ottla.client.consumer.backlog import Backlog
from ottla.client.consumer.consumer import Consumer, core_of, partitions_of_topics
from ottla.client.consumer.fetch_settings import FetchSettings
from ottla.client.consumer.records import ConsumerBatch
from ottla.errors import CorruptMessage, KafkaError, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.toolkit.manage.positions import (
    END,
    Anchor,
    Position,
    check_order,
    missed_starts,
    resolve,
)

POLL_MS: Final = 100
"""Poll timeout. Between polls, the command checks whether its output is still being read."""

GROWTH_CHECK_SECONDS: Final = 0.5
"""How often the cached metadata is checked for added partitions."""

LONG_READ_RECORDS: Final = 100_000
"""Reads of at least this many records show a progress bar."""


@dataclass(frozen=True, slots=True)
class ReadRange:
    """The range to read. Without `until`, new records are followed."""

    start: Position
    until: Position | None
    count: int | None

    @property
    def is_bounded(self) -> bool:
        return self.until is not None

    @property
    def until_ms(self) -> int | None:
        return self.until.number if self.until and self.until.kind is Anchor.TIME else None


class StandaloneReader:
    """One run of the command."""

    def __init__(
        self,
        bootstrap: str,
        fetch: FetchSettings,
        wanted: ReadRange,
        write: Writer,
        selector: RecordSelector,
        *,
        is_quiet: bool,
    ) -> None:
        self._outages = Outages(is_bounded=wanted.is_bounded)
        self._consumer = Consumer(
            bootstrap, settings=fetch, cluster=following_settings(), on_retry=self._outages.report
        )
        self._range = wanted
        self._write = write
        self._selector = selector
        self._is_quiet = is_quiet
        self._printer = Printer()
        self._positions: dict[TopicPartition, int] = {}
        self._silent_tails: dict[TopicPartition, int] = {}
        """With `--from -N`, the end of each partition whose last N offsets have not brought a record yet."""
        self._progress: Progress = no_progress()

    async def run(self, topics: Sequence[str], partitions: Sequence[int]) -> int:
        started = time.monotonic()
        try:
            await self._consumer.start()
            assigned = await self._assign(topics, partitions)
            blocked: Mapping[TopicPartition, int] = {}
            if self._range.is_bounded:
                blocked = await lasting_transactions(self._consumer, self._range.until_ms)
            starts = await self._seek(assigned)
            self._positions.update(starts)
            if self._range.is_bounded:
                await self._read_backlog(await self._open_backlog(starts))
            else:
                await self._follow(() if partitions else topics)
            if not self._is_quiet:
                seconds = time.monotonic() - started
                rate = self._printer.count / max(seconds, 1e-9)
                count = count_text(self._printer.count, "record")
                say(f"{count} in {seconds:.2f} s ({rate:,.0f}/s){self._selector.summary}")
            if self._printer.left_of(self._range.count) != 0:
                check_unblocked(blocked)
            return DONE
        except asyncio.CancelledError:
            self._printer.report_stop(self._positions)
            raise
        except CorruptMessage as error:
            raise explain_gap(self._consumer, error) from None
        finally:
            self._progress.close()
            await self._consumer.close()

    async def _assign(self, topics: Sequence[str], partitions: Sequence[int]) -> Sequence[TopicPartition]:
        wanted: list[TopicPartition] = []
        for topic in dict.fromkeys(topics):
            try:
                available = await self._consumer.partitions_of(topic)
            except UnknownTopicOrPartition:
                raise no_topic(topic) from None
            wanted += [TopicPartition(topic, partition) for partition in partitions] if partitions else available
        await self._consumer.assign(wanted)
        return wanted

    async def _seek(self, assigned: Sequence[TopicPartition]) -> Mapping[TopicPartition, int]:
        """Seek to the start of the range and return the offsets."""
        beginnings = await self._consumer.beginning_offsets(assigned)
        logs = {tp: range(beginnings[tp], end) for tp, end in (await self._consumer.end_offsets(assigned)).items()}
        resolved = await resolve(self._range.start, logs, self._consumer.offsets_for_times)
        for remark in () if self._is_quiet else missed_starts(self._range.start, logs, resolved):
            say(remark)
        starts = {tp: start.offset for tp, start in resolved.items()}
        for tp, offset in starts.items():
            self._consumer.seek(tp, offset)
        if self._range.start.kind is Anchor.LAST and not self._is_quiet:
            self._silent_tails = {tp: log.stop for tp, log in logs.items() if starts[tp] < log.stop}
        return starts

    def _explain_silent_tails(self) -> None:
        """Say why the last offsets of a partition have brought no record, once they have all been read."""
        passed = [tp for tp, end in self._silent_tails.items() if (self._consumer.known_position(tp) or 0) >= end]
        for tp in passed:
            del self._silent_tails[tp]
        if passed:
            others = f" and {count_text(len(passed) - 1, 'other partition')}" if len(passed) > 1 else ""
            say(
                f"--from {self._range.start.number} finds no record in {min(passed)}{others}: it counts offsets, and "
                "transaction markers and aborted records have offsets too; go further back"
            )

    async def _open_backlog(self, starts: Mapping[TopicPartition, int]) -> Backlog:
        """Find where a bounded read stops, and pause the partitions with nothing to read."""
        backlog = core_of(self._consumer).poller.open_backlog(self._consumer, self._range.until_ms)
        stops, total = await backlog.ends(), 0
        check_order(self._range.start, self._range.until or END, [stop - starts[tp] for tp, stop in stops.items()])
        for tp, stop in stops.items():
            if stop > starts[tp]:
                total += stop - starts[tp]
            else:
                self._consumer.pause(tp)
        if total >= LONG_READ_RECORDS and not self._is_quiet and sys.stderr.isatty() and not sys.stdout.isatty():
            self._progress = progress_bar(total)
        return backlog

    async def _read_backlog(self, backlog: Backlog) -> None:
        timeout_ms = 0
        while self._printer.left_of(self._range.count) != 0:
            if (batch := await self._outages.next_batch(backlog, timeout_ms)) is not None:
                await self._show(batch)
                timeout_ms = 0  # that may have been the last batch
            elif await self._outages.attempt(backlog.is_finished()):
                self._explain_silent_tails()
                return
            else:
                self._printer.check_reader()
                timeout_ms = POLL_MS

    async def _follow(self, topics: Sequence[str]) -> None:
        """Read without an end, including the partitions that are added to `topics`."""
        checked_at = time.monotonic()
        while self._printer.left_of(self._range.count) != 0:
            if topics and time.monotonic() - checked_at >= GROWTH_CHECK_SECONDS:
                await self._add_new_partitions(topics)
                checked_at = time.monotonic()
            if (batch := await self._outages.next_batch(self._consumer, POLL_MS)) is not None:
                await self._show(batch)
            else:
                self._explain_silent_tails()
                self._printer.check_reader()

    async def _show(self, batch: ConsumerBatch) -> None:
        self._silent_tails.pop(batch.partition, None)
        limit = self._printer.left_of(self._range.count)
        shown, examined = await self._selector.select(batch.partition, batch.records, limit)
        await self._print(PendingBatch(batch.partition, shown, batch.records[examined - 1].offset + 1, self._write))
        self._progress.advance(examined)

    async def _add_new_partitions(self, topics: Sequence[str]) -> None:
        """Read added partitions from their beginning, since all their records are new."""
        assigned = self._consumer.assignment
        try:
            added = sorted(set(await partitions_of_topics(self._consumer, topics)).difference(assigned))
            if not added:
                return
            await self._consumer.assign([*assigned, *added])
        except KafkaError:
            return  # polls report an outage or a deleted topic
        self._consumer.seek_to_beginning(added)
        if not self._is_quiet:
            say("also reading " + ", ".join(map(str, added)))

    async def _print(self, batch: PendingBatch) -> None:
        try:
            await self._printer.write_some(batch)
            while not batch.is_done:
                await self._printer.write_some(batch)
        finally:
            self._positions[batch.partition] = batch.position
