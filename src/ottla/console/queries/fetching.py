"""Read offset ranges with sessionless fetches. A consumer would read ahead and wait at the end of the log."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from functools import partial
from typing import Final

from ottla.client.cluster import Cluster
from ottla.client.connection import Connection
from ottla.client.consumer.fetch_buffer import describe_problem
from ottla.client.consumer.fetch_session import FetchPosition, SessionRequest, topic_rows
from ottla.client.consumer.fetcher import TOPIC_IDS_FROM
from ottla.client.errors import about_partition, raise_error
from ottla.client.leaders import call_leaders
from ottla.errors import KafkaError, RequestTimedOut, error_for_code
from ottla.model import ZERO_TOPIC_ID, IsolationLevel, TopicPartition
from ottla.protocol.apis import ApiKey
from ottla.protocol.messages.fetch import FetchRequest, FetchResponse, PartitionData
from ottla.records.reading import Aborted, RecordReader, split_readable
from ottla.records.record import Record

PARTITION_BYTES: Final = 256 * 1024
RESPONSE_BYTES: Final = 4 * 1024 * 1024
MAX_WAIT_MS: Final = 500
MAX_EMPTY_FETCHES: Final = 10
"""Data in object storage may take several fetches to arrive."""

Ranges = Mapping[TopicPartition, range]


async def read_ranges(
    cluster: Cluster,
    ranges: Ranges,
    isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    *,
    first_only: bool = False,
) -> AsyncIterator[tuple[TopicPartition, list[Record]]]:
    """Yield non-empty runs of each partition's records in offset order, or only its first. Raises `KafkaError`."""
    pending = {partition: offsets for partition, offsets in ranges.items() if offsets}
    empty_fetches = 0
    while pending:
        before = dict(pending)
        results = await call_leaders(cluster, before, partial(_fetch, before, isolation))
        for partition, row in results.items():
            if isinstance(row, KafkaError):
                raise about_partition(partition, row)
            wanted = pending.pop(partition)
            reader = _reader(row, wanted, isolation)
            for records in _runs(partition, reader, wanted):
                yield partition, records
                if first_only:
                    break
            else:
                if rest := range(reader.next_fetch_offset, min(wanted.stop, row.high_watermark)):
                    pending[partition] = rest
            await asyncio.sleep(0)
        empty_fetches = empty_fetches + 1 if pending == before else 0
        if empty_fetches == MAX_EMPTY_FETCHES:
            raise RequestTimedOut(f"the broker returned no data for {min(pending)}")


def _reader(row: PartitionData, wanted: range, isolation: IsolationLevel) -> RecordReader:
    assert row.records is None or isinstance(row.records, memoryview)
    batches, problem = split_readable(row.records or b"", with_legacy=True)
    aborted = None
    if isolation is IsolationLevel.READ_COMMITTED:
        aborted = Aborted([(entry.producer_id, entry.first_offset) for entry in row.aborted_transactions or ()])
    return RecordReader(batches, wanted.start, end=problem, aborted=aborted)


def _runs(partition: TopicPartition, reader: RecordReader, wanted: range) -> Iterator[list[Record]]:
    while reader.next_fetch_offset < wanted.stop and (records := reader.next_records()):
        if inside := [record for record in records if record.offset < wanted.stop]:
            yield inside
    if reader.problem is not None:
        raise describe_problem(partition, reader.problem)


async def _fetch(
    ranges: Ranges, isolation: IsolationLevel, connection: Connection, partitions: list[TopicPartition]
) -> dict[TopicPartition, PartitionData | KafkaError]:
    positions = [(key, FetchPosition(ZERO_TOPIC_ID, ranges[key].start, -1, PARTITION_BYTES)) for key in partitions]
    request = FetchRequest(
        max_wait_ms=MAX_WAIT_MS,
        min_bytes=1,
        max_bytes=RESPONSE_BYTES,
        isolation_level=isolation,
        topics=topic_rows(SessionRequest(0, -1, positions, ())),
    )
    response = await connection.send(ApiKey.FETCH, request, connection.version_for(ApiKey.FETCH, TOPIC_IDS_FROM - 1))
    assert isinstance(response, FetchResponse)
    raise_error(response.error_code)
    return {
        TopicPartition(topic.topic, row.partition_index): error_for_code(row.error_code) or row
        for topic in response.responses
        for row in topic.partitions
    }
