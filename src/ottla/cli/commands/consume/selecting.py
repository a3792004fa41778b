"""Decide which of the fetched records `ottla consume` prints, and decode them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from ottla.cli.common.output import warn
from ottla.model import TopicPartition
from ottla.records.record import Record

if TYPE_CHECKING:
    from ottla.cli.commands.consume.decoding import SchemaDecoder
    from ottla.search.filtering import RecordFilter

RECORDS_PER_YIELD: Final = 200


class SelectedRecords(NamedTuple):
    """The records to print, out of the first `examined` ones."""

    records: Sequence[Record]
    examined: int


class RecordSelector:
    """Decodes and filters. With `suggests_decoding`, it mentions --decode at the first value that seems to need it.

    Attributes:
        skipped: How many records the filter has left out.
    """

    def __init__(self, decoder: SchemaDecoder | None, wanted: RecordFilter | None, *, suggests_decoding: bool) -> None:
        self.skipped = 0
        self._decoder = decoder
        self._filter = wanted
        self._has_warned = False
        self._suggests_decoding = suggests_decoding

    @property
    def summary(self) -> str:
        """What the filter adds to the command's last line."""
        return "" if self._filter is None else f"; {self.skipped:,} did not match"

    async def select(self, partition: TopicPartition, records: Sequence[Record], limit: int | None) -> SelectedRecords:
        """Examine records until `limit` of them are selected."""
        if self._suggests_decoding:
            self._suggest_decoding(partition, records)
        if self._decoder is None and self._filter is None:
            first = records[:limit]
            return SelectedRecords(first, len(first))
        from ottla.search.decoding import decoder_for

        unwrapper = decoder_for(partition.topic, None)
        selected: list[Record] = []
        examined = 0
        while examined < len(records) and len(selected) != limit:
            record = records[examined]
            shown = record if self._decoder is None else await self._decoder.decode(partition, record)
            if self._filter is None or await self._filter.matches_record(unwrapper, shown):
                selected.append(shown)
            examined += 1
            if examined % RECORDS_PER_YIELD == 0:
                await asyncio.sleep(0)  # for heartbeats and signals
        if unwrapper.problem and not self._has_warned:
            self._has_warned = True
            warn(f"{partition} has a record that was searched as stored: {unwrapper.problem}")
        self.skipped += examined - len(selected)
        return SelectedRecords(selected, examined)

    def _suggest_decoding(self, partition: TopicPartition, records: Sequence[Record]) -> None:
        from ottla.search.decoding import may_name_schema

        if any(may_name_schema(record.value, record.headers, is_key=False) for record in records):
            self._suggests_decoding = False
            what = "print" if self._filter is None else "search and print"
            warn(f"{partition.topic} has values that seem to have a schema; add --decode to {what} them as JSON")
