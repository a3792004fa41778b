"""Read offset ranges with sessionless fetches. A consumer would read ahead and wait at the end of the log."""

import asyncio
import math
from collections.abc import AsyncGenerator, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.consumer.fetch_buffer import describe_problem
from ottla.client.errors import about_partition
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.requests.fetch_session import FetchPosition
from ottla.client.requests.leaders import call_leaders
from ottla.client.requests.results import all_or_raise
from ottla.client.requests.single_fetch import aborted_of, records_of, send_fetch, without_session
from ottla.common.protocol.messages.fetch import PartitionData
from ottla.common.records.batch import RecordBatch
from ottla.common.records.reading import Aborted, Batches, ReadProblem, RecordReader, split_readable
from ottla.common.records.record import Record
from ottla.errors import CorruptMessage, KafkaError, OffsetOutOfRange, RequestTimedOut, error_for_code
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ZERO_TOPIC_ID, IsolationLevel, TopicPartition
from ottla.toolkit.manage.gaps import error_at_gap
from ottla.toolkit.manage.positions import describe_open_transaction

PARTITION_BYTES: Final = 256 * 1024
RESPONSE_BYTES: Final = 4 * 1024 * 1024
MAX_WAIT_MS: Final = 500
MIN_EMPTY_FETCHES: Final = 5
"""Data in object storage may take several fetches to arrive, however short the client's timeout is."""

type Ranges = Mapping[TopicPartition, range]


class RecordRun(NamedTuple):
    """Records of one batch, in offset order. `producer_id` is set if they are part of a transaction."""

    partition: TopicPartition
    records: list[Record]
    producer_id: int | None


def count(ranges: Ranges) -> int:
    return sum(map(len, ranges.values()))


async def log_ranges(admin: Admin, partitions: Iterable[TopicPartition], isolation: IsolationLevel) -> Ranges:
    """Return the offsets that can be read. Raises `KafkaError`."""
    starts = await list_offsets(admin, partitions, EARLIEST_TIMESTAMP, isolation)
    ends = await list_offsets(admin, starts, LATEST_TIMESTAMP, isolation)
    return {key: range(start, ends[key]) for key, start in starts.items()}


async def committed_ranges(admin: Admin, partitions: Iterable[TopicPartition]) -> tuple[Ranges, list[str]]:
    """Return the committed offsets, and a warning for each open transaction. Raises `KafkaError`."""
    # In this order, a record that is written between the lookups is not taken for a transaction.
    written = await log_ranges(admin, partitions, IsolationLevel.READ_UNCOMMITTED)
    logs = await log_ranges(admin, written, IsolationLevel.READ_COMMITTED)
    blocked = [key for key in logs if logs[key].stop < written[key].stop]
    return logs, [describe_open_transaction(key, logs[key].stop) for key in blocked]


async def list_offsets(
    admin: Admin, partitions: Iterable[TopicPartition], timestamp_ms: int, isolation: IsolationLevel
) -> dict[TopicPartition, int]:
    """Return each partition's offset at a time. Raises `KafkaError`."""
    results = await admin.list_offsets(dict.fromkeys(partitions, timestamp_ms), isolation)
    return {key: result.offset for key, result in all_or_raise(results).items()}


async def read_ranges(
    cluster: Cluster,
    ranges: Ranges,
    isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    *,
    first_only: bool = False,
    partition_bytes: int | None = None,
    response_bytes: int | None = None,
) -> AsyncGenerator[RecordRun]:
    """Yield each partition's non-empty runs in offset order, or only its first. Raises `KafkaError`.

    It returns only when every range has been read to its end. An empty response proves nothing: Kafka sends one when
    tiered storage is slow, and a new leader's high watermark may lag. Those are retried for the API timeout.
    """
    pending = {partition: offsets for partition, offsets in ranges.items() if offsets}
    empty_fetches, deadline = 0, math.inf
    while pending:
        before = dict(pending)
        starts = {partition: offsets.start for partition, offsets in before.items()}
        rows = await fetch(cluster, starts, isolation, partition_bytes, response_bytes)
        for partition, row in rows.items():
            wanted = pending.pop(partition)
            batches, problem = batches_in(row)
            aborted = Aborted(aborted_of(row)) if isolation is IsolationLevel.READ_COMMITTED else None
            reader = RecordReader(batches, wanted.start, end=problem, aborted=aborted)
            for run in _runs(partition, reader, batches, wanted):
                yield run
                if first_only:
                    break
            else:
                if rest := range(reader.next_fetch_offset, wanted.stop):
                    pending[partition] = rest
            if batches:
                await asyncio.sleep(0)
        empty_fetches = empty_fetches + 1 if pending == before else 0
        if empty_fetches == 1:  # often the data has arrived by now
            deadline = cluster.deadline()
        elif empty_fetches:
            error = _unread(*min(pending.items()), rows)
            await cluster.pause(empty_fetches - 1, deadline if empty_fetches >= MIN_EMPTY_FETCHES else math.inf, error)


def _unread(partition: TopicPartition, offsets: range, rows: Mapping[TopicPartition, PartitionData]) -> KafkaError:
    problem = f"could not read {partition} from offset {offsets.start} to {offsets[-1]}"
    if (end := rows[partition].high_watermark) <= offsets.start:
        return OffsetOutOfRange(f"{problem}: its log now ends at {end}")
    return RequestTimedOut(f"{problem}: the broker returned no data, as it may when tiered storage is slow")


def batches_in(row: PartitionData) -> tuple[Batches, ReadProblem | None]:
    """Return a response's complete batches, and the problem that follows them."""
    return split_readable(records_of(row), with_legacy=True)


def _runs(partition: TopicPartition, reader: RecordReader, batches: Batches, wanted: range) -> Iterator[RecordRun]:
    while reader.next_fetch_offset < wanted.stop and (records := reader.next_records()):
        if inside := [record for record in records if record.offset < wanted.stop]:
            batch = batches[reader.batches_passed - 1]
            producer_id = batch.producer_id if isinstance(batch, RecordBatch) and batch.is_transactional else None
            yield RecordRun(partition, inside, producer_id)
    if reader.problem is not None:
        raise describe_problem(partition, reader.problem)


async def fetch(
    cluster: Cluster,
    offsets: Mapping[TopicPartition, int],
    isolation: IsolationLevel,
    partition_bytes: int | None = None,
    response_bytes: int | None = None,
) -> dict[TopicPartition, PartitionData]:
    """Fetch once from each partition. Raises `KafkaError`."""
    each, total = partition_bytes or PARTITION_BYTES, response_bytes or RESPONSE_BYTES

    async def request(
        connection: Connection, keys: list[TopicPartition]
    ) -> dict[TopicPartition, PartitionData | KafkaError]:
        plan = without_session({key: FetchPosition(ZERO_TOPIC_ID, offsets[key], -1, each) for key in keys})
        fetched = await send_fetch(
            cluster, connection, plan, max_bytes=total, max_wait_ms=MAX_WAIT_MS, isolation_level=isolation
        )
        if not fetched.partitions:
            raise RequestTimedOut("a quota throttles the fetches")
        return {key: _row_or_error(row) for key, row in fetched.partitions.items()}

    rows = {}
    for partition, row in (await call_leaders(cluster, offsets, request)).items():
        if isinstance(row, KafkaError):
            raise about_partition(partition, row)
        if row.error_code == CorruptMessage.code:
            raise error_at_gap(partition, offsets[partition])
        rows[partition] = row
    return rows


def _row_or_error(row: PartitionData) -> PartitionData | KafkaError:
    """Kafka counts corruption as retriable, but it stays until a repair. So it is not handed over for retries."""
    error = error_for_code(row.error_code)
    return row if error is None or isinstance(error, CorruptMessage) else error
