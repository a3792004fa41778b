"""Decides what `Consumer.transform` does about an error of a transaction. No I/O.

A transaction that has timed out is repeated. But Apache Kafka with a `transaction.version` below 2 may report the
timeout as `ProducerFenced` or `InvalidProducerEpoch`, which stops the worker. A restart then loses and repeats nothing.
"""

from enum import Enum, auto
from typing import Final

from ottla import errors
from ottla.client.errors import ClientClosed

REFUSALS: Final = (
    errors.CorruptMessage,
    errors.InvalidRecord,
    errors.InvalidTimestamp,
    errors.InvalidTopicException,
    errors.MessageTooLarge,
    errors.PolicyViolation,
    errors.RecordListTooLarge,
    errors.TopicAuthorizationFailed,
    errors.UnknownTopicOrPartition,
    errors.UnsupportedCompressionType,
    errors.UnsupportedForMessageFormat,
)
"""The errors by which a record is refused for its content or its destination."""
_FENCINGS: Final = (
    errors.InvalidProducerEpoch,
    errors.InvalidProducerIdMapping,
    errors.InvalidTxnState,
    errors.ProducerFenced,
    errors.TransactionAbortable,
)
_PASSING: Final = (
    errors.FencedInstanceId,  # the next poll raises it
    errors.FencedMemberEpoch,
    errors.GroupIdNotFound,
    errors.IllegalGeneration,
    errors.OutOfOrderSequenceNumber,
    errors.RebalanceInProgress,
    errors.StaleMemberEpoch,
    errors.UnknownMemberId,
    errors.UnknownProducerId,
    errors.UnknownServerError,
)


class Remedy(Enum):
    RETRY = auto()
    """Send the outputs again after a pause."""
    GIVE_WAY = auto()
    """The same, but a newer producer may have caused the abort, and needs time to start."""
    FIND_RECORD = auto()
    """One of the outputs is at fault."""
    STOP = auto()


def remedy_for(error: Exception, *, is_from_outputs: bool) -> Remedy:
    """Return what to do about an error. `is_from_outputs` is False for one of the offsets or of a recovery."""
    if isinstance(error, ClientClosed):
        return Remedy.STOP
    if not isinstance(error, errors.KafkaError):  # a serializer's or partitioner's, or an invalid topic name
        return Remedy.FIND_RECORD if is_from_outputs else Remedy.STOP
    if is_from_outputs and isinstance(error, REFUSALS):
        return Remedy.FIND_RECORD
    if isinstance(error, _FENCINGS):
        return Remedy.GIVE_WAY
    return Remedy.RETRY if error.retriable or isinstance(error, _PASSING) else Remedy.STOP


def shows_abort(error: Exception) -> bool:
    """Return whether the coordinator seems to have aborted the transaction. An idle producer's id merely expires."""
    return isinstance(error, _FENCINGS) and not isinstance(error, errors.InvalidProducerIdMapping)
