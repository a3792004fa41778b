"""`Participant`: a partition leader's side of transactions. It verifies writes and appends markers.

A batch that arrives after its transaction's marker would open a transaction that no coordinator ever ends, and block
`read_committed` consumers for good. So the leader asks the coordinator before a transaction's first write to a
partition (KIP-890). Because a marker can overtake the reply, the leader first takes a guard, which markers and leader
changes invalidate, and checks it again immediately before the append.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NamedTuple, Protocol

from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.errors import (
    ConcurrentTransactions,
    CoordinatorNotAvailable,
    InvalidProducerEpoch,
    InvalidRequest,
    KafkaError,
    NotLeaderOrFollower,
    ProducerFenced,
    UnsupportedForMessageFormat,
)
from ottla.model import NO_OFFSET, OFFSETS_TOPIC, ProducerIdentity, TopicPartition, TxnMarker
from ottla.server.broker.expected_retries import ExpectedRetries
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.restore_mark import read_restore_mark
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.peers import PEER_TIMEOUT_MS, AddPartitions, PartitionErrors, Peers
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise

PARTITIONS_PER_STEP: Final = 32


class Leader(Protocol):
    """The part of `Broker` that a participant uses."""

    clock: Clock
    timers: Timers

    @property
    def config(self) -> BrokerConfig: ...

    @property
    def image(self) -> MetadataView: ...

    def partition(self, topic: str, number: int) -> Partition: ...

    def wait_for_groups(self, partition: int) -> Steps[None]: ...

    def append_marker(
        self, partition: Partition, marker: TxnMarker, done: Callable[[KafkaError | None], None]
    ) -> None: ...


class _Guard(NamedTuple):
    partition: Partition
    leader_epoch: int


class Verification:
    """One request's permission to write to partitions in a transaction."""

    __slots__ = ("adds_partitions", "errors", "guards", "producer", "sequences", "transactional_id")

    def __init__(
        self,
        transactional_id: str,
        producer: ProducerIdentity,
        sequences: Mapping[TopicPartition, int],
        *,
        adds_partitions: bool,
    ) -> None:
        """Describe the writes of a request.

        Args:
            transactional_id: The id in the request.
            producer: The id and epoch of its batches.
            sequences: The base sequence of each partition's batch; `NO_SEQUENCE` for offset commits.
            adds_partitions: Whether writing adds a partition to the transaction (transaction version 2).
        """
        self.transactional_id = transactional_id
        self.producer = producer
        self.sequences = sequences
        self.adds_partitions = adds_partitions
        self.guards: dict[TopicPartition, _Guard] = {}
        self.errors: dict[TopicPartition, KafkaError] = {}


class Participant:
    """Serves the partitions that this broker leads. A write calls `verify`, then `check`, inside `guarding`."""

    def __init__(self, leader: Leader, peers: Peers, expected_retries: ExpectedRetries) -> None:
        self._leader = leader
        self._peers = peers
        self._verifications: dict[int, list[Verification]] = {}  # by producer id
        self._expected_retries = expected_retries

    @contextmanager
    def guarding(self, verification: Verification) -> Iterator[None]:
        """Let markers invalidate the verification's guards for the duration of the block."""
        producer_id = verification.producer.producer_id
        active = self._verifications.setdefault(producer_id, [])
        active.append(verification)
        try:
            yield
        finally:
            active.remove(verification)
            if not active:
                del self._verifications[producer_id]

    def verify(self, verification: Verification) -> Steps[None]:
        """Ask the coordinator about the partitions where the transaction is not open yet."""
        # A marker during the first round may belong to the previous transaction. The second round tells.
        for _ in range(2):
            unverified = yield from self._take_guards(verification)
            if not unverified:
                return
            verify_only = not verification.adds_partitions
            request = AddPartitions(verification.transactional_id, verification.producer, unverified, verify_only)
            reply: Promise[PartitionErrors | None] = Promise()
            self._peers.add_partitions_to_txn(request, reply.resolve)
            deadline = self._leader.clock.monotonic() + PEER_TIMEOUT_MS / 1000
            errors = yield from reply.wait_until(self._leader.timers, deadline, None)
            if errors is None:
                errors = dict.fromkeys(unverified, CoordinatorNotAvailable())
            verification.errors.update((key, _for_producer(error)) for key, error in errors.items())

    def _take_guards(self, verification: Verification) -> Steps[list[TopicPartition]]:
        """Guard the partitions that have neither a guard nor an error; return those that need the coordinator."""
        unverified = []
        for count, key in enumerate(verification.sequences, 1):
            if key in verification.guards or key in verification.errors:
                continue
            try:
                partition = self._leader.partition(*key)
                partition.check_not_mirrored()
                if partition.config.is_jafka:
                    raise UnsupportedForMessageFormat(f"{key} has ottla.format=jafka, which cannot store transactions")
                if self._needs_coordinator(verification, partition):
                    unverified.append(key)
                verification.guards[key] = _Guard(partition, partition.leader_epoch)
            except KafkaError as error:
                verification.errors[key] = error
            if count % PARTITIONS_PER_STEP == 0:
                yield
        return unverified

    def _needs_coordinator(self, verification: Verification, partition: Partition) -> bool:
        producer_id, epoch = verification.producer
        if read_restore_mark(self._leader.image).fences(producer_id):
            return True  # the open transaction may be an earlier one, whose commit marker is about to arrive
        known = partition.find_producer(producer_id)
        if known is not None and known.producer_epoch == epoch and known.txn_first_offset != NO_OFFSET:
            return False
        return verification.adds_partitions or self._leader.config.boolean("transaction.partition.verification.enable")

    def check(self, verification: Verification, key: TopicPartition) -> None:
        """Raise unless the write may be appended now. The append must follow without a yield.

        Raises:
            TransactionAbortable: The partition is not part of the transaction.
            InvalidProducerEpoch: The producer was fenced.
            InvalidProducerIdMapping: The producer id does not belong to the transactional id.
            RetriableError: The coordinator is unavailable or busy, or this broker lost the partition.
        """
        try:
            self._check_guard(verification, key)
        except KafkaError as error:
            if error.retriable:
                self._expected_retries.expect(key, verification.producer, verification.sequences[key])
            raise

    def _check_guard(self, verification: Verification, key: TopicPartition) -> None:
        if key in verification.errors:
            raise verification.errors[key].with_traceback(None)
        guard = verification.guards.get(key)
        if guard is None:
            raise ConcurrentTransactions
        partition = self._leader.partition(*key)
        if partition is not guard.partition or partition.leader_epoch != guard.leader_epoch:
            raise NotLeaderOrFollower

    def write_markers(
        self, marker: TxnMarker, partitions: Collection[TopicPartition], *, waits_for_load: bool = True
    ) -> Steps[PartitionErrors]:
        """Append a marker to each partition, and return the failures once all others are durable.

        Without `waits_for_load`, a partition whose group shard is loading fails with `CoordinatorLoadInProgress`.
        """
        if min(marker.producer) < 0:
            return dict.fromkeys(partitions, InvalidRequest("a marker needs a producer id and epoch"))
        outcomes: dict[TopicPartition, Promise[KafkaError | None]] = {}
        for count, key in enumerate(partitions, 1):
            if waits_for_load and key.topic == OFFSETS_TOPIC:
                yield from self._leader.wait_for_groups(key.partition)
            self._invalidate_guards(marker.producer.producer_id, key)
            outcome = outcomes[key] = Promise()
            try:
                self._leader.append_marker(self._leader.partition(*key), marker, outcome.resolve)
            except KafkaError as error:
                outcome.resolve(error)
            if count % PARTITIONS_PER_STEP == 0:
                yield
        errors = {}
        for key, outcome in outcomes.items():
            if (failure := (yield from outcome.wait())) is not None:
                errors[key] = failure
        return errors

    def _invalidate_guards(self, producer_id: int, key: TopicPartition) -> None:
        for verification in self._verifications.get(producer_id, ()):
            verification.guards.pop(key, None)


def _for_producer(error: KafkaError) -> KafkaError:
    """Translate the coordinator's error into one that makes sense coming from a partition leader."""
    if isinstance(error, ProducerFenced):
        return InvalidProducerEpoch()
    if error.retriable and not isinstance(error, ConcurrentTransactions):
        return CoordinatorNotAvailable()
    return error
