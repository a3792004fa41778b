"""Decide which of the fetched records `ottla consume` prints, and decode them."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ottla.cli.common.output import FAILED, Refused, say_error, warn
from ottla.model import TopicPartition
from ottla.records.record import Record
from ottla.search.errors import Unexaminable
from ottla.search.unexamined import Unexamined, UnexaminedRecord

if TYPE_CHECKING:
    from ottla.cli.commands.consume.decoding import SchemaDecoder
    from ottla.search.decoding import Decoder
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
        committing_group: The group that commits the examined records. It stops before one that cannot be examined.
    """

    def __init__(
        self, decoder: SchemaDecoder | None, wanted: RecordFilter | None, *, suggests_decoding: bool, is_following: bool
    ) -> None:
        self._is_following = is_following
        self.skipped = 0
        self.committing_group: str | None = None
        self._decoder = decoder
        self._filter = wanted
        self._unexamined = Unexamined()
        self._suggests_decoding = suggests_decoding

    @property
    def summary(self) -> str:
        """What the filter adds to the command's last line."""
        return "" if self._filter is None else f"; {self.skipped:,} did not match"

    async def reporting(self, reading: Coroutine[Any, Any, int]) -> int:
        """Run a reader, and say what the filter could not do, however it ends. Returns the exit code."""
        try:
            code = await reading
        finally:
            for name in [] if self._filter is None else self._filter.absent_fields:
                warn(f"no record had the field {name!r}; check its spelling and its whole path")
            if self._unexamined:
                say_error(str(self._unexamined))
        return FAILED if self._unexamined else code

    async def select(self, partition: TopicPartition, records: Sequence[Record], limit: int | None) -> SelectedRecords:
        """Examine records until `limit` of them are selected. Raises `Refused` for a group."""
        if self._suggests_decoding:
            self._suggest_decoding(partition, records)
        if self._decoder is None and self._filter is None:
            first = records[:limit]
            return SelectedRecords(first, len(first))
        from ottla.search.decoding import decoder_for

        unwrapper = decoder_for(partition.topic, None, is_bounded=False)
        selected: list[Record] = []
        examined = 0
        while examined < len(records) and len(selected) != limit:
            record = records[examined]
            problems: list[str] = []
            shown = record if self._decoder is None else await self._decoder.decode(record, problems.append)
            try:
                if await self._matches(unwrapper, shown):
                    selected.append(shown)
                    self._warn(partition, record.offset, problems)
                else:
                    self.skipped += 1
            except Unexaminable as error:
                if self.committing_group is not None and examined:
                    break  # the records before it are printed first
                self._pass_over(partition, record.offset, str(error))
            examined += 1
            if examined % RECORDS_PER_YIELD == 0:
                await asyncio.sleep(0)  # for heartbeats and signals
        return SelectedRecords(selected, examined)

    async def _matches(self, unwrapper: Decoder, shown: Record) -> bool:
        if self._filter is None:
            return True
        from ottla.search.fields import Fields

        key, value = await unwrapper.decode(shown)
        if self._decoder is not None:
            self._decoder.note_problem(key, "key", shown.key)
            self._decoder.note_problem(value, "value", shown.value)
        return await self._filter.examine(Fields(key, value, shown.headers, is_bounded=False))

    def _warn(self, partition: TopicPartition, offset: int, problems: Sequence[str]) -> None:
        if self._decoder is not None:
            for problem in problems:
                self._decoder.warn(partition, offset, problem)

    def _pass_over(self, partition: TopicPartition, offset: int, reason: str) -> None:
        if (group := self.committing_group) is not None:
            reset = ["groups", "reset", group, "-t", partition.topic, "-p", str(partition.partition)]
            raise Refused(
                f"1 record could not be examined, in {UnexaminedRecord(partition, offset, reason)}. The group stopped "
                f"before it. Remove the cause and try again, or skip it with "
                f"`ottla {shlex.join(reset)} --to {offset + 1}`"
            )
        self._unexamined.add(partition, offset, reason)
        if self._is_following and self._unexamined.count == 1:  # the end may never come
            warn(f"{self._unexamined}; further ones are counted at the end")

    def _suggest_decoding(self, partition: TopicPartition, records: Sequence[Record]) -> None:
        from ottla.search.decoding import may_name_schema

        if any(may_name_schema(record.value, record.headers, is_key=False) for record in records):
            self._suggests_decoding = False
            what = "print" if self._filter is None else "search and print"
            warn(f"{partition.topic} has values that seem to have a schema; add --decode to {what} them as JSON")
