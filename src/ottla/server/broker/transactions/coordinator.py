"""`TransactionCoordinator`: validates transactional requests and runs them on the shard that owns their id.

Every operation waits for its shard to load, and returns only durable results. Each can fail with `NotCoordinator` or
`CoordinatorLoadInProgress`, and with `InvalidRequest` for an empty transactional id.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from ottla.errors import (
    ConcurrentTransactions,
    CoordinatorLoadInProgress,
    InvalidRequest,
    InvalidTransactionTimeout,
    KafkaError,
    ProducerFenced,
    TransactionAbortable,
    TransactionalIdNotFound,
)
from ottla.model import TRANSACTION_TOPIC, ProducerIdentity
from ottla.server.broker.read_only import refuse_change
from ottla.server.broker.runtime.peers import AddPartitions, PartitionErrors
from ottla.server.broker.runtime.shards import RECORDS_PER_STEP, ShardServices, ShardSet
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.transactions import transitions
from ottla.server.broker.transactions.shard import TransactionServices, TransactionShard
from ottla.server.broker.transactions.state import PREPARED, Transaction

MAX_ID_BYTES: Final = 2**15 - 1
"""The record key stores the id with a 16-bit length."""


class TransactionCoordinator:
    """Coordinates the transactional ids of the `__transaction_state` partitions that this broker leads."""

    def __init__(self, runtime: ShardServices, services: TransactionServices) -> None:
        self.shards = ShardSet(TRANSACTION_TOPIC, runtime, lambda log: TransactionShard(log, services))
        self._services = services

    def init_producer(
        self, transactional_id: str, timeout_ms: int, expected: ProducerIdentity | None
    ) -> Steps[ProducerIdentity]:
        """Fence the earlier producers of an id and return the identity of the new one.

        Raises:
            InvalidTransactionTimeout: The timeout is not positive or exceeds `transaction.max.timeout.ms`.
            ProducerFenced: `expected` has been replaced by another producer.
            ConcurrentTransactions: A transaction had to end first; the client retries.
        """
        _check_id(transactional_id)
        if not 0 < timeout_ms <= self._services.integer("transaction.max.timeout.ms"):
            raise InvalidTransactionTimeout
        transition = partial(transitions.init_producer, timeout_ms=timeout_ms, expected=expected)
        shard = yield from self._writable_shard(transactional_id, expected)
        transaction = yield from shard.apply(transactional_id, transition)
        if transaction.status in PREPARED:
            raise ConcurrentTransactions
        return transaction.producer

    def add_partitions(
        self, request: AddPartitions, version: int, *, waits_for_load: bool = True
    ) -> Steps[PartitionErrors]:
        """Add or verify partitions for a client of this transaction version. Errors are returned, never raised."""
        transactional_id, producer, partitions, verify_only = request

        def transition(current: Transaction | None, context: transitions.Context) -> Transaction:
            if verify_only:
                return transitions.check_producer(current, producer)
            return transitions.add_partitions(
                current, context, producer=producer, partitions=partitions, version=version
            )

        try:
            shard = yield from self._writable_shard(transactional_id, producer, waits_for_load=waits_for_load)
            transaction = yield from shard.apply(transactional_id, transition)
        except KafkaError as error:
            return dict.fromkeys(partitions, error)
        return {one: TransactionAbortable() for one in partitions if one not in transaction.partitions}

    def end(
        self, transactional_id: str, producer: ProducerIdentity, *, is_commit: bool, version: int
    ) -> Steps[ProducerIdentity]:
        """Commit or abort, and return the identity for the producer's next transaction.

        Unless a partition is slow or unavailable, consumers can see the outcome when this returns.

        Raises:
            InvalidProducerIdMapping: The producer id does not belong to the transactional id.
            ProducerFenced: The epoch is not the current one.
            InvalidTxnState: No transaction is ongoing, or it ended the other way.
            ConcurrentTransactions: The previous transaction is still being completed.
        """
        shard = yield from self._writable_shard(transactional_id, producer)
        transition = partial(transitions.end, producer=producer, is_commit=is_commit, version=version)
        transaction = yield from shard.apply(transactional_id, transition)
        yield from shard.wait_for_completion(transactional_id)
        return transaction.next_producer

    def describe(self, transactional_id: str) -> Steps[Transaction]:
        """Return the state of an id. Raises `TransactionalIdNotFound`."""
        _check_id(transactional_id)
        yield from self.shards.wait_for_key(transactional_id)
        shard = self.shards.for_key(transactional_id)
        transaction = shard.transactions.get(transactional_id)
        yield from shard.log.wait_durable()
        if transaction is None:
            raise TransactionalIdNotFound
        return transaction

    def select(self, matches: Callable[[str, Transaction], bool]) -> Steps[dict[str, Transaction]]:
        """Return the matching ids of all shards on this broker, with their states."""
        yield from self.shards.wait_for_all()
        if self.shards.is_loading:
            raise CoordinatorLoadInProgress
        selected = {}
        for shard in self.shards.loaded():
            for count, (transactional_id, transaction) in enumerate(shard.transactions.copy().items()):
                if matches(transactional_id, transaction):
                    selected[transactional_id] = transaction
                if count % RECORDS_PER_STEP == 0:
                    yield
            yield from shard.log.wait_durable()
        return selected

    def _writable_shard(
        self, transactional_id: str, producer: ProducerIdentity | None, *, waits_for_load: bool = True
    ) -> Steps[TransactionShard]:
        _check_id(transactional_id)
        if self._services.is_read_only:
            raise refuse_change()
        if waits_for_load:
            yield from self.shards.wait_for_key(transactional_id)
        shard = self.shards.for_key(transactional_id)
        # Whatever its epoch: the producer may be in a transaction that began after the backup, and has lost records.
        if producer is not None and self._services.restore.fences(producer.producer_id):
            raise ProducerFenced
        return shard


def _check_id(transactional_id: str) -> None:
    size = len(transactional_id.encode())
    if not 0 < size <= MAX_ID_BYTES:
        raise InvalidRequest(f"the transactional id has {size} bytes (expected 1 to {MAX_ID_BYTES})")
