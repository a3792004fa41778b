"""A group's backlog: the stored offsets that it has not finished. Where it has no position, it has finished nothing.

Every count of a backlog comes from `PartitionLag.count_unread`. It counts offsets, so it is an upper limit: an offset
may also hold a transaction marker or an aborted record, or compaction may have removed its record.

Aborted records are never subtracted from a loss, because a group that reads uncommitted records gets them.
`find_without_records` only explains why such a backlog does not shrink.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.admin.lag import PartitionLag
from ottla.client.network.connection import Connection
from ottla.client.requests.leaders import call_leaders
from ottla.errors import KafkaError
from ottla.model import NO_LEADER_EPOCH, ZERO_TOPIC_ID, IsolationLevel, TopicPartition
from ottla.toolkit.manage.sizes import partitions_of
lazy from ottla.client.admin.share_groups import ShareOffset
lazy from ottla.client.requests.fetch_session import FetchPosition
lazy from ottla.client.requests.single_fetch import aborted_of, records_of, send_fetch, without_session
lazy from ottla.common.protocol.messages.fetch import PartitionData
lazy from ottla.common.records.batch import RecordBatch
lazy from ottla.common.records.reading import Aborted, RecordReader, split_readable

_MARKER_BYTES: Final = 128
"""Enough for the batch of one transaction marker."""
_FIRST_SCAN_BYTES: Final = 16 * 1024
"""Most backlogs have a committed record at their start, so the first fetch is small."""
_SCAN_BYTES: Final = 1024 * 1024
_RESPONSE_BYTES: Final = 4 * 1024 * 1024


async def measure_in_topic(admin: Admin, group_id: str, topic: str) -> list[PartitionLag]:
    """Measure a group in all partitions of a topic. Raises `KafkaError`."""
    rows = await admin.groups.lag(group_id, partitions_of([await admin.describe_topic(topic)]))
    return [row for row in rows if row.partition.topic == topic]


async def count_unread(
    admin: Admin, rows: Sequence[PartitionLag], before: Mapping[TopicPartition, int] | None = None
) -> int | None:
    """Return at most how many records are unread, or how many of those below the offsets in `before`.

    Returns None if a partition that matters is unavailable, because the count would then be too low.
    """
    count = 0
    single_offsets = {}
    for row in rows:
        if before is not None and row.partition not in before:
            continue
        if (offsets := _from_position(row)) is None:
            return None
        if before is not None:
            offsets = range(offsets.start, min(offsets.stop, before[row.partition]))
        count += row.count_unread(offsets)
        if len(offsets) == 1 and row.unread:
            single_offsets[row.partition] = offsets.start
    # Many consumers commit the offset after their last record. In a transactional topic a marker has that offset, so
    # a group that has read everything still has a lag of 1.
    return count - len(await _find_markers(admin, single_offsets))


def count_repeated_jobs(progress: ShareOffset, new_offset: int, end_offset: int) -> int:
    """Return at most how many finished jobs a share group runs again after a reset to `new_offset`.

    A reset forgets the jobs that were finished beyond the start offset. The coordinator reports how many there are,
    but not which. If it reports no lag, any of them may be finished.
    """
    if progress.start_offset is None:
        return 0
    finished_beyond_start = max(0, end_offset - progress.start_offset - (progress.lag or 0))
    rewound = max(0, progress.start_offset - new_offset)
    return min(rewound + finished_beyond_start, end_offset - new_offset)


async def find_without_records(admin: Admin, rows: Iterable[PartitionLag]) -> set[TopicPartition]:
    """Return the partitions whose backlog is known to hold only transaction markers and aborted records."""
    backlogs = {row.partition: offsets for row in rows if row.unread and (offsets := _from_position(row))}
    # Such a backlog ends with a marker. Looking there first avoids reading the topics that have no transactions.
    candidates = await _find_markers(admin, {partition: offsets[-1] for partition, offsets in backlogs.items()})
    return await find_empty(admin, {key: backlogs[key] for key in candidates}, IsolationLevel.READ_COMMITTED)


async def find_empty(
    admin: Admin, ranges: Mapping[TopicPartition, range], isolation: IsolationLevel
) -> set[TopicPartition]:
    """Return the partitions in whose range a reader is known to get no record."""
    unchecked = {partition: offsets.start for partition, offsets in ranges.items()}
    found = set()
    scan_bytes = _FIRST_SCAN_BYTES
    while unchecked:
        positions = dict(unchecked)
        for partition, data in (await _fetch(admin, positions, scan_bytes, isolation)).items():
            batches, _ = split_readable(records_of(data), with_legacy=True)
            reader = RecordReader(batches, positions[partition], aborted=Aborted(aborted_of(data)))
            records = reader.next_records()
            empty_until = records[0].offset if records else reader.next_fetch_offset
            if empty_until >= ranges[partition].stop:
                found.add(partition)
            if records or partition in found:
                del unchecked[partition]
            else:
                unchecked[partition] = empty_until
        if unchecked == positions:  # for example, an open transaction hides the rest
            break
        scan_bytes = _SCAN_BYTES
    return found


def _from_position(row: PartitionLag) -> range | None:
    """Return the stored offsets from the group's position on, or None if the partition is unavailable."""
    if row.stored is None:
        return None
    return range(max(row.committed or 0, row.stored.start), row.stored.stop)


async def _find_markers(admin: Admin, offsets: Mapping[TopicPartition, int]) -> set[TopicPartition]:
    """Return the partitions whose offset is known to hold a transaction marker."""
    found = set()
    for partition, data in (await _fetch(admin, offsets, _MARKER_BYTES, IsolationLevel.READ_UNCOMMITTED)).items():
        batches, _ = split_readable(records_of(data), with_legacy=False)
        if batches and isinstance(batches[0], RecordBatch) and batches[0].is_control:
            found.add(partition)
    return found


async def _fetch(
    admin: Admin, offsets: Mapping[TopicPartition, int], partition_bytes: int, isolation: IsolationLevel
) -> dict[TopicPartition, PartitionData]:
    """Fetch once from each offset. A partition that fails, as without the permission to read it, has no batches."""

    async def request(
        connection: Connection, partitions: list[TopicPartition]
    ) -> dict[TopicPartition, PartitionData | KafkaError]:
        plan = without_session(
            {one: FetchPosition(ZERO_TOPIC_ID, offsets[one], NO_LEADER_EPOCH, partition_bytes) for one in partitions}
        )
        fetched = await send_fetch(
            admin.cluster, connection, plan, max_bytes=_RESPONSE_BYTES, max_wait_ms=0, isolation_level=isolation
        )
        return {one: fetched.partitions.get(one) or PartitionData() for one in partitions}

    with suppress(KafkaError):
        results = await call_leaders(admin.cluster, offsets, request, waits_for_leaders=False)
        return {partition: data for partition, data in results.items() if not isinstance(data, KafkaError)}
    return {}
