"""Page through a topic in either direction, merging its partitions by timestamp.

Each partition is read in windows that grow until they contain enough matches. A round reads several windows into a
bounded buffer, and then examines their records in display order, so it can stop after any record and keep its work. A
page returns the ranges that it has not covered, which make the next page. A long search is a series of such pages, so
it has no state here and ends when the browser stops requesting them.

The merge keeps each partition's records in the order of their offsets, so that one offset says where the next page
begins. But timestamps need not rise with offsets. If a record from yesterday was copied to the end of a partition, a
plain merge from the newest record down would show the other partitions back to yesterday before it got past the copy.
A record has arrived after those before it, so that merge sorts it by the latest timestamp among itself and them. For
that it *looks back* up to a page of records beyond each window, of which it keeps only the timestamps.
"""

import asyncio
import math
import time
from collections import deque
from collections.abc import AsyncIterator, Container, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.client.network.cluster import Cluster
from ottla.client.worker.letters.letter_format import is_letter
from ottla.client.worker.replay_marks import is_mark
from ottla.common.records.record import Record
from ottla.errors import RequestTimedOut
from ottla.model import IsolationLevel, TopicPartition
from ottla.server.console.dead_letters import Failure, failure_of
from ottla.server.console.formats import PREVIEW_BYTES, ShownContent, preview_cell, preview_part
from ottla.server.console.queries.letters import is_receipt
from ottla.server.console.queries.outcomes import Write
from ottla.toolkit.search.decoding import Decoder, lacks_schema
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.fetching import PARTITION_BYTES, RESPONSE_BYTES, Ranges, RecordRun, read_ranges
from ottla.toolkit.search.fields import FieldPath, Fields
from ottla.toolkit.search.filtering import RecordFilter
from ottla.toolkit.search.unexamined import Unexamined

FIRST_WINDOW: Final = 8
WINDOW_GROWTH: Final = 3
LOOK_BACK_DIVISOR: Final = 4
"""Shortens the look back after a round that was too large, so that large records are not fetched for their time."""
MAX_BUFFERED_ROWS: Final = 10_000
ROUND_PARTITIONS: Final = RESPONSE_BYTES // PARTITION_BYTES
ROUND_RECORDS: Final = 16_000
"""With `RESPONSE_BYTES`, the intended size of the windows that are read together."""
MAX_ROUND_LOAD: Final = 4
"""Reading stops at this multiple of that size, which it reaches if records are much larger than those before."""
HEADER_BYTES: Final = 100
"""The memory of an empty header."""
OVERRUN_SECONDS: Final = 5.0
"""How long after the deadline a page that has something to show waits for a fetch."""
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
    only: Container[tuple[int, int]] | None = None
    """If set, the partitions and offsets of the only records that can match."""

    def leaves_out(self, run: RecordRun, record: Record) -> bool:
        return self.only is not None and (run.partition.partition, record.offset) not in self.only


class RecordRow(NamedTuple):
    """A record in a table. `size` is that of the stored key and value; `write` is set in a transaction.

    `cells` are the chosen columns, and `is_raw` means that there is a value that names no schema.
    `failure` is set for a dead letter, and `is_letter` for one that a receipt can finish.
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
    failure: Failure | None
    is_letter: bool
    is_receipt: bool
    is_mark: bool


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
        [_cell(column, fields) for column in columns],
        lacks_schema(record),
        failure_of(record),
        is_letter(record),
        is_receipt(record),
        is_mark(record),
    )


def _cell(column: FieldPath, fields: Fields) -> ShownContent:
    try:
        return preview_cell(column.cell(fields))
    except Unexaminable as error:
        return ShownContent("null", problem=str(error)[:PREVIEW_BYTES])


class Found(NamedTuple):
    """A page of records. `is_partial` means that time ran out before the page was full or the search complete."""

    rows: list[RecordRow]
    rest: Ranges
    is_partial: bool
    unexamined: Unexamined


class _Pacer:
    """Lets other requests run during a long computation."""

    def __init__(self) -> None:
        self.due = time.monotonic() + SLICE_SECONDS

    async def pause(self) -> None:
        await asyncio.sleep(0)
        self.due = time.monotonic() + SLICE_SECONDS


type _SortKey = tuple[float, ...]


class _Match(NamedTuple):
    sort_key: _SortKey
    row: RecordRow


class _PartitionScan:
    """One partition's matches in display order, and the offsets that are still to be read."""

    def __init__(
        self, partition: TopicPartition, offsets: range, search: Search, capacity: int, look_back: int
    ) -> None:
        self.partition = partition
        self.unread = offsets
        self.matches: deque[_Match] = deque()
        self.unexamined: list[tuple[int, str]] = []
        self._search = search
        self._capacity = capacity
        self._width = FIRST_WINDOW
        self._buffer: list[tuple[RecordRun, Record]] = []
        self._look_back = look_back
        self._timestamps: list[int] = []
        """Those of the buffer and the look back. After `end_reading` they are in display order, like the buffer."""
        self._bytes = 0
        self._growth = 1.0
        self._frontier: _SortKey = (math.inf if search.is_newest_first else -math.inf,)

    @property
    def window(self) -> range:
        return self.unread[-self._width :] if self._search.is_newest_first else self.unread[: self._width]

    @property
    def window_with_look_back(self) -> range:
        window = self.window
        return range(max(window.start - self._look_back, self.unread.start), window.stop)

    @property
    def rest(self) -> range:
        if not self.matches:
            return self.unread
        offset = self.matches[0].row.offset
        return range(self.unread.start, offset + 1) if self._search.is_newest_first else range(offset, self.unread.stop)

    def head(self) -> _SortKey:
        """Return the sort key of the next match or, if that is still to be found, of the record nearest to `unread`."""
        return self.matches[0].sort_key if self.matches else self._frontier

    @property
    def has_buffer(self) -> bool:
        return bool(self._buffer)

    def add(self, run: RecordRun) -> None:
        """Take the next records of the look back or the window."""
        window_start = self.window.start
        in_window = [record for record in run.records if record.offset >= window_start]
        self._timestamps += [record.timestamp for record in run.records]
        self._buffer += [(run, record) for record in in_window]
        self._bytes += sum(map(_size, in_window))

    def end_reading(self, share: float, *, is_complete: bool) -> range:
        """Return the offsets that can be examined now, and note how the window compares with `share` of a round."""
        window, buffer, is_newest_first = self.window, self._buffer, self._search.is_newest_first
        load = max(len(buffer) / ROUND_RECORDS, self._bytes / RESPONSE_BYTES) / share
        self._bytes = 0
        if not is_complete:
            self._look_back //= LOOK_BACK_DIVISOR
            if not buffer:
                self.drop_buffer()
                return range(0)
            window = range(window.start, buffer[-1][1].offset + 1)
            if is_newest_first and window.stop < self.unread.stop:  # the records that come first were not reached
                self._width = math.ceil(min(len(buffer), self._width / 2, len(window) / load))
                self.drop_buffer()
                return range(0)
        self._growth = 1 / load if load else WINDOW_GROWTH
        if is_newest_first:
            buffer.reverse()
            self._timestamps.reverse()
        if buffer:
            self._frontier = self._sort_key(0)
        return window

    async def examine(self, window: range, decoder: Decoder, pacer: _Pacer, deadline: float) -> None:
        """Examine the buffered records of `window`: at least one, and then until the deadline or enough matches."""
        search, buffer, width = self._search, self._buffer, len(window)
        for index, (run, record) in enumerate(buffer):
            if index and (len(self.matches) == self._capacity or time.monotonic() >= deadline):
                offset = record.offset
                window = range(offset + 1, window.stop) if search.is_newest_first else range(window.start, offset)
                break
            if search.leaves_out(run, record):
                continue
            fields = Fields(*await decoder.decode(record), record.headers)
            try:
                if await search.filter.examine(fields):
                    self.matches.append(_Match(self._sort_key(index), row_of(run, record, fields, search.columns)))
            except Unexaminable as error:
                self.unexamined.append((record.offset, str(error)))
            if time.monotonic() > pacer.due:
                await pacer.pause()
        if buffer:
            self._frontier = self._sort_key(index)
        limit = 1 if len(window) < width else WINDOW_GROWTH if self.matches else math.inf
        self._width = math.ceil(width * min(self._growth, limit))
        if search.is_newest_first:
            self.unread = range(self.unread.start, window.start)
        else:
            self.unread = range(window.stop, self.unread.stop)

    def drop_buffer(self) -> None:
        self._buffer, self._timestamps = [], []

    def _sort_key(self, index: int) -> _SortKey:
        """Return the place of a buffered record in the merge."""
        _, record = self._buffer[index]
        # A timestamp in the future says nothing about the arrival of later records. It would put them all on top.
        now_ms = time.time() * 1000
        earlier = [one for one in self._timestamps[index + 1 : index + 1 + self._look_back] if one <= now_ms]
        return max([int(record.timestamp), *earlier]), int(record.offset), self.partition.partition


def _size(record: Record) -> int:
    headers = sum(HEADER_BYTES + len(name) + len(data or b"") for name, data in record.headers) if record.headers else 0
    return len(record.key or b"") + len(record.value or b"") + headers


async def _read_windows(cluster: Cluster, scans: Sequence[_PartitionScan], isolation: IsolationLevel) -> bool:
    """Buffer each scan's window. Returns False if that was too much for one round."""
    by_partition, records, size = {scan.partition: scan for scan in scans}, 0, 0
    ranges = {scan.partition: scan.window_with_look_back for scan in scans}
    async with aclosing(read_ranges(cluster, ranges, isolation)) as runs:
        async for run in runs:
            by_partition[run.partition].add(run)
            records += len(run.records)
            size += sum(map(_size, run.records))
            if max(records / ROUND_RECORDS, size / RESPONSE_BYTES) > MAX_ROUND_LOAD:
                return False
    return True


async def browse(cluster: Cluster, ranges: Ranges, search: Search, decoder: Decoder | None = None) -> Found:
    """Return the first page of matches within `ranges`. It always covers some offsets. Raises `KafkaError`."""
    capacity = min(search.limit, MAX_BUFFERED_ROWS // (len(ranges) + 1) + 1)
    look_back = capacity if search.is_newest_first and len(ranges) > 1 else 0
    every = [
        _PartitionScan(key, offsets, search, capacity, look_back) for key, offsets in sorted(ranges.items()) if offsets
    ]
    decoder, pacer, scans = decoder or Decoder(), _Pacer(), list(every)

    async def run_round(chosen: Sequence[_PartitionScan], patience: float | None) -> None:
        async with asyncio.timeout(patience):
            is_complete = await _read_windows(cluster, chosen, search.isolation)
        share, stop = 1 / min(len(scans), ROUND_PARTITIONS), time.monotonic() + search.seconds
        windows = {scan: scan.end_reading(share, is_complete=is_complete) for scan in chosen}
        ready = sorted(filter(windows.get, chosen), key=_PartitionScan.head, reverse=search.is_newest_first)
        for scan in ready:
            if scan is ready[0] or not scan.has_buffer or time.monotonic() < stop:
                await scan.examine(windows[scan], decoder, pacer, stop)
            scan.drop_buffer()

    if scans:
        await run_round(scans, None)
    deadline = time.monotonic() + search.seconds
    rows: list[RecordRow] = []
    while len(rows) < search.limit and (scans := [scan for scan in scans if scan.matches or scan.unread]):
        scans.sort(key=_PartitionScan.head, reverse=search.is_newest_first)
        if scans[0].matches:
            rows.append(scans[0].matches.popleft().row)
            continue
        has_advanced, left = any(scan.rest != ranges[scan.partition] for scan in every), deadline - time.monotonic()
        if has_advanced and left <= 0:
            break
        chosen = [scan for scan in scans if not scan.matches][:ROUND_PARTITIONS]
        try:
            await run_round(chosen, left + OVERRUN_SECONDS if has_advanced else None)
        except TimeoutError, RequestTimedOut:
            if not has_advanced:
                raise
            break  # if the fetch keeps failing, the next page says so
    rest, unexamined = {scan.partition: scan.rest for scan in every if scan.rest}, Unexamined()
    for scan in every:
        for offset, reason in scan.unexamined:
            if offset not in scan.rest:  # or the next page counts it
                unexamined.add(scan.partition, offset, reason)
    return Found(rows, rest, bool(rest) and len(rows) < search.limit, unexamined)


async def examine_all(
    cluster: Cluster, ranges: Ranges, search: Search, decoder: Decoder, unexamined: Unexamined
) -> AsyncIterator[tuple[RecordRun, Record, Fields | None]]:
    """Yield every record within `ranges`, in each partition's order, with its fields if it is known to match."""
    pacer = _Pacer()
    async for run in read_ranges(cluster, ranges, search.isolation):
        for record in run.records:
            if search.leaves_out(run, record):
                yield run, record, None
                continue
            fields = Fields(*await decoder.decode(record), record.headers)
            try:
                is_match = await search.filter.examine(fields)
            except Unexaminable as error:
                is_match = False
                unexamined.add(run.partition, record.offset, str(error))
            yield run, record, fields if is_match else None
            if time.monotonic() > pacer.due:
                await pacer.pause()


def write_of(run: RecordRun, record: Record) -> Write | None:
    """Identify a record of `run` that is part of a transaction."""
    return None if run.producer_id is None else Write(run.partition.partition, record.offset, run.producer_id)
