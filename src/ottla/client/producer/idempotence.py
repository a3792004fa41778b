"""The producer id, epoch and sequence numbers that let brokers discard duplicates (KIP-98).

A partition with a sequence gap restarts at sequence 0 in the next epoch (KIP-360); other partitions keep their epoch.
An exhausted epoch requires a new id. A transactional producer gets every epoch from its coordinator.
"""

from __future__ import annotations

from typing import Final

from ottla.client.producer.batching import PartitionQueue, ProducerBatch
from ottla.model import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE
from ottla.records.record import add_sequence

MAX_EPOCH: Final = 2**15 - 1


class Sequencing:
    """Assigns sequence numbers to batches if idempotence is enabled."""

    def __init__(self, *, is_idempotent: bool, is_transactional: bool = False) -> None:
        self.is_transactional = is_transactional
        self._is_idempotent = is_idempotent
        self._producer_id = NO_PRODUCER_ID
        self._producer_epoch = NO_PRODUCER_EPOCH
        self._queues: set[PartitionQueue] = set()

    def forget_cluster(self) -> None:
        """Give up the producer id of a cluster that was replaced: the new one may assign it to another producer."""
        self._producer_id = NO_PRODUCER_ID
        for queue in self._queues:
            queue.producer_id = NO_PRODUCER_ID
            for batch in (*queue.unresolved, *queue.in_flight, *queue.failed, *queue.waiting):
                batch.base_sequence = NO_SEQUENCE

    @property
    def needs_id(self) -> bool:
        """Whether a producer id must be requested before sending."""
        return self._is_idempotent and not self.is_transactional and self._producer_id == NO_PRODUCER_ID

    def identify(self, producer_id: int, producer_epoch: int) -> None:
        """Use the id and epoch assigned by the cluster."""
        self._producer_id, self._producer_epoch = producer_id, producer_epoch

    def sealed(self, batch: ProducerBatch) -> bytes:
        """Return the encoded batch, assigning a sequence number if it has none."""
        if not self._is_idempotent:
            return batch.data or batch.seal(NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_SEQUENCE)
        if batch.data is not None and batch.base_sequence != NO_SEQUENCE:
            return batch.data
        queue = batch.queue
        if (queue.producer_id, queue.producer_epoch) != (self._producer_id, self._producer_epoch) and (
            self.is_transactional or queue.has_sequence_gap or queue.producer_id == NO_PRODUCER_ID
        ):
            queue.producer_id, queue.producer_epoch = self._producer_id, self._producer_epoch
            queue.next_sequence = 0
            queue.has_sequence_gap = False
            self._queues.add(queue)
        batch.builder.is_transactional = self.is_transactional
        sequence = queue.next_sequence
        queue.next_sequence = add_sequence(sequence, batch.count)
        return batch.seal(queue.producer_id, queue.producer_epoch, sequence)

    def renew_epoch(self, queue: PartitionQueue) -> None:
        """Bump the epoch for a partition with a sequence gap."""
        if self.is_transactional:
            return
        for batch in queue.waiting:
            batch.base_sequence, batch.is_in_doubt = NO_SEQUENCE, False
        if (queue.producer_id, queue.producer_epoch) != (self._producer_id, self._producer_epoch):
            return  # another partition has renewed it already
        if self._producer_epoch < MAX_EPOCH:
            self._producer_epoch += 1
        else:
            self._producer_id = NO_PRODUCER_ID
