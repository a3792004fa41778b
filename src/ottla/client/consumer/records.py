"""The records and batches that a consumer returns."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, Generic, NamedTuple

from ottla.client.runtime.type_variables import ReadKeyT, ReadValueT
from ottla.common.records.record import Headers, Record
from ottla.model import TopicPartition

new_tuple: Final = tuple.__new__
"""Bypasses a named tuple's constructor, which is a Python function and takes twice as long."""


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


type RecordFields = tuple[Any, ...]
"""A `ConsumerRecord`, or a plain tuple of its fields. Garbage collection skips only the plain one."""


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
