"""Page through a topic in either direction, merging its partitions by timestamp.

Each partition is read in windows that grow until they contain enough matches. Only previews are kept, so memory does
not depend on the size of the topic. A page returns the ranges that it has not covered, which make the next page.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from ottla.client.cluster import Cluster
from ottla.console.formats import Content, preview
from ottla.console.queries.fetching import Ranges, read_ranges
from ottla.console.queries.matching import TextFilter
from ottla.model import IsolationLevel, TopicPartition
from ottla.records.record import Record

FIRST_WINDOW: Final = 8
WINDOW_GROWTH: Final = 3
MAX_BUFFERED_ROWS: Final = 10_000


@dataclass(frozen=True)
class Search:
    """What to find. `field` is "key", "value", "headers" or "" for all."""

    limit: int
    is_newest_first: bool = True
    text: str = ""
    field: str = ""
    isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED
    seconds: float = 3.0

    @cached_property
    def _filter(self) -> TextFilter:
        return TextFilter(self.text)

    def matches(self, record: Record) -> bool:
        if not self.text:
            return True
        parts = [getattr(record, name) for name in ("key", "value") if self.field in ("", name)]
        if self.field in ("", "headers"):
            parts += [name.encode(errors="replace") + b"=" + (value or b"") for name, value in record.headers]
        return any(self._filter.matches(part) for part in parts if part)


class RecordRow(NamedTuple):
    """A record in a table."""

    timestamp_ms: int
    offset: int
    partition: int
    key: Content
    value: Content


class Found(NamedTuple):
    """A page of records. `is_partial` means that time ran out before all partitions were searched far enough."""

    rows: list[RecordRow]
    rest: Ranges
    is_partial: bool


class _Scan:
    """One partition's matches in display order, and the offsets that are still to be read."""

    def __init__(self, partition: TopicPartition, offsets: range, search: Search, capacity: int) -> None:
        self.partition = partition
        self.unread = offsets
        self.rows: deque[RecordRow] = deque()
        self._search = search
        self._capacity = capacity
        self._width = FIRST_WINDOW
        self._matches: deque[RecordRow] = deque(maxlen=capacity)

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

    def add(self, records: Sequence[Record]) -> None:
        """Take the next records of the window."""
        found = list(filter(self._search.matches, records))
        space = self._capacity - len(self._matches)
        self._matches.extend(
            RecordRow(one.timestamp, one.offset, self.partition.partition, preview(one.key), preview(one.value))
            for one in (found[-self._capacity :] if self._search.is_newest_first else found[:space])
        )

    def finish_window(self) -> None:
        """Publish the window's matches. Any that did not fit stay unread."""
        covered = self.window
        if len(self._matches) == self._capacity:
            covered = range(self._matches[0].offset, self._matches[-1].offset + 1)
        else:
            self._width *= WINDOW_GROWTH
        if self._search.is_newest_first:
            self.rows, self.unread = deque(reversed(self._matches)), range(self.unread.start, covered.start)
        else:
            self.rows, self.unread = deque(self._matches), range(covered.stop, self.unread.stop)
        self._matches.clear()


async def browse(cluster: Cluster, ranges: Ranges, search: Search) -> Found:
    """Return the first page of matches within `ranges`. Raises `KafkaError`."""
    capacity = min(search.limit, MAX_BUFFERED_ROWS // (len(ranges) + 1) + 1)
    scans = [_Scan(partition, offsets, search, capacity) for partition, offsets in ranges.items()]
    deadline = asyncio.get_running_loop().time() + search.seconds
    await _read_windows(cluster, scans, search)  # without a deadline, so that every page makes progress
    rows: list[RecordRow] = []
    is_partial = False
    while len(rows) < search.limit:
        if not is_partial and (drained := [scan for scan in scans if scan.unread and not scan.rows]):
            try:
                async with asyncio.timeout_at(deadline):
                    await _read_windows(cluster, drained, search)
            except TimeoutError:
                is_partial = True
        elif ready := [scan.rows for scan in scans if scan.rows]:
            rows.append((max(ready) if search.is_newest_first else min(ready)).popleft())
        else:
            break
    return Found(rows, {scan.partition: scan.rest for scan in scans if scan.rest}, is_partial)


async def _read_windows(cluster: Cluster, scans: Sequence[_Scan], search: Search) -> None:
    by_partition = {scan.partition: scan for scan in scans}
    windows = {scan.partition: scan.window for scan in scans}
    async for partition, records in read_ranges(cluster, windows, search.isolation):
        by_partition[partition].add(records)
    for scan in scans:
        scan.finish_window()
