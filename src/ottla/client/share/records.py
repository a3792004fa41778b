"""The records of a share consumer, and their extraction from a ShareFetch response."""

from collections.abc import Sequence
from typing import Any, Generic, NamedTuple, cast

from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.records import new_tuple
from ottla.client.runtime.foreign_errors import add_note
from ottla.client.runtime.type_variables import ReadKeyT, ReadValueT
from ottla.client.serializers import Deserializer
from ottla.common.protocol.messages.share_fetch import PartitionData
from ottla.common.records.batch import RecordBatch
from ottla.common.records.excerpts import Excerpts
from ottla.common.records.reading import Batches, RecordReader, split_readable
from ottla.common.records.record import Headers
from ottla.errors import KafkaError


class ShareRecord(NamedTuple, Generic[ReadKeyT, ReadValueT]):
    """A `ConsumerRecord` with its `delivery_count`, which is 1 on the first attempt."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: ReadKeyT
    value: ReadValueT
    headers: Headers
    delivery_count: int


class Acquired(NamedTuple):
    """One partition's acquired offsets: records, gaps (markers or compacted offsets), and those in corrupt batches.

    `transactional` has the offsets of the fetched batches that belong to transactions.
    """

    records: list[ShareRecord]
    gaps: list[range]
    corrupt: list[range]
    error: KafkaError | None
    transactional: list[range]


def read_acquired(topic: str, row: PartitionData, excerpts: Excerpts) -> Acquired:
    """Decode the acquired records. The batches may also contain records that other members hold."""
    first_offset, last_offset = row.acquired_records[0].first_offset, row.acquired_records[-1].last_offset
    fetched = memoryview(cast(bytes, row.records or b""))
    data = excerpts.extract((topic, row.partition_index), fetched, first_offset, last_offset)
    batches, end = split_readable(data, with_legacy=True)
    reader = RecordReader(batches, first_offset, end=end)
    decoded = (record for batch in iter(reader.next_records, []) for record in batch)
    records: list[ShareRecord] = []
    gaps: list[range] = []
    corrupt: list[range] = []
    record = next(decoded, None)
    for span in row.acquired_records:
        expected = span.first_offset
        while record is not None and record.offset <= span.last_offset:
            if record.offset > expected:
                gaps.append(range(expected, record.offset))
            if record.offset >= expected:
                content = record.timestamp, record.key, record.value, record.headers
                records.append(ShareRecord(topic, row.partition_index, record.offset, *content, span.delivery_count))
                expected = record.offset + 1
            record = next(decoded, None)
        if expected <= span.last_offset:
            (gaps if reader.problem is None else corrupt).append(range(expected, span.last_offset + 1))
    error = reader.problem.error if corrupt and reader.problem else None
    return Acquired(records, gaps, corrupt, error, transactional_offsets(batches))


def transactional_offsets(batches: Batches) -> list[range]:
    """Return the offsets of the batches that hold the records of transactions."""
    return [
        range(batch.base_offset, batch.last_offset + 1)
        for batch in batches
        if isinstance(batch, RecordBatch) and batch.is_transactional and not batch.is_control
    ]


def deserialize_all(records: Sequence[ShareRecord], deserializers: Sequence[Deserializers]) -> list[ShareRecord]:
    """Convert records up to the first that fails. Raises that one's exception only if no record precedes it."""
    converted: list[ShareRecord] = []
    for record, functions in zip(records, deserializers, strict=True):
        try:
            converted.append(deserialized_share_record(record, functions) if functions != (None, None) else record)
        except Exception as error:
            if converted:
                break
            vars(error)["consumer_record"] = record
            add_note(error, f"while deserializing offset {record.offset} of {record.topic}-{record.partition}")
            raise
    return converted


def deserialized_share_record(record: ShareRecord, functions: Deserializers) -> ShareRecord:
    key, value = _convert(functions.key, record.key), _convert(functions.value, record.value)
    return new_tuple(ShareRecord, (*record[:4], key, value, *record[6:]))


def _convert(deserializer: Deserializer | None, data: bytes | None) -> Any:
    return data if data is None or deserializer is None else deserializer(data)
