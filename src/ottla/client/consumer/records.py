"""The records and batches that a consumer returns."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Generic, NamedTuple

from ottla.client.runtime.generics import generic_tuple
from ottla.client.runtime.type_variables import ReadKeyT, ReadValueT
from ottla.client.serializers import Deserializer
from ottla.model import TopicPartition
from ottla.records.record import Headers, Record

new_tuple: Final = tuple.__new__
"""Bypasses a named tuple's constructor, which is a Python function and takes twice as long."""


@generic_tuple
class ConsumerRecord(NamedTuple, Generic[ReadKeyT, ReadValueT]):
    """One record; `key` and `value` are bytes or None unless the consumer has deserializers.

    Its type parameters are those of the key and the value, as in `ConsumerRecord[str, Order]`. A missing key and a
    tombstone's value are None whatever the deserializer returns; declare `Order | None` for a topic that has them.
    """

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: ReadKeyT
    value: ReadValueT
    headers: Headers


@dataclass(frozen=True, slots=True)
class ConsumerBatch:
    """A non-empty run of one partition's records in offset order, with keys and values as bytes.

    `next_offset` is the offset to commit after processing. It may skip control records and compacted offsets.
    """

    partition: TopicPartition
    records: Sequence[Record]
    next_offset: int
    leader_epoch: int
    high_watermark: int


def deserialized(
    record: ConsumerRecord,
    key_deserializer: Deserializer | None,
    value_deserializer: Deserializer | None,
    *,
    is_poll: bool = True,
) -> ConsumerRecord:
    """Apply deserializers. An exception keeps its type and gains the raw record as `consumer_record`."""
    topic, partition, offset, timestamp_ms, key, value, headers = record
    try:
        if key is not None and key_deserializer is not None:
            key = key_deserializer(key)
        if value is not None and value_deserializer is not None:
            value = value_deserializer(value)
    except Exception as error:
        vars(error)["consumer_record"] = record
        if is_poll:
            where = f"offset {offset} of {topic}-{partition}"
            error.add_note(f"while deserializing {where}; the next poll skips this record")
        raise
    return new_tuple(ConsumerRecord, (topic, partition, offset, timestamp_ms, key, value, headers))


def is_undecoded(record: ConsumerRecord, error: BaseException) -> bool:
    """Return whether a deserializer has raised `error` for this raw record."""
    return getattr(error, "consumer_record", None) is record
