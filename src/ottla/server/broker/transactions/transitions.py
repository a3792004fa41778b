"""The transaction state machine, as pure functions.

    Empty -> Ongoing -> PrepareCommit -> CompleteCommit -> Ongoing or Empty
                     -> PrepareAbort  -> CompleteAbort  -> Ongoing or Empty

Each function returns the next state, returns its argument if there is nothing to write, or raises the error for the
client. Under KIP-98 a producer keeps its epoch between transactions. Under KIP-890 (transaction version 2) every
commit and abort bumps it, so a late request can never join the next transaction.
"""

from collections.abc import Collection
from typing import NamedTuple

from ottla.errors import ConcurrentTransactions, InvalidProducerIdMapping, InvalidTxnState, ProducerFenced
from ottla.model import EPOCH_BUMP_VERSION, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerIdentity, TopicPartition
from ottla.server.broker.metadata.restore_mark import RestoreMark
from ottla.server.broker.transactions.state import (
    COMMITTED,
    ENDED,
    LAST_EPOCH,
    NO_PARTITIONS,
    PREPARED,
    Status,
    Transaction,
)


class ProducerIdNeeded(Exception):
    """The transition must be repeated with a new producer id, whose allocation may wait."""


class Context(NamedTuple):
    """The inputs of a transition besides the state and the request."""

    now_ms: int
    feature_level: int
    """The cluster's `transaction.version`."""
    allocated_id: int | None = None
    restore: RestoreMark = RestoreMark()

    def new_producer_id(self) -> int:
        """Return an unused producer id. Raises `ProducerIdNeeded`."""
        if self.allocated_id is None:
            raise ProducerIdNeeded
        return self.allocated_id


def init_producer(
    current: Transaction | None, context: Context, *, timeout_ms: int, expected: ProducerIdentity | None
) -> Transaction:
    """Start a new epoch, or abort the ongoing transaction first if there is one.

    `expected` is set by a producer that recovers from an error (KIP-360), and None for a new instance.
    """
    if current is None:
        return Transaction(context.new_producer_id(), 0, timeout_ms, context.now_ms)
    is_retry = expected is not None and expected != current.producer
    if expected is not None and is_retry and not _may_resume(current, expected):
        raise ProducerFenced
    if current.status in PREPARED:
        raise ConcurrentTransactions
    retry_epoch = NO_PRODUCER_EPOCH if expected is None else expected.epoch
    if current.status is Status.ONGOING:
        return fence(current, context)._replace(retry_epoch=retry_epoch)
    producer_id, previous_id = current.producer_id, current.previous_producer_id
    epoch = current.producer_epoch if is_retry else current.producer_epoch + 1
    if epoch > LAST_EPOCH or context.restore.fences(producer_id):
        producer_id, previous_id, epoch = context.new_producer_id(), producer_id, 0
    return Transaction(
        producer_id, epoch, timeout_ms, context.now_ms, previous_producer_id=previous_id, retry_epoch=retry_epoch
    )


def _may_resume(current: Transaction, producer: ProducerIdentity) -> bool:
    """Return whether `producer` merely missed the last epoch bump, as opposed to having been replaced."""
    return current.has_ended_for(producer) or (current.follows(producer) and producer.epoch == current.retry_epoch)


def check_producer(current: Transaction | None, producer: ProducerIdentity) -> Transaction:
    """Return the state if `producer` owns it and no transaction is being completed."""
    if current is None or current.producer_id != producer.producer_id:
        if current is not None and current.next_producer == producer:
            raise ConcurrentTransactions
        raise InvalidProducerIdMapping
    if current.producer_epoch != producer.epoch or producer.epoch > LAST_EPOCH:
        raise ProducerFenced
    if current.status in PREPARED:
        raise ConcurrentTransactions
    return current


def add_partitions(
    current: Transaction | None,
    context: Context,
    *,
    producer: ProducerIdentity,
    partitions: Collection[TopicPartition],
    version: int,
) -> Transaction:
    """Add partitions, starting a transaction if none is ongoing."""
    current = check_producer(current, producer)
    is_ongoing = current.status is Status.ONGOING
    if is_ongoing and current.partitions.issuperset(partitions):
        return current
    return current._replace(
        status=Status.ONGOING,
        partitions=current.partitions.union(partitions),
        started_ms=current.started_ms if is_ongoing else context.now_ms,
        updated_ms=context.now_ms,
        version=version,
        retry_epoch=NO_PRODUCER_EPOCH,
    )


def end(
    current: Transaction | None, context: Context, *, producer: ProducerIdentity, is_commit: bool, version: int
) -> Transaction:
    """Prepare a commit or an abort, or recognize the retry of one."""
    bumps_epoch = version >= EPOCH_BUMP_VERSION
    if current is not None and _is_end_retry(current, producer, bumps_epoch=bumps_epoch):
        if is_commit != (current.status in COMMITTED):
            raise InvalidTxnState
        if current.status in PREPARED:
            raise ConcurrentTransactions
        return current
    current = check_producer(current, producer)
    if current.status is not Status.ONGOING:
        # A KIP-890 producer cannot know whether its failed Produce started a transaction, so it may always abort.
        if is_commit or not bumps_epoch:
            raise InvalidTxnState
        current = current._replace(started_ms=context.now_ms)
    status = Status.PREPARE_COMMIT if is_commit else Status.PREPARE_ABORT
    prepared = current._replace(status=status, updated_ms=context.now_ms, version=version)
    return _bump_epoch(prepared, context) if bumps_epoch else prepared


def _is_end_retry(current: Transaction, producer: ProducerIdentity, *, bumps_epoch: bool) -> bool:
    if bumps_epoch:
        return current.has_ended_for(producer)
    return current.status in ENDED and current.producer == producer


def fence(current: Transaction, context: Context) -> Transaction:
    """Prepare the abort of an ongoing transaction with a higher epoch, which locks its producer out."""
    prepared = current._replace(status=Status.PREPARE_ABORT, updated_ms=context.now_ms, version=context.feature_level)
    return _bump_epoch(prepared, context)


def _bump_epoch(prepared: Transaction, context: Context) -> Transaction:
    if prepared.producer_epoch < LAST_EPOCH:
        return prepared._replace(producer_epoch=prepared.producer_epoch + 1)
    return prepared._replace(producer_epoch=LAST_EPOCH + 1, next_producer_id=context.new_producer_id())


def is_timed_out(current: Transaction, now_ms: int) -> bool:
    """Return whether an ongoing transaction has exceeded its timeout."""
    return current.status is Status.ONGOING and current.started_ms + current.timeout_ms < now_ms


def complete(prepared: Transaction, now_ms: int) -> Transaction:
    """Complete a prepared transaction whose markers are all durable."""
    status = Status.COMPLETE_COMMIT if prepared.status is Status.PREPARE_COMMIT else Status.COMPLETE_ABORT
    completed = prepared._replace(status=status, partitions=NO_PARTITIONS, updated_ms=now_ms)
    if prepared.next_producer_id == NO_PRODUCER_ID:
        return completed
    return completed._replace(
        producer_id=prepared.next_producer_id,
        producer_epoch=0,
        previous_producer_id=prepared.producer_id,
        next_producer_id=NO_PRODUCER_ID,
    )
