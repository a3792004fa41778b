"""Errors raised by the client itself. Errors returned by brokers are in `ottla.errors`.

Most subclass the closest Kafka error, so `except KafkaError` catches both kinds. All can be pickled.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from ottla.errors import (
    BrokerNotAvailable,
    InvalidRecord,
    InvalidRecordState,
    KafkaError,
    NetworkException,
    OffsetOutOfRange,
    OperationNotAttempted,
    RequestTimedOut,
    error_for_code,
)
from ottla.model import TopicPartition


class ConnectionLost(NetworkException):
    """A connection failed to open, closed with a request in flight, or timed out.

    Attributes:
        address: The broker's HOST:PORT.
        reason: A short description.
        silent_seconds: After a timeout, how long the client had waited; otherwise 0.
    """

    def __init__(self, address: str, reason: str, silent_seconds: float = 0.0) -> None:
        super().__init__(f"{address}: {reason}")
        self.address = address
        self.reason = reason
        self.silent_seconds = silent_seconds

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.address, self.reason), self.__dict__


class ClusterUnreachable(NetworkException):
    """No broker or bootstrap address is reachable.

    Attributes:
        failures: The reason for each address.
    """

    def __init__(self, failures: Mapping[str, str]) -> None:
        super().__init__("; ".join(f"{address}: {reason}" for address, reason in failures.items()))
        self.failures = dict(failures)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.failures,), self.__dict__


class ClientClosed(BrokerNotAvailable):
    """The client was closed before or during the call."""

    sentence = "The client is closed."


class CommitOutcomeUnknown(RequestTimedOut):
    """The coordinator did not confirm a commit in time. The transaction may or may not be committed."""


class TransactionAborted(OperationNotAttempted):
    """The record's transaction was aborted before the record was acknowledged."""

    sentence = "The transaction was aborted."


class DeliveryExpired(RequestTimedOut):
    """Records waited longer than delivery.timeout.ms; they may or may not have been written."""


class RefusedWithBatch(InvalidRecord):
    """A valid record was not written because another record in its batch was rejected. Send it again."""


class BufferFull(RequestTimedOut):
    """The producer's buffer stayed full for max.block.ms."""


class BlockedByTransaction(RequestTimedOut):
    """A read to the end has waited `api_timeout_ms` for an open transaction, which hides the records after it."""


class LogTruncated(OffsetOutOfRange):
    """A new leader lacks records that were already consumed, and `auto_offset_reset` is "none".

    Attributes:
        divergent_offset: The first offset that differs, or -1 if unknown.
    """

    def __init__(self, message: str, divergent_offset: int = -1) -> None:
        super().__init__(message)
        self.divergent_offset = divergent_offset


class LockLost(InvalidRecordState):
    """A share consumer's acknowledgement was not confirmed, so records may be delivered again.

    Attributes:
        records: The affected `ShareRecord`s.
    """

    def __init__(self, message: str, records: Sequence[Any] = ()) -> None:
        super().__init__(message)
        self.records = records


class JobNotSaved(InvalidRecordState):
    """A queue's worker has stopped during a job's last delivery, and the dead-letter topic has not taken the job.

    The broker probably gives the job up. Its record stays in the queue's topic until retention deletes it.
    """


class NotAssigned(LookupError):
    """The operation needs a partition that is not assigned to this consumer."""


class UnreadableRecord(ValueError):
    """A `TableView`'s deserializer has refused a value or a key, or has returned a key that is not hashable."""


def about_partition(partition: TopicPartition, error: KafkaError) -> KafkaError:
    """Return an error of the same kind whose message names the partition."""
    if error.message is not None and str(partition) in error.message:
        return error
    return reworded(error, f"{partition}: {error}")


def reworded(error: KafkaError, message: str) -> KafkaError:
    """Return an error of the same kind with another message. The client's own errors have other constructors."""
    copy = KafkaError.__new__(type(error))
    copy.__dict__.update(error.__dict__)
    KafkaError.__init__(copy, message)
    return copy


def silent_seconds_before(error: KafkaError) -> float:
    """Return how long an outage had lasted when it caused this error. That time counts towards `api_timeout_ms`."""
    return error.silent_seconds if isinstance(error, ConnectionLost) else 0.0


def raise_error(code: int, message: str | None = None) -> None:
    """Raise the `KafkaError` for a response's error code, unless the code is 0."""
    error = error_for_code(code, message)
    if error is not None:
        raise error
