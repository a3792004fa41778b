"""`ExpectedRetries`: keeps a producer's later batches from overtaking one that failed and will be retried.

A log checks the sequences of the producers that it knows, but accepts any from a new or expired one. In Kafka a disk
error takes the log offline; here the next append may succeed.
"""

from __future__ import annotations

import struct
from typing import Final

from ottla.broker.partition import Partition
from ottla.errors import OutOfOrderSequenceNumber
from ottla.model import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, ProducerIdentity, TopicPartition
from ottla.records.batch import HEADER_BYTES, PRODUCER_ID_AT

MAX_ENTRIES: Final = 100_000
"""Bounds the memory used for producers that never retry."""

_PRODUCER_FIELDS: Final = struct.Struct(">qhi")


class ExpectedRetries:
    """The base sequence of each producer's first failed batch, until one of its batches is appended."""

    def __init__(self) -> None:
        self._sequences: dict[tuple[TopicPartition, ProducerIdentity], int] = {}

    def expect(self, partition: TopicPartition, producer: ProducerIdentity, sequence: int) -> None:
        """Note a retriable failure. Writes without a sequence are ignored."""
        if producer.producer_id >= 0 and sequence >= 0:
            self._sequences[partition, producer] = min(self._sequences.get((partition, producer), sequence), sequence)
            if len(self._sequences) > MAX_ENTRIES:
                del self._sequences[next(iter(self._sequences))]

    def expect_batch(self, partition: Partition, records: memoryview) -> None:
        producer, sequence = _read_producer(records)
        self.expect(partition.topic_partition, producer, sequence)

    def includes(self, partition: Partition, records: memoryview) -> bool:
        """Return whether this batch's producer owes a retry, so that its append needs `check` and `resolve`."""
        return len(self._sequences) > 0 and (partition.topic_partition, _read_producer(records)[0]) in self._sequences

    def check(self, partition: Partition, records: memoryview) -> None:
        """Raise `OutOfOrderSequenceNumber` if the log would accept this batch ahead of the failed one."""
        producer, sequence = _read_producer(records)
        expected = self._sequences.get((partition.topic_partition, producer), sequence)
        if sequence > expected and partition.find_producer(producer.producer_id) is None:
            raise OutOfOrderSequenceNumber(f"the first batch has sequence {sequence} (expected {expected})")

    def resolve(self, partition: Partition, records: memoryview) -> None:
        """Note an append, after which the log knows the producer."""
        self._sequences.pop((partition.topic_partition, _read_producer(records)[0]), None)


def _read_producer(records: memoryview) -> tuple[ProducerIdentity, int]:
    """Return the producer and base sequence of a batch that may not be valid."""
    if len(records) < HEADER_BYTES:
        return ProducerIdentity(NO_PRODUCER_ID, NO_PRODUCER_EPOCH), NO_SEQUENCE
    producer_id, epoch, sequence = _PRODUCER_FIELDS.unpack_from(records, PRODUCER_ID_AT)
    return ProducerIdentity(producer_id, epoch), sequence
