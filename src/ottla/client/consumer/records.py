"""The records and batches that a consumer returns."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from ottla.model import TopicPartition
from ottla.records.record import Headers, Record


class ConsumerRecord(NamedTuple):
    """One record; `key` and `value` are bytes or None unless the consumer has deserializers."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: Any
    value: Any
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
