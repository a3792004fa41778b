"""`ottla consume --share-group`: read from a work queue, and accept only what has been written to stdout."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby
from typing import Final

from ottla.cli.commands.consume.printing import PendingBatch, Printer, reader_exited
from ottla.cli.commands.consume.selecting import RecordSelector
from ottla.cli.common.formats import Writer
from ottla.cli.common.options import cluster_settings
from ottla.cli.common.output import DONE, count_text, no_topic, say
from ottla.client.admin.admin import Admin
from ottla.client.errors import LockLost
from ottla.client.share.consumer import DEFAULT_MAX_RECORDS, ShareConsumer
from ottla.client.share.records import ShareRecord
from ottla.common.records.record import Record
from ottla.errors import UnknownTopicOrPartition
from ottla.model import TopicPartition

POLL_MS: Final = 500


class ShareReader:
    """One run of the command as a share group member."""

    def __init__(
        self,
        bootstrap: str,
        group_id: str,
        write: Writer,
        count: int | None,
        selector: RecordSelector,
        *,
        is_quiet: bool,
    ) -> None:
        self._bootstrap = bootstrap
        self._consumer = ShareConsumer(bootstrap, group=group_id, cluster=cluster_settings())
        self._write = write
        self._selector = selector
        self._limit = count
        self._is_quiet = is_quiet
        self._printer = Printer()

    async def run(self, topics: Sequence[str]) -> int:
        """Read until the count is reached or the task is cancelled."""
        await self._check_topics(topics)
        async with self._consumer:
            await self._consumer.subscribe(*topics)
            try:
                while wanted := self._wanted():
                    await self._process(await self._consumer.next_batch(POLL_MS, max_records=wanted))
            except asyncio.CancelledError:
                self._printer.report_stop({})
                raise
            except BrokenPipeError:
                if self._printer.count:
                    raise reader_exited("it may not have handled all records that were accepted") from None
                raise
        if not self._is_quiet:
            say(f"{count_text(self._printer.count, 'record')} read")
        return DONE

    async def _check_topics(self, topics: Sequence[str]) -> None:
        """Fail early: a member would wait silently for a missing topic."""
        async with Admin(self._bootstrap, cluster=cluster_settings()) as admin:
            for topic in topics:
                try:
                    await admin.describe_topic(topic)
                except UnknownTopicOrPartition:
                    raise no_topic(topic) from None

    def _wanted(self) -> int:
        remaining = DEFAULT_MAX_RECORDS if self._limit is None else self._limit - self._printer.count
        return min(DEFAULT_MAX_RECORDS, remaining)

    async def _process(self, records: Sequence[ShareRecord]) -> None:
        before = self._printer.count
        async with self._consumer.processing(*records):
            try:
                self._printer.check_reader()
                await self._print(records)
            except BaseException:
                if not self._printer.has_lost_reader:
                    with suppress(LockLost):
                        await self._consumer.accept(*records[: self._printer.count - before])
                raise

    async def _print(self, records: Sequence[ShareRecord]) -> None:
        for partition, run in groupby(records, lambda record: TopicPartition(record.topic, record.partition)):
            plain = [Record(it.offset, it.timestamp_ms, it.key, it.value, it.headers) for it in run]
            while plain:  # the selector stops before a record that cannot be decoded, and raises at the next call
                shown, examined = await self._selector.select(partition, plain, None)
                batch = PendingBatch(partition, shown, plain[examined - 1].offset + 1, self._write)
                await self._printer.write_some(batch)  # also counts records whose format is empty
                while not batch.is_done:
                    await self._printer.write_some(batch)
                plain = plain[examined:]
