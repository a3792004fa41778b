"""Decides what becomes of a batch that has failed, from facts alone. `idempotence.py` gathers the facts.

A broker accepts a partition's batches only in the order of their sequence numbers. A batch that is given up therefore
leaves a gap, and the producer continues at sequence 0 in a new epoch (KIP-360). That renumbers the other batches, after
which the broker no longer recognizes their duplicates. So the epoch is renewed only if the broker demands it, or if no
other batch has a number yet.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from ottla.client.network.retry import Reaction, reaction_to
from ottla.errors import InvalidProducerEpoch, KafkaError, OutOfOrderSequenceNumber, UnknownProducerId

MAX_FENCED_ATTEMPTS: Final = 3
"""How often a batch is retried with a new epoch after INVALID_PRODUCER_EPOCH."""


class Cause(Enum):
    """Why a batch has failed."""

    TRANSIENT = auto()
    """The same batch may succeed later, for example after a leader change."""
    PERMANENT = auto()
    """No retry can help: the broker will never accept the batch, or its delivery timeout has passed."""
    OUT_OF_ORDER = auto()
    UNKNOWN_PRODUCER = auto()
    FENCED = auto()


def cause_of(error: KafkaError) -> Cause:
    """Classify the error of a Produce request."""
    match error:
        case OutOfOrderSequenceNumber():
            return Cause.OUT_OF_ORDER
        case UnknownProducerId():
            return Cause.UNKNOWN_PRODUCER
        case InvalidProducerEpoch():
            return Cause.FENCED
        case _:
            return Cause.PERMANENT if reaction_to(error) is Reaction.GIVE_UP else Cause.TRANSIENT


class FailureFacts(NamedTuple):
    """The facts about a failed batch and the other batches of its partition."""

    cause: Cause
    is_transactional: bool
    attempts: int
    is_numbered: bool
    """The batch has a sequence number."""
    is_in_doubt: bool
    """An attempt may have written the batch under that number."""
    follows_incomplete: bool
    """An earlier batch is in flight or awaits a retry."""
    has_last_number: bool
    """No later batch has been given a sequence number."""
    are_others_numbered: bool
    """Another batch that is in flight or awaits a retry has a sequence number."""


class FailureVerdict(Enum):
    RETRY = auto()
    """Send the batch again with the same sequence number."""
    RETRY_IN_NEW_EPOCH = auto()
    """Renumber the partition's batches, and send them again."""
    AWAIT_LATER_BATCH = auto()
    """The batch may be in the log. The broker's response to a later batch will show whether it is."""
    FAIL = auto()
    """If this leaves a gap, the broker rejects the next batch as out of order, which renews the epoch."""
    FAIL_AND_RENEW_EPOCH = auto()


def judge_failure(facts: FailureFacts) -> FailureVerdict:
    """Decide what becomes of a failed batch. The first matching case applies."""
    match facts:
        case FailureFacts(cause=Cause.TRANSIENT):
            return FailureVerdict.RETRY
        case FailureFacts(cause=Cause.OUT_OF_ORDER, is_numbered=False):
            return FailureVerdict.FAIL
        case FailureFacts(cause=Cause.OUT_OF_ORDER, follows_incomplete=True):  # the earlier batch explains the gap
            return FailureVerdict.RETRY
        case FailureFacts(is_transactional=True):  # its coordinator assigns the next epoch, when it aborts
            return FailureVerdict.FAIL
        case FailureFacts(cause=Cause.OUT_OF_ORDER, is_in_doubt=True, has_last_number=False):
            # A broker that has restarted from a snapshot recognizes only a producer's last batch as a duplicate.
            return (
                FailureVerdict.AWAIT_LATER_BATCH if facts.are_others_numbered else FailureVerdict.FAIL_AND_RENEW_EPOCH
            )
        case FailureFacts(cause=Cause.FENCED) if facts.attempts > MAX_FENCED_ATTEMPTS:
            return FailureVerdict.FAIL_AND_RENEW_EPOCH
        case FailureFacts(cause=Cause.OUT_OF_ORDER | Cause.UNKNOWN_PRODUCER | Cause.FENCED):
            return FailureVerdict.RETRY_IN_NEW_EPOCH
        case FailureFacts(is_numbered=True, are_others_numbered=False):
            return FailureVerdict.FAIL_AND_RENEW_EPOCH
        case _:
            return FailureVerdict.FAIL
