"""`TransactionShard`: the transactional ids of one `__transaction_state` partition.

A transaction ends in three stages, each durable before the next starts: the prepare record, the markers, and the
completion record. The prepare record decides the outcome, so loading resumes every prepared transaction.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from ottla.common.clock import Clock
from ottla.common.config.current_config import CurrentConfig
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import (
    CoordinatorNotAvailable,
    InvalidProducerIdMapping,
    KafkaError,
    KafkaStorageError,
)
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.restore_mark import RestoreMark, read_restore_mark
from ottla.server.broker.runtime.peers import Peers
from ottla.server.broker.runtime.shards import RECORDS_PER_STEP, ShardLog
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.broker.transactions import transitions
from ottla.server.broker.transactions.markers import send_markers
from ottla.server.broker.transactions.state import (
    ACTIVE,
    PREPARED,
    Status,
    Transaction,
    decode_transaction,
    encode_transaction,
    tombstone,
)
from ottla.server.broker.transactions.transitions import Context, ProducerIdNeeded
from ottla.server.storage_interface import StateBatch

_log = logging.getLogger(__name__)

COMPLETION_WAIT_MS: Final = 1_000
"""How long a request waits for markers. Waiting is faster than CONCURRENT_TRANSACTIONS and the client's backoff."""

type Transition = Callable[[Transaction | None, Context], Transaction]


@dataclass(frozen=True, slots=True)
class TransactionServices:
    """The dependencies of the transaction coordinator."""

    clock: Clock
    settings: CurrentConfig
    metadata: MetadataView
    peers: Peers
    allocate_producer_id: Callable[[], Steps[int]]
    is_read_only: bool = False

    @property
    def feature_level(self) -> int:
        return self.metadata.features.get("transaction.version", 0)

    @property
    def restore(self) -> RestoreMark:
        return read_restore_mark(self.metadata)

    def integer(self, setting: str) -> int:
        """Return the current value of a broker setting."""
        return self.settings.values.integer(setting)


class TransactionShard:
    """Stores transitions, completes prepared transactions, and enforces timeouts."""

    def __init__(self, log: ShardLog, services: TransactionServices) -> None:
        self.log = log
        self.transactions: dict[str, Transaction] = {}
        self._services = services
        self._ongoing: dict[str, float] = {}  # with monotonic deadlines, in case the wall clock is set back
        self._completing: dict[str, list[Promise[None]]] = {}  # prepared ids, with the requests that wait for them
        self._timeout_check = log.deadline(
            partial(log.spawn_retrying, f"abort timed-out transactions in {log}", self._abort_timed_out)
        )
        self._expiry_check = log.deadline(self._begin_expiry)

    def load(self) -> Steps[None]:
        """Decode the newest record of each id, then resume its transaction."""
        newest: dict[bytes, bytes] = {}
        yield from self.log.read(partial(_keep_newest, newest))
        for count, (key, value) in enumerate(newest.items(), 1):
            if (decoded := decode_transaction(key, value)) is not None:
                transactional_id, transaction = decoded
                self.transactions[transactional_id] = transaction
            if count % RECORDS_PER_STEP == 0:
                yield
        if self._services.is_read_only:
            return
        self._schedule_expiry()
        for transactional_id in [key for key, one in self.transactions.items() if one.status in ACTIVE]:
            self._track(transactional_id)
            yield
        if any(map(self._predates_restore, self._ongoing)):
            self._timeout_check.set(0)

    def close(self) -> None:
        self.transactions.clear()

    def open_transactions(self) -> list[Transaction]:
        """Return the transactions that are ongoing or prepared."""
        return [self.transactions[name] for name in (*self._ongoing, *self._completing) if name in self.transactions]

    def apply(self, transactional_id: str, transition: Transition) -> Steps[Transaction]:
        """Run a transition and return the new state once it is durable. Raises its error, or `NotCoordinator`."""
        yield from self.wait_for_completion(transactional_id)
        try:
            transaction = yield from self._decide(transactional_id, transition)
        except KafkaError:
            yield from self.log.wait_durable()  # a rejection also reveals state that a crash could undo
            raise
        yield from self.log.wait_durable()
        return transaction

    def wait_for_completion(self, transactional_id: str) -> Steps[None]:
        """Wait a limited time for a prepared transaction to complete. Raises `NotCoordinator`."""
        waiters = self._completing.get(transactional_id)
        if waiters is not None:
            completed: Promise[None] = Promise()
            waiters.append(completed)
            yield from self.log.wait(completed, COMPLETION_WAIT_MS)
            waiters.remove(completed)

    def _decide(self, transactional_id: str, transition: Transition) -> Steps[Transaction]:
        services = self._services
        allocated_id = None
        while True:
            current = self.transactions.get(transactional_id)
            context = Context(services.clock.wall_ms(), services.feature_level, allocated_id, services.restore)
            try:
                result = transition(current, context)
            except ProducerIdNeeded:
                allocated_id = yield from self._allocate_producer_id()
                continue
            if result is not current:
                self._store(transactional_id, result)
            return result

    def _allocate_producer_id(self) -> Steps[int]:
        try:
            return (yield from self._services.allocate_producer_id())
        except KafkaStorageError as error:
            raise CoordinatorNotAvailable from error

    def _store(self, transactional_id: str, transaction: Transaction) -> None:
        self.log.append([encode_transaction(transactional_id, transaction, self._services.feature_level)])
        self.transactions[transactional_id] = transaction
        self._track(transactional_id)

    def _track(self, transactional_id: str) -> None:
        """Start the background work that an id's new state needs."""
        transaction = self.transactions[transactional_id]
        if transaction.status is Status.ONGOING:
            self._ongoing.setdefault(transactional_id, self._services.clock.monotonic() + transaction.timeout_ms / 1000)
            self._schedule_timeout_check()
        elif transaction.status in PREPARED:
            self._ongoing.pop(transactional_id, None)
            self._completing[transactional_id] = []
            self.log.spawn(self._complete(transactional_id, transaction))

    def _complete(self, transactional_id: str, prepared: Transaction) -> Steps[None]:
        yield from self.log.wait_durable()
        yield from send_markers(self.log, self._services.peers, prepared)
        task = f"complete the transaction of producer {prepared.producer_id}"
        self.log.retries.run(task, partial(self._store_completion, transactional_id, prepared))

    def _store_completion(self, transactional_id: str, prepared: Transaction) -> None:
        self._store(transactional_id, transitions.complete(prepared, self._services.clock.wall_ms()))
        for waiter in list(self._completing.pop(transactional_id)):
            waiter.resolve(None)

    def _schedule_timeout_check(self) -> None:
        if self._ongoing and not self._timeout_check.is_set:
            interval_ms = self._services.integer("transaction.abort.timed.out.transaction.cleanup.interval.ms")
            self._timeout_check.set(interval_ms)

    def _abort_timed_out(self) -> Steps[None]:
        self._schedule_timeout_check()
        for transactional_id in sorted(filter(self._is_timed_out, self._ongoing)):
            result = yield from self._decide(transactional_id, partial(self._fence_if_timed_out, transactional_id))
            if result.status is Status.PREPARE_ABORT:
                is_restored = self._predates_restore(transactional_id)
                message = "aborting a restored transaction" if is_restored else "aborting a timed-out transaction"
                _log.info(message, extra={"transactional_id": transactional_id})
            yield

    def _predates_restore(self, transactional_id: str) -> bool:
        return self._services.restore.fences(self.transactions[transactional_id].producer_id)

    def _is_timed_out(self, transactional_id: str) -> bool:
        deadline, clock = self._ongoing.get(transactional_id), self._services.clock
        if deadline is None:
            return False
        if self._predates_restore(transactional_id):  # its producer can no longer end it
            return True
        transaction = self.transactions[transactional_id]
        return deadline < clock.monotonic() or transitions.is_timed_out(transaction, clock.wall_ms())

    def _fence_if_timed_out(self, transactional_id: str, current: Transaction | None, context: Context) -> Transaction:
        if current is None:
            raise InvalidProducerIdMapping
        return transitions.fence(current, context) if self._is_timed_out(transactional_id) else current

    def _schedule_expiry(self) -> None:
        self._expiry_check.set(self._services.integer("transaction.remove.expired.transaction.cleanup.interval.ms"))

    def _begin_expiry(self) -> None:
        self._schedule_expiry()  # also if the previous check has not ended
        self.log.run_in_background(f"expire transactional ids in {self.log}", self._expire_ids)

    def _expire_ids(self) -> Steps[None]:
        cutoff_ms = self._services.clock.wall_ms() - self._services.integer("transactional.id.expiration.ms")
        candidates = list(self.transactions)
        for start in range(0, len(candidates), RECORDS_PER_STEP):
            expired = [
                key
                for key in candidates[start : start + RECORDS_PER_STEP]
                if (one := self.transactions.get(key)) and one.status not in ACTIVE and one.updated_ms <= cutoff_ms
            ]
            if expired:
                self.log.append([tombstone(key) for key in expired])
                for key in expired:
                    del self.transactions[key]
            yield


def _keep_newest(newest: dict[bytes, bytes], batch: StateBatch) -> None:
    for key, value in batch.records:
        if key is None:
            raise DecodeError(f"a record in the batch at offset {batch.base_offset} has no key")
        if value is None:
            newest.pop(key, None)
        else:
            newest[key] = value
