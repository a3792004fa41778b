"""Retention and DeleteRecords. Both commit a new log start offset before any client sees it."""

import asyncio
import logging
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import pairwise
from typing import Final

from ottla.common.clock import Clock
from ottla.common.config.values import INT64_MAX
from ottla.model import TopicPartition
from ottla.server.cluster.data.history import Page
from ottla.server.cluster.data.pager import Pager
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.segments import delete_segments_before
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import DatabaseError
from ottla.server.storage.remote import PlannedRetention, SealedSegment, SegmentInfo, find_expired_in
from ottla.server.storage_interface import ALL_FINISHED, DeletionReview, PlannedDeletion, RetentionGuard

STEP_PAGES: Final = 32
"""Limits the rows that one commit deletes, because the broker's other commits and its lease renewal wait for it."""
REVIEWED_TOGETHER: Final = 50
"""Limits how old the positions from other brokers are when the last of these partitions is shortened."""

_log = logging.getLogger(__name__)


async def apply_retention(
    writer: LeaseWriter, pager: Pager, guard: RetentionGuard, partitions: Iterable[LedPartition], clock: Clock
) -> None:
    """Delete expired segments by the rules of a single broker, about a page of each partition at a time."""
    queue = deque(partitions)
    while queue:
        now_ms = clock.wall_ms()
        due: list[LedPartition] = []
        deletions: dict[TopicPartition, PlannedDeletion] = {}
        while queue and len(due) < REVIEWED_TOGETHER:
            partition = queue.popleft()
            if (deletion := await _plan_deletion(pager, partition, now_ms)) is not None:
                due.append(partition)
                deletions[partition.log.partition] = deletion
            await asyncio.sleep(0)
        review = await review_deletions(guard, deletions)
        for partition in due:
            if partition.is_serving and await _delete_expired(writer, pager, partition, review, now_ms):
                queue.append(partition)
    guard.report()


async def review_deletions(
    guard: RetentionGuard, deletions: Mapping[TopicPartition, PlannedDeletion]
) -> DeletionReview:
    review: asyncio.Future[DeletionReview] = asyncio.get_running_loop().create_future()
    guard.review(deletions, review.set_result)
    return await asyncio.shield(review)


async def _plan_deletion(pager: Pager, partition: LedPartition, now_ms: int) -> PlannedDeletion | None:
    """Return None if nothing has expired."""
    if not partition.is_serving or not _may_have_expired(partition, now_ms):
        return None
    infos, is_complete = await _oldest_segments(pager, partition)
    segments = infos if is_complete else _with_rest(partition, infos, now_ms)
    deletion = PlannedRetention(partition.log, segments, now_ms)
    return deletion if deletion.deletable_before(protected_from=ALL_FINISHED) else None


async def _delete_expired(
    writer: LeaseWriter, pager: Pager, partition: LedPartition, review: DeletionReview, now_ms: int
) -> bool:
    """Decide again, because the log may have changed during the review. Return whether more may have expired."""
    log = partition.log
    infos, is_complete = await _oldest_segments(pager, partition)
    segments = infos if is_complete else _with_rest(partition, infos, now_ms)
    count, reason = find_expired_in(log, segments, now_ms, review.finished_offset(log.partition))
    if not count or not partition.is_serving:
        return False
    start_offset = log.log_start_offset
    if is_complete and count == len(infos):
        log.roll()
    await advance_log_start(writer, pager, partition, infos[count - 1].end_offset)
    _log.info(
        "%s: deleted %d segments due to %s; the log start offset is now %d",
        log.partition,
        count,
        reason,
        log.log_start_offset,
    )
    review.note_deleted(log.partition, range(start_offset, log.log_start_offset), reason)
    return not is_complete


def _may_have_expired(partition: LedPartition, now_ms: int) -> bool:
    oldest = partition.history.oldest
    if oldest is None:
        return True
    return find_expired_in(partition.log, _with_rest(partition, [oldest], now_ms), now_ms, ALL_FINISHED).segments > 0


async def _oldest_segments(pager: Pager, partition: LedPartition) -> tuple[list[SegmentInfo], bool]:
    """Return the first segments of the log, and whether these are all."""
    infos: list[SegmentInfo] = []
    async with partition.history.lock:
        for page in await pager.load_pages(partition):
            infos += map(_describe, await pager.load_rows(partition, page))
            if any(info.size_bytes for info in infos):  # empty segments expire with their successor
                partition.history.oldest = next(info for info in infos if info.size_bytes)
                return infos, False
    infos += map(_describe, partition.sealed)
    times = [*(rolled.modified_ms for rolled in partition.rolled), partition.last_append_ms]
    for segment, modified_ms in zip(partition.unsealed, times, strict=True):
        infos.append(SegmentInfo(segment.next_offset, segment.size_bytes, segment.max_timestamp_ms, modified_ms))
    return infos, True


def _describe(sealed: SealedSegment) -> SegmentInfo:
    return SegmentInfo(sealed.end_offset, sealed.log_bytes, sealed.max_timestamp_ms, sealed.modified_ms)


def _with_rest(partition: LedPartition, infos: Sequence[SegmentInfo], now_ms: int) -> list[SegmentInfo]:
    """Add the rest of the log as one segment, which cannot expire because it ends above any high watermark."""
    rest_bytes = partition.size_bytes - sum(info.size_bytes for info in infos)
    return [*infos, SegmentInfo(INT64_MAX, rest_bytes, now_ms, now_ms)]


async def advance_log_start(writer: LeaseWriter, pager: Pager, partition: LedPartition, offset: int) -> None:
    """Raise the log start offset, at most to the high watermark, and delete the sealed segments below it."""

    async def statements(previous: int, start: int, connection: Connection) -> None:
        update = "update partition set log_start = greatest(log_start, $3) where topic_id = $1 and number = $2"
        await connection.execute(update, *partition.key, start)
        await delete_segments_before(connection, partition.key, start, previous)

    async with partition.history.lock:
        for previous, start in pairwise([0, *await _steps_to(pager, partition, offset)]):
            if not await writer.change(partial(statements, previous, start), lambda: partition.is_serving):
                return
            pager.drop_before(partition, start)
            partition.log.delete_records(start)
            partition.evict(start)


async def _steps_to(pager: Pager, partition: LedPartition, offset: int) -> list[int]:
    """Return the log start offsets to commit in turn. The last is `offset`, and the others begin a segment."""
    pages: Sequence[Page] = ()
    with suppress(DatabaseError):  # unlike these reads, the commit is retried until the database responds
        pages = await pager.load_pages(partition)
        for page in [one for one in pages if one.base_offset < offset < one.end_offset]:
            await pager.load_rows(partition, page)  # or the whole history would have to be summarised again
    return [*(page.base_offset for page in pages[STEP_PAGES::STEP_PAGES] if page.base_offset < offset), offset]
