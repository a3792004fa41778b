"""The state of a transactional id, and its record in `__transaction_state`."""

from enum import IntEnum
from typing import Final, NamedTuple

from ottla.common.protocol.internal.framing import (
    RawCoordinatorRecord,
    decode_transaction_record,
    encode_coordinator_key,
    encode_versioned,
)
from ottla.common.protocol.internal.transaction_records import PartitionsSchema, TransactionLogKey, TransactionLogValue
from ottla.common.protocol.primitives import DecodeError
from ottla.model import (
    EPOCH_BUMP_VERSION,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_TIMESTAMP_MS,
    ProducerIdentity,
    TopicPartition,
)
from ottla.server.storage_interface import StateRecord

LAST_EPOCH: Final = 2**15 - 2
"""The highest epoch given to a producer. The one above it is reserved for the marker that fences it."""
NO_PARTITIONS: Final[frozenset[TopicPartition]] = frozenset()


class Status(IntEnum):
    """Transaction states with their stored ids. The last two exist only in Kafka's memory and in request filters."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5
    DEAD = 6
    PREPARE_EPOCH_FENCE = 7

    @property
    def label(self) -> str:
        """The name in DescribeTransactions and ListTransactions, such as `PrepareCommit`."""
        return self.name.title().replace("_", "")


PREPARED: Final = frozenset({Status.PREPARE_COMMIT, Status.PREPARE_ABORT})
COMMITTED: Final = frozenset({Status.PREPARE_COMMIT, Status.COMPLETE_COMMIT})
ENDED: Final = PREPARED | {Status.COMPLETE_COMMIT, Status.COMPLETE_ABORT}
ACTIVE: Final = PREPARED | {Status.ONGOING}
_STORED: Final = {int(status): status for status in {Status.EMPTY, Status.ONGOING, *ENDED}}


class Transaction(NamedTuple):
    """The current producer of a transactional id and its latest transaction."""

    producer_id: int
    producer_epoch: int
    timeout_ms: int
    updated_ms: int
    status: Status = Status.EMPTY
    partitions: frozenset[TopicPartition] = NO_PARTITIONS
    started_ms: int = NO_TIMESTAMP_MS
    version: int = 0
    """The transaction version of the request that made the last change."""
    previous_producer_id: int = NO_PRODUCER_ID
    """The id that this one replaced when its epochs ran out, or after a restore."""
    next_producer_id: int = NO_PRODUCER_ID
    """The id that replaces this one when the prepared transaction completes."""
    retry_epoch: int = NO_PRODUCER_EPOCH
    """The epoch of the last InitProducerId, by which its retry is recognized. Kafka's record cannot store it."""

    @property
    def producer(self) -> ProducerIdentity:
        return ProducerIdentity(self.producer_id, self.producer_epoch)

    @property
    def next_producer(self) -> ProducerIdentity:
        """The id and epoch for the next transaction."""
        return self.producer if self.next_producer_id == NO_PRODUCER_ID else ProducerIdentity(self.next_producer_id, 0)

    def follows(self, producer: ProducerIdentity) -> bool:
        """Return whether the current id and epoch are one bump after `producer`'s."""
        if self.producer_epoch == 0:
            return producer.producer_id >= 0 and producer == (self.previous_producer_id, LAST_EPOCH)
        return producer == (self.producer_id, self.producer_epoch - 1)

    def has_ended_for(self, producer: ProducerIdentity) -> bool:
        """Return whether this is `producer`'s transaction, and ending it bumped the epoch."""
        return self.status in ENDED and self.version >= EPOCH_BUMP_VERSION and self.follows(producer)

    def partitions_by_topic(self) -> dict[str, list[int]]:
        """Return the partition numbers by topic, sorted."""
        topics: dict[str, list[int]] = {}
        for topic, number in sorted(self.partitions):
            topics.setdefault(topic, []).append(number)
        return topics


def encode_transaction(transactional_id: str, transaction: Transaction, feature_level: int) -> StateRecord:
    """Return the record of a state. `feature_level` is the cluster's `transaction.version`."""
    topics = transaction.partitions_by_topic()
    partitions = [PartitionsSchema(topic=topic, partition_ids=numbers) for topic, numbers in topics.items()]
    value = TransactionLogValue(
        producer_id=transaction.producer_id,
        producer_epoch=transaction.producer_epoch,
        transaction_timeout_ms=transaction.timeout_ms,
        transaction_status=int(transaction.status),
        transaction_partitions=None if transaction.status is Status.EMPTY else partitions,
        transaction_last_update_timestamp_ms=transaction.updated_ms,
        transaction_start_timestamp_ms=transaction.started_ms,
    )
    if feature_level:  # level 0 has no tagged fields
        value.previous_producer_id = transaction.previous_producer_id
        value.next_producer_id = transaction.next_producer_id
        value.client_transaction_version = transaction.version
    return StateRecord(_key(transactional_id), encode_versioned(value, min(feature_level, 1)))


def tombstone(transactional_id: str) -> StateRecord:
    """Return the record that deletes a transactional id."""
    return StateRecord(_key(transactional_id), None)


def _key(transactional_id: str) -> bytes:
    return encode_coordinator_key(TransactionLogKey(transactional_id=transactional_id))


def decode_transaction(key: bytes, stored: bytes) -> tuple[str, Transaction] | None:
    """Return a record's transactional id and state, or None for an unknown record type. Raises `DecodeError`."""
    record = decode_transaction_record(key, stored)
    if isinstance(record, RawCoordinatorRecord):
        if record.record_type == TransactionLogKey.SCHEMA.key:
            raise DecodeError(f"unsupported transaction record version {int.from_bytes(stored[:2])} (expected 0 or 1)")
        return None
    value = record.value
    assert isinstance(record.key, TransactionLogKey)
    assert isinstance(value, TransactionLogValue)
    status = _STORED.get(value.transaction_status)
    if status is None:
        raise DecodeError(f"invalid transaction status {value.transaction_status} (expected 0 to 5)")
    partitions = NO_PARTITIONS
    if value.transaction_partitions and status in ACTIVE:
        partitions = frozenset(
            TopicPartition(one.topic, number) for one in value.transaction_partitions for number in one.partition_ids
        )
    return record.key.transactional_id, Transaction(
        value.producer_id,
        value.producer_epoch,
        value.transaction_timeout_ms,
        value.transaction_last_update_timestamp_ms,
        status,
        partitions,
        value.transaction_start_timestamp_ms,
        value.client_transaction_version,
        value.previous_producer_id,
        value.next_producer_id,
    )
