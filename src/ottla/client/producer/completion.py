"""Completes, retries, splits or fails a batch, as Kafka's `Sender.completeBatch` does.

`verdict.py` decides between a retry and a failure. Failed batches are requeued in order once their partition has
nothing in flight.

After a restart, a broker may not recognize the retry of a batch that it has already stored. Java's producer then writes
the batch twice. This producer finds out whether the batch was stored, and if so, reports success with the offset -1. If
it cannot find out, the error says that the records may or may not be written.
"""

from collections.abc import Callable, Mapping, Sequence

from ottla.client.errors import DeliveryExpired, RefusedWithBatch, about_partition
from ottla.client.network.cluster import Cluster
from ottla.client.network.retry import Reaction, reaction_to
from ottla.client.producer.accumulator import Accumulator
from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.client.producer.idempotence import Sequencing
from ottla.client.producer.refusals import Refusals
from ottla.client.producer.verdict import Cause, FailureVerdict, cause_of
from ottla.common.protocol.messages.produce import BatchIndexAndErrorMessage
from ottla.errors import InvalidRecord, KafkaError, MessageTooLarge, OutOfOrderSequenceNumber
from ottla.model import NO_OFFSET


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
        self._loop_guard = cluster.loop_guard
        self._accumulator = accumulator
        self._sequencing = sequencing
        self._refresh = refresh
        self._on_failure = on_failure
        self._refusals = Refusals()

    # ---- batches that were in flight

    def succeed(self, batch: ProducerBatch, base_offset: int) -> None:
        """Complete a written batch. `base_offset` is -1 if unknown."""
        queue = batch.queue
        queue.acknowledge(batch)
        now = self._loop_guard.now()
        self._cluster.progress.note(now)
        for earlier, is_written in self._sequencing.on_written(batch, now):
            self._settle(earlier, NO_OFFSET if is_written else _outcome_unknown(queue))
        self._settle(batch, base_offset)
        self._maybe_drained(queue)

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
        queue.take_back(batch)
        queue.last_error = error
        self._cluster.limits.note_error(error)
        batch.attempts += 1
        self._sequencing.on_failed_attempt(batch, error)
        if reaction_to(error) is Reaction.REFRESH and not has_moved:
            self._refresh()
        now = self._loop_guard.now()
        cause = Cause.PERMANENT if batch.done.done() or now >= batch.deadline else cause_of(error)
        match verdict := self._sequencing.judge(batch, cause):
            case FailureVerdict.RETRY | FailureVerdict.RETRY_IN_NEW_EPOCH:
                if verdict is FailureVerdict.RETRY_IN_NEW_EPOCH and cause is Cause.OUT_OF_ORDER:
                    queue.failed += self._sequencing.take_unwritten(batch)
                queue.failed.append(batch)
                delay = 0.0 if has_moved else self._cluster.retry_delay_seconds(batch.attempts)
                queue.retry_at = max(queue.retry_at, now + delay)
                age_seconds = self._accumulator.deadline_for(now) - batch.deadline
                self._refusals.note_retry(batch, error, age_seconds, now)
            case FailureVerdict.FAIL | FailureVerdict.FAIL_AND_RENEW_EPOCH:
                is_unknown = isinstance(error, OutOfOrderSequenceNumber) and batch.is_in_doubt
                reported = _outcome_unknown(queue) if is_unknown else about_partition(queue.partition, error)
                self._settle(batch, reported, record_errors)
            case FailureVerdict.AWAIT_LATER_BATCH:
                pass  # `Sequencing` returns the batch when its outcome is decided
        self._maybe_drained(queue)

    def split(self, batch: ProducerBatch) -> None:
        """Resend an oversized batch as two, keeping its sequence numbers."""
        queue = batch.queue
        queue.take_back(batch)
        queue.failed += self._accumulator.replace(batch)
        self._maybe_drained(queue)

    def _maybe_drained(self, queue: PartitionQueue) -> None:
        """Requeue the failed batches once nothing is in flight."""
        if queue.is_draining and not queue.in_flight:
            queue.requeue_failed()
            self._close_gap(queue)
            if queue.has_due:
                self._accumulator.mark_due(queue)

    def _close_gap(self, queue: PartitionQueue) -> None:
        for batch in self._sequencing.close_gap(queue):
            self._settle(batch, _outcome_unknown(queue))

    # ---- batches in any state

    def expire(self, cause: KafkaError | None = None) -> None:
        """Fail batches older than delivery.timeout.ms. `cause` is why no request can be sent, if that is known.

        In-flight batches stay tracked until their response, which shows whether the sequence has a gap.
        """
        now = self._loop_guard.now()
        for batch in self._accumulator.unsettled:
            if batch.deadline > now:
                break
            partition = batch.queue.partition
            reason = self._cluster.topic_errors.get(partition.topic) or cause or batch.queue.last_error
            detail = "" if reason is None else f" (last error: {reason})"
            self._drop(batch, DeliveryExpired(f"{partition}: not delivered within delivery.timeout.ms{detail}"))

    def fail_blocked(self, error: KafkaError, node_id: int | None, patience_seconds: float) -> None:
        """Fail the batches that have waited for the broker `node_id` for `patience_seconds`; None means any broker.

        Batches in flight are left alone, because their responses may still arrive.
        """
        deadline = self._accumulator.deadline_for(self._loop_guard.now() - patience_seconds)
        for batch in self._accumulator.unsettled:
            queue = batch.queue
            is_blocked = node_id in (None, self._cluster.leader_of(queue.partition)) and batch not in queue.in_flight
            if is_blocked and batch.deadline <= deadline:
                self._drop(batch, error)

    def fail_partition(self, queue: PartitionQueue, error: KafkaError) -> None:
        """Fail a partition's batches that are not in flight."""
        for batch in self._accumulator.unsettled:
            if batch.queue is queue and batch not in queue.in_flight:
                self._drop(batch, error)

    def _drop(self, batch: ProducerBatch, error: KafkaError) -> None:
        """Fail a batch without a response. If it is in flight, its response will still reach `succeed` or `fail`."""
        queue = batch.queue
        self._settle(batch, error)
        if batch not in queue.in_flight:
            queue.remove(batch)
            self._sequencing.judge(batch, Cause.PERMANENT)
            if not queue.in_flight:
                self._close_gap(queue)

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
        if batch.done.done():  # for example, it has expired in flight
            return
        self._accumulator.settle(batch, result, record_errors)
        if isinstance(result, KafkaError):
            self._on_failure(batch)


def _outcome_unknown(queue: PartitionQueue) -> KafkaError:
    return OutOfOrderSequenceNumber(f"{queue.partition}: the record may or may not be written")


def errors_of_records(
    batch: ProducerBatch, error: KafkaError, rows: Sequence[BatchIndexAndErrorMessage]
) -> dict[int, KafkaError]:
    """Return per-record errors by index in the batch (KIP-467).

    As in Kafka, the response's code applies if one record failed; several records each get INVALID_RECORD.
    """
    kind = type(error) if len(rows) == 1 else InvalidRecord
    return {row.batch_index: kind(f"{batch.queue.partition}: {row.batch_index_error_message or error}") for row in rows}


def too_large(batch: ProducerBatch, error: KafkaError) -> KafkaError:
    """Return the error for a batch that cannot be split. A broker's response need not give the size or the setting."""
    if batch.data is None:  # it has expired in flight, so no one sees this error
        return error
    reason = "" if error.message is None else f" ({error.message})"
    return MessageTooLarge(f"a batch of {len(batch.data)} bytes is too large for the topic's max.message.bytes{reason}")


def refused_with(batch: ProducerBatch, refused: Mapping[int, KafkaError]) -> KafkaError:
    """Return the error for the valid records of a rejected batch."""
    return RefusedWithBatch(
        f"not written because {len(refused)} of the {batch.count} records in its batch were rejected; send it again"
    )
