"""Decide which of the fetched records `ottla consume` prints, and decode them."""

import asyncio
import shlex
from collections.abc import Coroutine, Sequence
from typing import Any, Final, NamedTuple

from ottla.cli.common.output import FAILED, count_text, say_error, warn
from ottla.common.inputs.doubts import Doubt, doubt
from ottla.common.records.record import Record
from ottla.model import TopicPartition
from ottla.toolkit.errors import Refused
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.unexamined import Unexamined, UnexaminedRecord
lazy from ottla.cli.commands.consume.decoding import SchemaDecoder
lazy from ottla.toolkit.search.decoding import Decoder, decoder_for, may_name_schema
lazy from ottla.toolkit.search.fields import Fields
lazy from ottla.toolkit.search.filtering import RecordFilter

RECORDS_PER_YIELD: Final = 200


class SelectedRecords(NamedTuple):
    """The records to print, out of the first `examined` ones."""

    records: Sequence[Record]
    examined: int


class RecordSelector:
    """Decodes and filters. With `suggests_decoding`, it mentions --decode at the first value that seems to need it.

    A record that the filter cannot examine is a doubt, and so is a selected record that cannot be decoded. If the
    registry is unavailable it is a failure, since any record may be affected and another run would decode them. A group
    stops before such a record, so that it does not commit it. Any other reader goes on, and fails at the end.

    Attributes:
        skipped: How many records the filter has left out.
        committing_group: The group that commits or accepts the examined records.
        is_share_group: Whether that group is a share group.
    """

    def __init__(
        self, decoder: SchemaDecoder | None, wanted: RecordFilter | None, *, suggests_decoding: bool, is_following: bool
    ) -> None:
        self._is_following = is_following
        self.skipped = 0
        self.committing_group: str | None = None
        self.is_share_group = False
        self._decoder = decoder
        self._filter = wanted
        self._unexamined = Unexamined()
        self._undecoded_count = 0
        self._suggests_decoding = suggests_decoding

    @property
    def summary(self) -> str:
        """What the filter adds to the command's last line."""
        return "" if self._filter is None else f"; {self.skipped:,} did not match"

    async def reporting(self, reading: Coroutine[Any, Any, int]) -> int:
        """Run a reader, and say what could not be examined or decoded, however it ends. Returns the exit code."""
        try:
            code = await reading
        finally:
            for name in [] if self._filter is None else self._filter.absent_fields:
                warn(f"no record had the field {name!r}; check its spelling and its whole path")
            problems = [str(self._unexamined)] if self._unexamined else []
            if self._undecoded_count:
                problems.append(f"{count_text(self._undecoded_count, 'record')} could not be decoded")
            for failure in filter(None, map(self._as_failure, problems)):
                say_error(failure)
                code = FAILED
        return code

    async def select(self, partition: TopicPartition, records: Sequence[Record], limit: int | None) -> SelectedRecords:
        """Examine records until `limit` of them are selected. Raises `Refused` for a group."""
        if self._suggests_decoding:
            self._suggest_decoding(partition, records)
        if self._decoder is None and self._filter is None:
            first = records[:limit]
            return SelectedRecords(first, len(first))
        unwrapper = decoder_for(partition.topic, None, is_bounded=False)
        selected: list[Record] = []
        examined = 0
        while examined < len(records) and len(selected) != limit:
            room = RECORDS_PER_YIELD if limit is None else min(RECORDS_PER_YIELD, limit - len(selected))
            if decoded := self._select_at_once(records[examined : examined + room]):
                selected += decoded
                examined += len(decoded)
                await asyncio.sleep(0)
                continue
            record = records[examined]
            shown, problems = (record, []) if self._decoder is None else await self._decoder.decode(partition, record)
            unexamined = None
            try:
                is_match = await self._matches(unwrapper, shown)
            except Unexaminable as error:
                is_match, unexamined = False, str(error)
            reason = unexamined or (problems[0] if is_match and problems else None)
            if reason is not None and self._must_stop_group():
                if examined:
                    break  # the records before it are printed first
                raise self._group_stop(UnexaminedRecord(partition, record.offset, reason))
            if is_match:
                selected.append(shown)
                self._note_undecoded(partition, record.offset, problems)
            elif unexamined is not None:
                self._note_unexamined(UnexaminedRecord(partition, record.offset, unexamined))
            else:
                self.skipped += 1
            examined += 1
            if examined % RECORDS_PER_YIELD == 0:
                await asyncio.sleep(0)  # for heartbeats and signals
        return SelectedRecords(selected, examined)

    def _select_at_once(self, records: Sequence[Record]) -> list[Record]:
        """Return the first records decoded, as far as nothing has to be decided about them."""
        return [] if self._decoder is None or self._filter is not None else self._decoder.decode_at_once(records)

    async def _matches(self, unwrapper: Decoder, shown: Record) -> bool:
        if self._filter is None:
            return True
        key, value = await unwrapper.decode(shown)
        if self._decoder is not None:
            self._decoder.note_problem(key, "key", shown.key)
            self._decoder.note_problem(value, "value", shown.value)
        return await self._filter.examine(Fields(key, value, shown.headers, is_bounded=False))

    def _note_undecoded(self, partition: TopicPartition, offset: int, problems: Sequence[str]) -> None:
        if self._decoder is not None and problems:
            self._undecoded_count += 1
            for problem in problems:
                self._decoder.warn(partition, offset, problem)

    def _note_unexamined(self, record: UnexaminedRecord) -> None:
        self._unexamined.add(*record)
        if self._is_following and self._unexamined.count == 1:  # the end may never come
            warn(f"{self._unexamined}; further ones are counted at the end")

    def _as_failure(self, problem: str) -> str | None:
        """Return the error with which `problem` fails the command. If the user has confirmed it, only warn."""
        if self._decoder is not None and self._decoder.has_outage:
            return problem
        try:
            doubt(problem)
        except Doubt as error:
            return str(error)
        return None

    def _must_stop_group(self) -> bool:
        problem = f"group {self.committing_group!r} commits the records that cannot be decoded or examined"
        return self.committing_group is not None and self._as_failure(problem) is not None

    def _group_stop(self, record: UnexaminedRecord) -> Refused:
        topic, partition = record.partition
        problem = f"the group stopped before a record that could not be decoded or examined, in {record}"
        if self.is_share_group:  # a reset would make finished jobs run again
            return Refused(f"{problem}. Remove the cause and try again, or accept such records with --no-strict")
        reset = shlex.join(["groups", "reset", str(self.committing_group), "-t", topic, "-p", str(partition)])
        return Refused(
            f"{problem}. Remove the cause and try again, or skip it with `ottla {reset} --to {record.offset + 1}`"
        )

    def _suggest_decoding(self, partition: TopicPartition, records: Sequence[Record]) -> None:
        if any(may_name_schema(record.value, record.headers, is_key=False) for record in records):
            self._suggests_decoding = False
            what = "print" if self._filter is None else "search and print"
            warn(f"{partition.topic} has values that seem to have a schema; add --decode to {what} them as JSON")
