"""Keeps an idempotent producer's batches in order when its first ones in a partition were discarded.

A log accepts any sequence from a producer that it does not know. The next batch may have been on its way for any length
of time, and would overtake the retry of the first, which the log would then reject.
"""

from __future__ import annotations

from typing import NamedTuple

from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.wal import PartitionKey
from ottla.errors import OutOfOrderSequenceNumber
from ottla.records.batch import RecordBatch


class _Expected(NamedTuple):
    sequence: int
    expires_ms: int
    """When the log would have forgotten the producer."""


class DiscardedSequences:
    """The first discarded sequence of each producer that has not written to that partition since."""

    def __init__(self) -> None:
        self._expected: dict[tuple[PartitionKey, int], _Expected] = {}

    def __bool__(self) -> bool:
        return bool(self._expected)

    def note_drained(self, led: LedPartition, now_ms: int) -> None:
        """Take a partition that has committed all that it ever will."""
        log = led.log
        if log.high_watermark == log.log_end_offset:
            return
        self._expected = {key: one for key, one in self._expected.items() if now_ms < one.expires_ms}
        for producer in log.producers:
            if batches := [one for one in producer.batches if one.first_offset >= log.high_watermark]:
                expires_ms = now_ms + log.producers.expiration_ms
                self._expected[led.key, producer.producer_id] = _Expected(batches[0].first_sequence, expires_ms)

    def check(self, led: LedPartition, records: bytearray | memoryview, now_ms: int) -> None:
        """Raise `OutOfOrderSequenceNumber` as the log would if it knew the batch's producer."""
        batch = RecordBatch(records)
        if (expected := self._expected.get((led.key, batch.producer_id))) is None:
            return
        is_unknown = led.log.producers.find(batch.producer_id) is None
        if is_unknown and now_ms < expected.expires_ms and batch.base_sequence > expected.sequence:
            raise OutOfOrderSequenceNumber(
                f"producer {batch.producer_id} sent sequence {batch.base_sequence} (expected {expected.sequence})"
            )
        del self._expected[led.key, batch.producer_id]

    def awaits(self, led: LedPartition, producer_id: int) -> bool:
        return (led.key, producer_id) in self._expected
