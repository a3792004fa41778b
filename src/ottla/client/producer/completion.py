"""Decides whether a batch succeeds, is retried, is split or fails, as Kafka's `Sender.completeBatch` does.

Failed batches are requeued in order once their partition has nothing in flight. After a sequence gap, an idempotent
producer continues with a new epoch (KIP-360), while a transactional producer must abort.

A broker that has restarted from a snapshot recognizes only a producer's last batch as a duplicate, and rejects earlier
ones as out of order. Renumbering could repeat those, so they stay unresolved until a later batch shows their outcome.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from itertools import islice, pairwise
from typing import Final

from ottla.client.cluster import Cluster
from ottla.client.errors import DeliveryExpired, RefusedWithBatch, about_partition
from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.client.producer.idempotence import Sequencing
from ottla.client.retry import Reaction, reaction_to
from ottla.errors import (
    InvalidProducerEpoch,
    InvalidRecord,
    KafkaError,
    NotEnoughReplicas,
    OutOfOrderSequenceNumber,
    UnknownProducerId,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.model import NO_OFFSET, NO_SEQUENCE
from ottla.protocol.messages.produce import BatchIndexAndErrorMessage
from ottla.records.record import add_sequence

MAX_FENCED_ATTEMPTS: Final = 3
"""How often a batch is retried with a new epoch after INVALID_PRODUCER_EPOCH."""
CONFIRMED_SECONDS: Final = 60.0
"""How long after an acknowledgement the leader surely has the producer's state, which expires after a day."""
NOT_WRITTEN: Final = (NotEnoughReplicas, OutOfOrderSequenceNumber, UnknownTopicId, UnknownTopicOrPartition)
"""Errors that show that an attempt has left nothing in the log."""


class BatchCompletion:
    """Completes or requeues batches. Calls `refresh` for new metadata and `on_failure` for each failed batch."""

    def __init__(
        self,
        cluster: Cluster,
        accumulator: Accumulator,
        sequencing: Sequencing,
        *,
        refresh: Callable[[], None],
        on_failure: Callable[[ProducerBatch], None],
    ) -> None:
        self._cluster = cluster
        self._accumulator = accumulator
        self._sequencing = sequencing
        self._refresh = refresh
        self._on_failure = on_failure

    # ---- batches that were in flight

    def succeed(self, batch: ProducerBatch, base_offset: int) -> None:
        """Complete a written batch. `base_offset` is -1 if unknown."""
        batch.queue.in_flight.remove(batch)
        batch.queue.last_error = None
        batch.queue.confirmed_until = asyncio.get_running_loop().time() + CONFIRMED_SECONDS
        if batch.queue.unresolved:
            self._resolve(batch.queue, is_later_accepted=True)
        batch.queue.confirmed_sequence = add_sequence(batch.base_sequence, batch.count)
        if not batch.done.done():  # it may have expired in flight
            self._settle(batch, base_offset)
        self._maybe_drained(batch.queue)

    def fail(
        self,
        batch: ProducerBatch,
        error: KafkaError,
        *,
        record_errors: Mapping[int, KafkaError] | None = None,
        has_moved: bool = False,
    ) -> None:
        """Retry or fail a batch. `has_moved` skips the backoff, because the new leader is known."""
        queue = batch.queue
        queue.in_flight.remove(batch)
        queue.is_draining = True
        queue.last_error = error
        queue.confirmed_until = 0.0
        batch.attempts += 1
        batch.is_in_doubt |= not isinstance(error, NOT_WRITTEN)
        now = asyncio.get_running_loop().time()
        if reaction_to(error) is Reaction.REFRESH and not has_moved:
            self._refresh()
        if batch.done.done():
            _note_gap(batch)
        elif self._may_be_forgotten(batch, error):
            queue.unresolved.append(batch)
            _note_gap(batch)  # in case the later batches have failed for good
        elif self._can_retry(batch, error) and now < batch.deadline:
            delay = 0.0 if has_moved else self._cluster.retry_delay_seconds(batch.attempts)
            queue.retry_at = max(queue.retry_at, now + delay)
            queue.failed.append(batch)
        else:
            _note_gap(batch)
            self._settle(batch, about_partition(queue.partition, error), record_errors)
        self._maybe_drained(queue)

    def split(self, batch: ProducerBatch) -> None:
        """Resend an oversized batch as two, keeping its sequence numbers."""
        queue = batch.queue
        queue.in_flight.remove(batch)
        queue.is_draining = True
        queue.failed += self._accumulator.replace(batch)
        self._maybe_drained(queue)

    def _may_be_forgotten(self, batch: ProducerBatch, error: KafkaError) -> bool:
        """Return whether a batch may be in the log although the broker has rejected it as out of order."""
        return (
            isinstance(error, OutOfOrderSequenceNumber)
            and not self._sequencing.is_transactional
            and batch.is_in_doubt
            and batch.base_sequence != NO_SEQUENCE
            and not batch.queue.has_sent_before(batch)
            and add_sequence(batch.base_sequence, batch.count) != batch.queue.next_sequence
        )

    def _resolve(self, queue: PartitionQueue, *, is_later_accepted: bool) -> None:
        """Complete the unresolved batches.

        Only one that follows a written batch counts as written. Behind a failed batch there may be a real gap, and a
        broker that has since lost the producer's state accepts the later batch regardless.
        """
        batches, queue.unresolved = queue.unresolved, []
        for batch in batches:
            if is_later_accepted and batch.base_sequence == queue.confirmed_sequence:
                queue.confirmed_sequence = add_sequence(batch.base_sequence, batch.count)
                self._settle(batch, NO_OFFSET)
            else:
                self._settle(
                    batch, OutOfOrderSequenceNumber(f"{queue.partition}: the record may or may not be written")
                )

    def _renew_epoch(self, queue: PartitionQueue) -> None:
        self._resolve(queue, is_later_accepted=False)  # no batch of the new epoch says anything about them
        self._sequencing.renew_epoch(queue)

    def _can_retry(self, batch: ProducerBatch, error: KafkaError) -> bool:
        """Return whether to retry, and record a sequence mismatch with the broker."""
        queue = batch.queue
        if self._sequencing.is_transactional:
            return error.retriable or (isinstance(error, OutOfOrderSequenceNumber) and queue.has_sent_before(batch))
        if isinstance(error, OutOfOrderSequenceNumber) and batch.base_sequence != NO_SEQUENCE:
            if not queue.has_sent_before(batch):  # otherwise the earlier batch explains the gap
                queue.has_sequence_gap = True
                if _are_consecutive([*queue.unresolved, batch]):  # the broker has recognized none of them
                    queue.failed += queue.unresolved
                    queue.unresolved.clear()
            return True
        if isinstance(error, UnknownProducerId | InvalidProducerEpoch):
            queue.has_sequence_gap = True
            return isinstance(error, UnknownProducerId) or batch.attempts <= MAX_FENCED_ATTEMPTS
        return reaction_to(error) is not Reaction.GIVE_UP

    def _maybe_drained(self, queue: PartitionQueue) -> None:
        """Requeue the failed batches once nothing is in flight."""
        if not queue.is_draining or queue.in_flight:
            return
        queue.is_draining = False
        queue.requeue_failed()
        if queue.has_sequence_gap:
            self._renew_epoch(queue)
        if queue.has_due:
            self._accumulator.mark_due(queue)

    # ---- batches in any state

    def expire(self, cause: KafkaError | None = None) -> None:
        """Fail batches older than delivery.timeout.ms. `cause` is why no request can be sent, if that is known.

        In-flight batches stay tracked until their response, which shows whether the sequence has a gap.
        """
        now = asyncio.get_running_loop().time()
        for batch in self._accumulator.unsettled:
            if batch.deadline > now:
                break
            partition = batch.queue.partition
            reason = self._cluster.topic_errors.get(partition.topic) or cause or batch.queue.last_error
            detail = "" if reason is None else f" (last error: {reason})"
            self._drop(batch, DeliveryExpired(f"{partition}: not delivered within delivery.timeout.ms{detail}"))

    def fail_blocked(self, error: KafkaError, node_id: int | None, patience_seconds: float) -> None:
        """Fail the batches for a broker, or for all, that are not in flight and older than `patience_seconds`."""
        deadline = self._accumulator.deadline_for(asyncio.get_running_loop().time() - patience_seconds)
        for batch in self._accumulator.unsettled:
            queue = batch.queue
            is_blocked = node_id in (None, self._cluster.leader_of(queue.partition)) and batch not in queue.in_flight
            if is_blocked and batch.deadline <= deadline:
                self._drop(batch, error)

    def _drop(self, batch: ProducerBatch, error: KafkaError) -> None:
        queue = batch.queue
        if batch not in queue.in_flight:
            queue.remove(batch)
            _note_gap(batch)
            if queue.has_sequence_gap and not queue.in_flight:
                self._renew_epoch(queue)
        self._settle(batch, error)

    def give_up_all(self, error: KafkaError) -> None:
        """Fail all batches and reject new records."""
        self._accumulator.refuse(error)
        self.fail_all(error)

    def fail_all(self, error: KafkaError) -> None:
        """Fail all incomplete batches. Those in flight stay tracked until their response."""
        for batch in self._accumulator.unsettled:
            batch.queue.remove(batch)
            self._settle(batch, error)
        self._accumulator.due.clear()

    def close(self) -> None:
        """Fail all incomplete batches."""
        for batch in self._accumulator.unsettled:
            self._settle(batch, DeliveryExpired(f"{batch.queue.partition}: the producer was closed before delivery"))

    def _settle(
        self,
        batch: ProducerBatch,
        result: int | KafkaError,
        record_errors: Mapping[int, KafkaError] | None = None,
    ) -> None:
        self._accumulator.settle(batch, result, record_errors)
        if isinstance(result, KafkaError):
            self._on_failure(batch)


def _are_consecutive(batches: Sequence[ProducerBatch]) -> bool:
    return all(add_sequence(one.base_sequence, one.count) == after.base_sequence for one, after in pairwise(batches))


def _note_gap(batch: ProducerBatch) -> None:
    """Have the epoch renewed after a failed batch, unless other batches already have sequence numbers.

    Those may have been written, and new numbers would duplicate them. If there is a gap, the broker rejects them.
    """
    queue = batch.queue
    others = (*queue.in_flight, *queue.failed, *islice(queue.waiting, 1))  # retries are at the front
    if batch.base_sequence != NO_SEQUENCE and all(other.base_sequence == NO_SEQUENCE for other in others):
        queue.has_sequence_gap = True


def errors_of_records(
    batch: ProducerBatch, error: KafkaError, rows: Sequence[BatchIndexAndErrorMessage]
) -> dict[int, KafkaError]:
    """Return per-record errors by index in the batch (KIP-467).

    As in Kafka, the response's code applies if one record failed; several records each get INVALID_RECORD.
    """
    kind = type(error) if len(rows) == 1 else InvalidRecord
    return {row.batch_index: kind(f"{batch.queue.partition}: {row.batch_index_error_message or error}") for row in rows}


def refused_with(batch: ProducerBatch, refused: Mapping[int, KafkaError]) -> KafkaError:
    """Return the error for the valid records of a rejected batch."""
    return RefusedWithBatch(
        f"not written because {len(refused)} of the {batch.count} records in its batch were rejected; send it again"
    )
