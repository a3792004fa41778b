"""`ExpectedRetries`: keeps a producer's later batches from overtaking one that failed and will be retried.

A log checks the sequences of the producers that it knows, but accepts any from a new or expired one. In Kafka a disk
error takes the log offline; here the next append may succeed. A cluster likewise goes on after it has discarded
batches that it could not upload. If the log then accepted the second batch, it would reject every retry of the first.
"""

import struct
from typing import Final, NamedTuple

from ottla.common.records.batch import HEADER_BYTES, PRODUCER_ID_AT
from ottla.errors import OutOfOrderSequenceNumber
from ottla.model import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, ProducerIdentity, TopicPartition
from ottla.server.broker.partition import Partition

MAX_ENTRIES: Final = 100_000
"""Bounds the memory used for producers that never retry."""

_PRODUCER_FIELDS: Final = struct.Struct(">qhi")
_NEVER_MS: Final = (1 << 62) - 1


class _Retry(NamedTuple):
    sequence: int
    expires_ms: int


class ExpectedRetries:
    """The base sequence of each producer's first failed batch, until one of its batches is appended."""

    def __init__(self) -> None:
        self._retries: dict[tuple[TopicPartition, ProducerIdentity], _Retry] = {}

    def expect(
        self, partition: TopicPartition, producer: ProducerIdentity, sequence: int, expires_ms: int = _NEVER_MS
    ) -> None:
        """Note a retriable failure. Writes without a sequence are ignored.

        Pass `expires_ms` if the retry may go to another broker, because this one would then wait for ever.
        """
        if producer.producer_id < 0 or sequence < 0:
            return
        earlier = self._retries.get((partition, producer))
        if earlier is None or sequence < earlier.sequence:
            self._retries[partition, producer] = _Retry(sequence, expires_ms)
        if len(self._retries) > MAX_ENTRIES:
            del self._retries[next(iter(self._retries))]

    def expect_batch(self, partition: Partition, records: memoryview, expires_ms: int = _NEVER_MS) -> None:
        producer, sequence = _read_producer(records)
        self.expect(partition.topic_partition, producer, sequence, expires_ms)

    def includes(self, partition: Partition, records: memoryview) -> bool:
        """Return whether this batch's producer owes a retry, so that its append needs `check` and `resolve`."""
        return len(self._retries) > 0 and (partition.topic_partition, _read_producer(records)[0]) in self._retries

    def check(self, partition: Partition, records: memoryview, now_ms: int) -> None:
        """Raise `OutOfOrderSequenceNumber` if the log would accept this batch ahead of the failed one."""
        producer, sequence = _read_producer(records)
        retry = self._retries.get((partition.topic_partition, producer))
        if retry is None or now_ms >= retry.expires_ms:
            return
        if sequence > retry.sequence and partition.find_producer(producer.producer_id) is None:
            raise OutOfOrderSequenceNumber(f"the first batch has sequence {sequence} (expected {retry.sequence})")

    def resolve(self, partition: Partition, records: memoryview) -> None:
        """Note an append, after which the log knows the producer."""
        self._retries.pop((partition.topic_partition, _read_producer(records)[0]), None)

    def forget_topic(self, topic: str) -> None:
        """Note a deletion, so that a new topic of the same name awaits no retries."""
        self._retries = {key: retry for key, retry in self._retries.items() if key[0].topic != topic}


def _read_producer(records: memoryview) -> tuple[ProducerIdentity, int]:
    """Return the producer and base sequence of a batch that may not be valid."""
    if len(records) < HEADER_BYTES:
        return ProducerIdentity(NO_PRODUCER_ID, NO_PRODUCER_EPOCH), NO_SEQUENCE
    producer_id, epoch, sequence = _PRODUCER_FIELDS.unpack_from(records, PRODUCER_ID_AT)
    return ProducerIdentity(producer_id, epoch), sequence
