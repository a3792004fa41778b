"""Page through a topic in either direction, merging its partitions by timestamp.

Each partition is read in windows that grow until they contain enough matches. Only previews are kept, so memory does
not depend on the size of the topic. A page returns the ranges that it has not covered, which make the next page. A long
search is a series of such pages, so it has no state here and ends when the browser stops requesting them.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.client.cluster import Cluster
from ottla.console.formats import ShownContent, preview_cell, preview_part
from ottla.console.queries.outcomes import Write
from ottla.model import IsolationLevel, TopicPartition
from ottla.records.record import Record
from ottla.search.decoding import Decoder, lacks_schema
from ottla.search.fetching import PARTITION_BYTES, RESPONSE_BYTES, Ranges, RecordRun, read_ranges
from ottla.search.fields import FieldPath, Fields
from ottla.search.filtering import RecordFilter

FIRST_WINDOW: Final = 8
WINDOW_GROWTH: Final = 3
MAX_BUFFERED_ROWS: Final = 10_000
ROUND_PARTITIONS: Final = RESPONSE_BYTES // PARTITION_BYTES
ROUND_RECORDS: Final = 16_000
"""With `RESPONSE_BYTES`, the size of the windows that are read together. The deadline is checked between rounds."""
OVERRUN_SECONDS: Final = 10.0
"""How long after the deadline a round is abandoned, if its records are much larger than those before."""
SLICE_SECONDS: Final = 0.002
"""How long a search may keep other requests waiting."""


@dataclass(frozen=True)
class Search:
    """What to find, and which fields of it to show."""

    limit: int
    is_newest_first: bool = True
    filter: RecordFilter = field(default_factory=RecordFilter)
    isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED
    seconds: float = 3.0
    columns: Sequence[FieldPath] = ()


class RecordRow(NamedTuple):
    """A record in a table. `size` is that of the stored key and value; `write` is set in a transaction.

    `cells` are the chosen columns, and `is_raw` means that there is a value that names no schema.
    """

    timestamp_ms: int
    offset: int
    partition: int
    key: ShownContent
    value: ShownContent
    size: int
    write: Write | None
    cells: Sequence[ShownContent]
    is_raw: bool


def row_of(run: RecordRun, record: Record, fields: Fields, columns: Sequence[FieldPath]) -> RecordRow:
    """Return the previews of a record of `run`."""
    return RecordRow(
        record.timestamp,
        record.offset,
        run.partition.partition,
        preview_part(fields.key),
        preview_part(fields.value),
        len(record.key or b"") + len(record.value or b""),
        write_of(run, record),
        [preview_cell(column.cell(fields)) for column in columns],
        lacks_schema(record),
    )


class Found(NamedTuple):
    """A page of records. `is_partial` means that time ran out before the page was full or the search complete."""

    rows: list[RecordRow]
    rest: Ranges
    is_partial: bool


class _Pacer:
    """Lets other requests run during a long computation."""

    def __init__(self) -> None:
        self.due = time.monotonic() + SLICE_SECONDS

    async def pause(self) -> None:
        await asyncio.sleep(0)
        self.due = time.monotonic() + SLICE_SECONDS


class _PartitionScan:
    """One partition's matches in display order, and the offsets that are still to be read."""

    def __init__(self, partition: TopicPartition, offsets: range, search: Search, capacity: int) -> None:
        self.partition = partition
        self.unread = offsets
        self.rows: deque[RecordRow] = deque()
        self._search = search
        self._capacity = capacity
        self._width = FIRST_WINDOW
        self._matches: deque[RecordRow] = deque(maxlen=capacity)
        self._records = self._bytes = 0
        self._frontier: tuple[float, ...] = (math.inf if search.is_newest_first else -math.inf,)

    @property
    def window(self) -> range:
        return self.unread[-self._width :] if self._search.is_newest_first else self.unread[: self._width]

    @property
    def rest(self) -> range:
        if not self.rows:
            return self.unread
        if self._search.is_newest_first:
            return range(self.unread.start, self.rows[0].offset + 1)
        return range(self.rows[0].offset, self.unread.stop)

    def head(self) -> tuple[float, ...]:
        """Return the sort key of the next match or, if that is still to be found, of the last record examined."""
        return self.rows[0][:3] if self.rows else self._frontier

    async def add(self, run: RecordRun, decoder: Decoder, pacer: _Pacer) -> None:
        """Take the next records of the window."""
        is_newest_first, number = self._search.is_newest_first, self.partition.partition
        space = self._capacity - (0 if is_newest_first else len(self._matches))
        found: list[RecordRow] = []
        for record in reversed(run.records) if is_newest_first else run.records:
            if len(found) == space:
                break
            fields = Fields(*await decoder.decode(record), record.headers)
            if self._search.filter.matches(fields):
                found.append(row_of(run, record, fields, self._search.columns))
            if time.monotonic() > pacer.due:
                await pacer.pause()
        self._matches.extend(reversed(found) if is_newest_first else found)
        if not is_newest_first or not self._records:
            edge = run.records[0 if is_newest_first else -1]
            self._frontier = (int(edge.timestamp), int(edge.offset), number)
        self._records += len(run.records)
        self._bytes += sum(len(record.key or b"") + len(record.value or b"") for record in run.records)

    def finish_window(self, share: float) -> None:
        """Publish the window's matches; any that did not fit stay unread. The next gets `share` of a round."""
        covered = self.window
        if len(self._matches) == self._capacity:
            covered = range(self._matches[0].offset, self._matches[-1].offset + 1)
            last = self._matches[0 if self._search.is_newest_first else -1]
            self._frontier = last[:3]
        else:
            load = max(self._records / ROUND_RECORDS, self._bytes / RESPONSE_BYTES) / share
            growth = 1 / load if load else WINDOW_GROWTH
            self._width = math.ceil(self._width * (min(growth, WINDOW_GROWTH) if self._matches else growth))
        if self._search.is_newest_first:
            self.rows, self.unread = deque(reversed(self._matches)), range(self.unread.start, covered.start)
        else:
            self.rows, self.unread = deque(self._matches), range(covered.stop, self.unread.stop)
        self._matches.clear()
        self._records = self._bytes = 0


async def browse(cluster: Cluster, ranges: Ranges, search: Search, decoder: Decoder | None = None) -> Found:
    """Return the first page of matches within `ranges`. Raises `KafkaError`."""
    capacity = min(search.limit, MAX_BUFFERED_ROWS // (len(ranges) + 1) + 1)
    scans = [_PartitionScan(partition, offsets, search, capacity) for partition, offsets in ranges.items() if offsets]
    decoder, pacer, loop = decoder or Decoder(), _Pacer(), asyncio.get_running_loop()

    async def read_round(chosen: Sequence[_PartitionScan]) -> None:
        by_partition = {scan.partition: scan for scan in chosen}
        async for run in read_ranges(cluster, {scan.partition: scan.window for scan in chosen}, search.isolation):
            await by_partition[run.partition].add(run, decoder, pacer)
        for scan in chosen:
            scan.finish_window(1 / min(len(scans), ROUND_PARTITIONS))

    await read_round(scans)  # without a deadline, so that every page makes progress
    deadline = loop.time() + search.seconds
    rows: list[RecordRow] = []
    with suppress(TimeoutError):
        async with asyncio.timeout_at(deadline + OVERRUN_SECONDS):
            while len(rows) < search.limit and (scans := [scan for scan in scans if scan.rows or scan.unread]):
                scans.sort(key=_PartitionScan.head, reverse=search.is_newest_first)
                if scans[0].rows:
                    rows.append(scans[0].rows.popleft())
                elif loop.time() < deadline:
                    await read_round([scan for scan in scans if not scan.rows][:ROUND_PARTITIONS])
                else:
                    break
    rest = {scan.partition: scan.rest for scan in sorted(scans, key=lambda scan: scan.partition) if scan.rest}
    return Found(rows, rest, bool(rest) and len(rows) < search.limit)


async def examine_all(
    cluster: Cluster, ranges: Ranges, search: Search, decoder: Decoder
) -> AsyncIterator[tuple[RecordRun, Record, Fields | None]]:
    """Yield every record within `ranges`, in each partition's order, with its fields if it matches."""
    pacer = _Pacer()
    async for run in read_ranges(cluster, ranges, search.isolation):
        for record in run.records:
            fields = Fields(*await decoder.decode(record), record.headers)
            yield run, record, fields if search.filter.matches(fields) else None
            if time.monotonic() > pacer.due:
                await pacer.pause()


def write_of(run: RecordRun, record: Record) -> Write | None:
    """Identify a record of `run` that is part of a transaction."""
    return None if run.producer_id is None else Write(run.partition.partition, record.offset, run.producer_id)
