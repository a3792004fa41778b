"""Loads the rows of partitions' histories when they are needed, into a cache of bounded size."""

import asyncio
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from ottla.errors import KafkaStorageError, NotLeaderOrFollower
from ottla.server.cluster.data.history import PAGE_ROWS, RESIDENT_ROWS, Page
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.segments import COLUMNS
from ottla.server.cluster.data.tasks import Tasks, new_ticket
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import DatabaseError
from ottla.server.storage.remote import SealedSegment
from ottla.server.storage_interface import Offload, Pending, Ticket

CACHE_BYTES: Final = 48 << 20
MIN_CACHED_PAGES: Final = 8
"""One read may need several pages at once, however large their transaction indexes are."""
_ROW_BYTES: Final = 600
_RANGE: Final = "from segment where topic_id = $1 and number = $2 and base_offset >= $3 and base_offset < $4"
_ROWS: Final = f"select {COLUMNS} {_RANGE} order by base_offset"
_PAGES: Final = f"""
    select min(base_offset), max(end_offset), count(*), sum(log_bytes)::bigint, max(max_timestamp), bool_or(has_aborted)
    from (select base_offset, end_offset, log_bytes, max_timestamp, length(aborted) > 0 as has_aborted,
                 (row_number() over (order by base_offset) - 1) / $5 as page {_RANGE}) as numbered
    group by page order by page"""


class Pager:
    """Its coroutines raise `DatabaseError`, or as `LeaseWriter.confirm_reads` does."""

    def __init__(self, writer: LeaseWriter, session: DatabaseSession, tasks: Tasks, offload: Offload) -> None:
        self._writer = writer
        self._session = session
        self._tasks = tasks
        self._offload = offload
        self._cache: OrderedDict[Page, list[SealedSegment]] = OrderedDict()
        self._cache_bytes = 0
        self._loads: dict[tuple[LedPartition, Page | None], Ticket] = {}
        self._pinned: set[LedPartition] = set()

    def close(self) -> None:
        self._session.close()
        while self._loads:
            self._loads.popitem()[1].settle(NotLeaderOrFollower())

    # ---- for requests, which are repeated after `Pending`

    def remote_segments(
        self, partition: LedPartition, from_offset: int, is_wanted: Callable[[Page], bool] = lambda _: True
    ) -> Iterator[SealedSegment]:
        """Yield the segments that end after `from_offset` and are not cached, skipping unwanted pages."""
        local_start = partition.local_start
        pages = filter(is_wanted, self.remote_pages(partition, from_offset))
        for rows in chain((self.rows(partition, page) for page in pages), [partition.sealed]):
            for slot in range(bisect_right(rows, from_offset, key=attrgetter("end_offset")), len(rows)):
                if rows[slot].base_offset >= local_start:
                    return
                yield rows[slot]

    def remote_pages(self, partition: LedPartition, from_offset: int) -> Sequence[Page]:
        if from_offset >= min(partition.history.end_offset, partition.local_start):
            return ()
        pages = partition.history.pages
        if pages is None:
            raise self._load_later(partition, None)
        return pages[bisect_right(pages, from_offset, key=attrgetter("end_offset")) :]

    def rows(self, partition: LedPartition, page: Page) -> Sequence[SealedSegment]:
        if page not in self._cache:
            raise self._load_later(partition, page)
        self._cache.move_to_end(page)
        return self._cache[page]

    def _load_later(self, partition: LedPartition, page: Page | None) -> Pending:
        async def load() -> None:
            failure = None
            try:
                with self._session.database.waits.begin("reading a list of old segments", True):
                    async with partition.history.lock:
                        pages = await self.load_pages(partition)
                        if page is not None and page in pages:
                            await self.load_rows(partition, page)
            except DatabaseError as error:
                failure = KafkaStorageError(str(error))
            self._loads.pop((partition, page)).settle(failure)

        if (partition, page) not in self._loads:
            self._loads[partition, page] = new_ticket(self._offload)
            self._tasks.spawn(load())
        return Pending(self._loads[partition, page])

    # ---- for callers that hold the history's lock

    async def load_pages(self, partition: LedPartition) -> Sequence[Page]:
        history = partition.history
        if history.pages is None:
            found = await self._fetch(_PAGES, *partition.key, 0, history.end_offset, PAGE_ROWS)
            history.pages = [Page(*fields) for fields in found]
        return history.pages

    async def load_rows(self, partition: LedPartition, page: Page) -> Sequence[SealedSegment]:
        if page not in self._cache:
            found = await self._fetch(_ROWS, *partition.key, page.base_offset, page.end_offset)
            self._remember(page, list(map(SealedSegment._make, found)))
        return self.rows(partition, page)

    def drop_before(self, partition: LedPartition, offset: int) -> None:
        """Forget the deleted segments, which end at or below `offset`."""
        history = partition.history
        partition.sealed = [sealed for sealed in partition.sealed if sealed.end_offset > offset]
        history.oldest = None
        if offset >= history.end_offset:
            history.clear()
        elif history.pages is not None:
            history.pages = pages = [page for page in history.pages if page.end_offset > offset]
            if pages and pages[0].base_offset < offset:
                if kept := [row for row in self._cache.get(pages[0], ()) if row.end_offset > offset]:
                    pages[0] = Page.of(kept)
                    self._remember(pages[0], kept)
                else:
                    history.pages = None

    # ---- for maintenance

    async def summarise(self, partitions: Iterable[LedPartition]) -> None:
        """Summarise the histories of new partitions, and move older resident rows into them."""
        for partition in [one for one in partitions if one.history.pages is None or self._has_excess(one)]:
            async with partition.history.lock:
                if partition.is_serving:
                    await self.load_pages(partition)
                    self._page_out(partition)
            await asyncio.sleep(0)

    @asynccontextmanager
    async def all_resident(self, partition: LedPartition) -> AsyncIterator[None]:
        """Keep all of a partition's rows in `partition.sealed`, where they may be replaced."""
        history = partition.history
        async with history.lock:
            if history.end_offset:
                found = await self._fetch(_ROWS, *partition.key, 0, history.end_offset)
                partition.sealed[:0] = map(SealedSegment._make, found)
                history.clear()
        self._pinned.add(partition)
        try:
            yield
        finally:
            self._pinned.remove(partition)
            if not history.lock.locked():
                self._page_out(partition)

    def _has_excess(self, partition: LedPartition) -> bool:
        return len(partition.sealed) > RESIDENT_ROWS and not partition.is_internal and partition not in self._pinned

    def _page_out(self, partition: LedPartition) -> None:
        if self._has_excess(partition):
            partition.history.extend(partition.sealed[:-RESIDENT_ROWS])
            partition.sealed = partition.sealed[-RESIDENT_ROWS:]

    async def _fetch(self, query: str, *arguments: object) -> Sequence[Any]:
        async with self._session.use_patiently() as connection:
            found: Sequence[Any] = await connection.fetch(query, *arguments)
            await self._writer.confirm_reads(connection)
        return found

    def _remember(self, page: Page, rows: list[SealedSegment]) -> None:
        self._cache[page] = rows
        self._cache_bytes += _memory_bytes(rows)
        while self._cache_bytes > CACHE_BYTES and len(self._cache) > MIN_CACHED_PAGES:
            self._cache_bytes -= _memory_bytes(self._cache.popitem(last=False)[1])


def _memory_bytes(rows: Iterable[SealedSegment]) -> int:
    return sum(_ROW_BYTES + len(row.aborted) for row in rows)
