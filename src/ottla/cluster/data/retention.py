"""Retention and DeleteRecords. Both commit a new log start offset before any client sees it."""

from __future__ import annotations

import logging

from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.segments import delete_segments
from ottla.cluster.data.writer import LeaseWriter
from ottla.cluster.database import Connection
from ottla.storage.remote import SegmentInfo, find_expired

_log = logging.getLogger(__name__)


async def apply_retention(writer: LeaseWriter, partition: LedPartition, now_ms: int) -> None:
    """Delete a partition's expired segments, by the rules of a single broker."""
    log = partition.log
    infos = [
        SegmentInfo(one.end_offset, one.log_bytes, one.max_timestamp_ms, one.modified_ms) for one in partition.sealed
    ]
    times = [*(rolled.modified_ms for rolled in partition.rolled), partition.last_append_ms]
    for segment, modified_ms in zip(partition.unsealed, times, strict=True):
        infos.append(SegmentInfo(segment.next_offset, segment.size_bytes, segment.max_timestamp_ms, modified_ms))
    count, reason = find_expired(
        infos, log.config, log_start_offset=log.log_start_offset, high_watermark=log.high_watermark, now_ms=now_ms
    )
    if count and partition.is_serving:
        if count == len(infos):
            log.roll()
        await advance_log_start(writer, partition, infos[count - 1].end_offset)
        _log.info(
            "%s: deleted %d segments due to %s; the log start offset is now %d",
            log.partition,
            count,
            reason,
            log.log_start_offset,
        )


async def advance_log_start(writer: LeaseWriter, partition: LedPartition, offset: int) -> None:
    """Raise the log start offset, at most to the high watermark, and delete the sealed segments below it."""

    async def statements(connection: Connection) -> None:
        update = "update partition set log_start = greatest(log_start, $3) where topic_id = $1 and number = $2"
        await connection.execute(update, *partition.key, offset)
        await delete_segments(connection, [sealed for sealed in partition.sealed if sealed.end_offset <= offset])

    if await writer.change(statements, lambda: partition.is_serving):
        partition.sealed = [sealed for sealed in partition.sealed if sealed.end_offset > offset]
        partition.log.delete_records(offset)
        partition.evict(offset)
