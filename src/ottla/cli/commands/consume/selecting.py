"""Decide which of the fetched records `ottla consume` prints, and decode them."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ottla.cli.common.output import FAILED, Refused, say_error, warn
from ottla.inputs.doubts import Doubt, doubt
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

    A record that cannot be examined is a doubt. If the registry is unavailable it is a failure, since any record may
    be affected and another run would examine them. Where either fails the command, a group stops before the record.

    Attributes:
        skipped: How many records the filter has left out.
        committing_group: The group that commits the examined records.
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
            if self._unexamined and self._is_failure(str(self._unexamined)):
                say_error(str(self._unexamined))
                code = FAILED
        return code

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
                if not self._pass_over(found := UnexaminedRecord(partition, record.offset, str(error))):
                    if examined:
                        break  # the records before it are printed first
                    raise self._group_stop(found) from None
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

    def _is_failure(self, problem: str) -> bool:
        """Return whether unexamined records fail the command, and otherwise warn of `problem`."""
        if self._decoder is not None and self._decoder.has_outage:
            return True
        try:
            doubt(problem)
        except Doubt:
            return True
        return False

    def _pass_over(self, record: UnexaminedRecord) -> bool:
        """Count a record, or return False if the group must stop before it."""
        if (group := self.committing_group) is not None and self._is_failure(
            f"group {group!r} commits the records that cannot be examined; --strict stops before them"
        ):
            return False
        self._unexamined.add(*record)
        if self._is_following and self._unexamined.count == 1:  # the end may never come
            warn(f"{self._unexamined}; further ones are counted at the end")
        return True

    def _group_stop(self, record: UnexaminedRecord) -> Refused:
        topic, partition = record.partition
        reset = shlex.join(["groups", "reset", str(self.committing_group), "-t", topic, "-p", str(partition)])
        return Refused(
            f"the group stopped before a record that could not be examined, in {record}. Remove the cause and try "
            f"again, or skip it with `ottla {reset} --to {record.offset + 1}`"
        )

    def _suggest_decoding(self, partition: TopicPartition, records: Sequence[Record]) -> None:
        from ottla.search.decoding import may_name_schema

        if any(may_name_schema(record.value, record.headers, is_key=False) for record in records):
            self._suggests_decoding = False
            what = "print" if self._filter is None else "search and print"
            warn(f"{partition.topic} has values that seem to have a schema; add --decode to {what} them as JSON")
