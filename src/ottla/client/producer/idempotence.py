"""The producer id, epoch and sequence numbers that let brokers discard duplicates (KIP-98).

Only this module changes them. A partition with a sequence gap restarts at sequence 0 in the next epoch (KIP-360), while
other partitions keep their epoch. An exhausted epoch requires a new id. A transactional producer gets every epoch from
its coordinator.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from itertools import islice, pairwise
from typing import Final

from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.client.producer.verdict import Cause, FailureFacts, FailureVerdict, judge_failure
from ottla.common.records.record import add_sequence
from ottla.errors import (
    KafkaError,
    NotEnoughReplicas,
    OutOfOrderSequenceNumber,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.model import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE

MAX_EPOCH: Final = 2**15 - 1
CONFIRMED_SECONDS: Final = 60.0
"""How long after an acknowledgement the leader surely has the producer's state, which expires after a day."""
NOT_WRITTEN: Final = (NotEnoughReplicas, OutOfOrderSequenceNumber, UnknownTopicId, UnknownTopicOrPartition)
"""Errors that show that an attempt has left nothing in the log."""


@dataclass(slots=True)
class _PartitionSequence:
    """The numbers that one partition has used, and what its leader is known to have of them."""

    producer_id: int = NO_PRODUCER_ID
    producer_epoch: int = NO_PRODUCER_EPOCH
    next_sequence: int = 0
    has_gap: bool = False
    """The next batch that is numbered begins a new epoch."""
    topic_id: bytes = b""
    """The id under which the latest batch was sent."""
    confirmed_sequence: int = 0
    """The sequence number after the last batch that is known to be written."""
    confirmed_until: float = 0.0
    """The loop time until which the leader is taken to know the producer's sequence."""
    unresolved: list[ProducerBatch] = field(default_factory=list)
    """The batches with the verdict `AWAIT_LATER_BATCH`, in order."""


class Sequencing:
    """Assigns sequence numbers to batches if idempotence is enabled, and tracks the outcome of each batch."""

    def __init__(self, *, is_idempotent: bool, is_transactional: bool = False) -> None:
        self._is_transactional = is_transactional
        self._is_idempotent = is_idempotent
        self._producer_id = NO_PRODUCER_ID
        self._producer_epoch = NO_PRODUCER_EPOCH
        self._partitions: defaultdict[PartitionQueue, _PartitionSequence] = defaultdict(_PartitionSequence)

    # ---- the producer id

    @property
    def needs_id(self) -> bool:
        """Whether a producer id must be requested before sending."""
        return self._is_idempotent and not self._is_transactional and self._producer_id == NO_PRODUCER_ID

    def identify(self, producer_id: int, producer_epoch: int) -> None:
        """Use the id and epoch assigned by the cluster."""
        self._producer_id, self._producer_epoch = producer_id, producer_epoch

    def forget_cluster(self) -> None:
        """Give up the producer id of a cluster that was replaced: the new one may assign it to another producer."""
        self._producer_id = NO_PRODUCER_ID
        for queue, sequence in self._partitions.items():
            sequence.producer_id = NO_PRODUCER_ID
            for batch in (*sequence.unresolved, *queue.in_flight, *queue.failed, *queue.waiting):
                batch.base_sequence = NO_SEQUENCE

    def _is_current(self, sequence: _PartitionSequence) -> bool:
        return (sequence.producer_id, sequence.producer_epoch) == (self._producer_id, self._producer_epoch)

    # ---- sending

    def may_pipeline(self, queue: PartitionQueue, topic_id: bytes, now: float) -> bool:
        """Return whether a batch may follow those in flight, because the leader will enforce their order.

        A broker without the producer's state accepts any sequence number, so a second batch could overtake a rejected
        first one. There is no such state at the start of an epoch, after a long pause, or in a recreated topic.
        """
        sequence = self._partitions[queue]
        return (
            queue.in_flight[0].base_sequence != 0 and now < sequence.confirmed_until and topic_id == sequence.topic_id
        )

    def sealed(self, batch: ProducerBatch, topic_id: bytes) -> bytes:
        """Return the encoded batch for a request to this topic, assigning a sequence number if it has none."""
        if not self._is_idempotent:
            return batch.data or batch.seal(NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_SEQUENCE)
        sequence = self._partitions[batch.queue]
        if sequence.topic_id != topic_id:
            sequence.topic_id, sequence.confirmed_until = topic_id, 0.0
        if batch.data is not None and batch.base_sequence != NO_SEQUENCE:
            return batch.data
        may_change_epoch = self._is_transactional or sequence.has_gap or sequence.producer_id == NO_PRODUCER_ID
        if may_change_epoch and not self._is_current(sequence):
            sequence.producer_id, sequence.producer_epoch = self._producer_id, self._producer_epoch
            sequence.next_sequence = 0
            sequence.has_gap = False
        batch.builder.is_transactional = self._is_transactional
        data = batch.seal(sequence.producer_id, sequence.producer_epoch, sequence.next_sequence)
        sequence.next_sequence = _sequence_after(batch)
        return data

    # ---- outcomes

    def on_written(self, batch: ProducerBatch, now: float) -> list[tuple[ProducerBatch, bool]]:
        """Note that `batch` was acknowledged. Returns the unresolved batches, each with whether it was written.

        A batch is unresolved if its retry was rejected as out of order, although its first attempt may have been
        written. The acknowledgement of a later batch proves that it was, but only if the batch before it was written
        too. After a failed batch the broker may have lost the producer's state, and then it accepts any sequence
        number.
        """
        sequence = self._partitions[batch.queue]
        resolved = []
        for earlier in sequence.unresolved:
            is_written = earlier.base_sequence == sequence.confirmed_sequence
            if is_written:
                sequence.confirmed_sequence = _sequence_after(earlier)
            resolved.append((earlier, is_written))
        sequence.unresolved.clear()
        sequence.confirmed_sequence = _sequence_after(batch)
        sequence.confirmed_until = now + CONFIRMED_SECONDS
        return resolved

    def on_failed_attempt(self, batch: ProducerBatch, error: KafkaError) -> None:
        """Note that a request for the batch has ended in an error."""
        self._partitions[batch.queue].confirmed_until = 0.0
        batch.is_in_doubt |= not isinstance(error, NOT_WRITTEN)

    def judge(self, batch: ProducerBatch, cause: Cause) -> FailureVerdict:
        """Decide about a batch that has been taken out of its queue, and apply the verdict to the sequence state."""
        queue = batch.queue
        sequence = self._partitions[queue]
        if batch in sequence.unresolved:
            sequence.unresolved.remove(batch)
        others = (*queue.in_flight, *queue.failed, *islice(queue.waiting, 1))  # retries are at the front
        verdict = judge_failure(
            FailureFacts(
                cause,
                is_transactional=self._is_transactional,
                attempts=batch.attempts,
                is_numbered=batch.base_sequence != NO_SEQUENCE,
                is_in_doubt=batch.is_in_doubt,
                follows_incomplete=queue.has_sent_before(batch),
                has_last_number=_sequence_after(batch) == sequence.next_sequence,
                are_others_numbered=any(other.base_sequence != NO_SEQUENCE for other in others),
            )
        )
        if verdict is FailureVerdict.AWAIT_LATER_BATCH:
            sequence.unresolved.append(batch)
        elif verdict in (FailureVerdict.RETRY_IN_NEW_EPOCH, FailureVerdict.FAIL_AND_RENEW_EPOCH):
            sequence.has_gap = True
        return verdict

    def take_unwritten(self, rejected: ProducerBatch) -> list[ProducerBatch]:
        """Return the unresolved batches if they are known to be missing, now that `rejected` is out of order too.

        A broker recognizes a retry of the last batch that it has stored. It has rejected each of these batches, so none
        is that last batch, and none was written. The proof needs consecutive sequence numbers: a batch between them
        that was given up was not retried, and may be the last one stored.
        """
        sequence = self._partitions[rejected.queue]
        batches = sequence.unresolved
        if any(_sequence_after(one) != after.base_sequence for one, after in pairwise([*batches, rejected])):
            return []
        sequence.unresolved = []
        return batches

    def close_gap(self, queue: PartitionQueue) -> list[ProducerBatch]:
        """Begin a new epoch if a verdict has asked for one. Returns the batches whose outcome now stays unknown."""
        assert not queue.in_flight and not queue.failed
        sequence = self._partitions[queue]
        if not sequence.has_gap:
            return []
        for batch in queue.waiting:
            batch.base_sequence, batch.is_in_doubt = NO_SEQUENCE, False
        if self._is_current(sequence):  # otherwise another partition has renewed the epoch already
            if self._producer_epoch < MAX_EPOCH:
                self._producer_epoch += 1
            else:
                self._producer_id = NO_PRODUCER_ID
        unknown, sequence.unresolved = sequence.unresolved, []
        return unknown


def _sequence_after(batch: ProducerBatch) -> int:
    return add_sequence(batch.base_sequence, batch.count)
