"""`Standing`: what a required group has read of a topic. Where it has no offset, it has read nothing."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.lag import PartitionLag
from ottla.client.admin.sizes import partitions_of
from ottla.client.network.connection import Connection
from ottla.client.requests.leaders import call_leaders
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.protocol.apis import ApiKey
lazy from ottla.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
lazy from ottla.records.batch import RecordBatch
lazy from ottla.records.reading import split_readable

_LAST_FETCH_BY_NAME: Final = 12
_MARKER_BYTES: Final = 128
"""Enough for the batch of one transaction marker."""


class PartitionStanding(NamedTuple):
    partition: TopicPartition
    stored: range
    first_unread: int
    unread: int
    """For a share group, this leaves out the jobs that were finished after `first_unread`."""
    has_offset: bool


class Standing(NamedTuple):
    """A group's lag in the partitions of one topic. The counts are of offsets, so they are upper bounds."""

    rows: Sequence[PartitionLag]

    def available(self) -> Iterator[PartitionStanding]:
        """Yield the partitions whose leaders have reported their offsets."""
        for row in self.rows:
            if (stored := row.stored) is not None:
                first_unread = max(row.committed or 0, stored.start)
                yield PartitionStanding(row.partition, stored, first_unread, row.unread or 0, row.committed is not None)

    def count_finished(self) -> int:
        """Count the stored records that the group has finished."""
        return sum(max(0, len(one.stored) - one.unread) for one in self.available())

    def count_uncommitted(self) -> int:
        """Count the records of the partitions in which the group has no offset."""
        return sum(len(one.stored) for one in self.available() if not one.has_offset)


async def find_standing(admin: Admin, group_id: str, topic: str) -> Standing:
    """Measure a group in all partitions of a topic. Raises `KafkaError`."""
    rows = await admin.groups.lag(group_id, partitions_of([await admin.describe_topic(topic)]))
    return Standing([row for row in rows if row.partition.topic == topic])


async def count_unread(admin: Admin, standing: Standing, before: Mapping[TopicPartition, int] | None) -> int | None:
    """Count the unread records, or only those below the offsets in `before`.

    Returns None if none were found although a partition that matters is unavailable.
    """
    count = 0
    single_offsets = {}
    for one in standing.available():
        end = one.stored.stop if before is None else min(one.stored.stop, before.get(one.partition, 0))
        offsets = range(one.first_unread, end)
        count += min(len(offsets), one.unread)
        if len(offsets) == 1 and one.unread:
            single_offsets[one.partition] = one.first_unread
    # Many consumers commit the offset after their last record. In a transactional topic a marker has that offset, so
    # a group that has read everything still has a lag of 1.
    count -= await _count_markers(admin, single_offsets)
    is_incomplete = any(not row.is_available for row in standing.rows if before is None or row.partition in before)
    return None if is_incomplete and not count else count


async def _count_markers(admin: Admin, offsets: Mapping[TopicPartition, int]) -> int:
    """Count the offsets that are known to hold a transaction marker. That takes the permission to read the topic."""
    with suppress(KafkaError):
        results = await call_leaders(admin.cluster, offsets, partial(_are_markers, offsets), waits_for_leaders=False)
        return sum(result is True for result in results.values())
    return 0


async def _are_markers(
    offsets: Mapping[TopicPartition, int], connection: Connection, partitions: list[TopicPartition]
) -> dict[TopicPartition, bool | KafkaError]:
    """Fetch the first batch at the offset of each of these partitions, which belong to one topic."""
    wanted = [
        FetchPartition(partition=one.partition, fetch_offset=offsets[one], partition_max_bytes=_MARKER_BYTES)
        for one in partitions
    ]
    request = FetchRequest(topics=[FetchTopic(topic=partitions[0].topic, partitions=wanted)])
    response = await connection.send(ApiKey.FETCH, request, connection.version_for(ApiKey.FETCH, _LAST_FETCH_BY_NAME))
    assert isinstance(response, FetchResponse)
    is_marker: dict[TopicPartition, bool | KafkaError] = dict.fromkeys(partitions, False)
    for topic in response.responses:
        for row in topic.partitions:
            if isinstance(row.records, memoryview):
                batches, _ = split_readable(row.records, with_legacy=False)
                first = batches[0] if batches else None
                partition = TopicPartition(topic.topic, row.partition_index)
                is_marker[partition] = isinstance(first, RecordBatch) and first.is_control
    return is_marker
