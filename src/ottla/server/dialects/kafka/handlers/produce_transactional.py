"""The transactional part of Produce: verify partitions with the coordinator before appending (KIP-890).

The connection handles no other request during verification, which keeps its batches in order.
"""

from typing import Final

from ottla.common.records.batch import RecordBatch
from ottla.errors import CoordinatorNotAvailable, InvalidProducerIdMapping, KafkaError, NotEnoughReplicas
from ottla.model import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerIdentity, TopicPartition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.transactions.participant import Verification
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.transaction_errors import compatible_error

ADDS_PARTITIONS_FROM_VERSION: Final = 12


class TransactionalBatches:
    """The transactional batches of one Produce request."""

    def __init__(self, transactional_id: str, context: RequestContext) -> None:
        self._context = context
        self._participant = context.broker.participant
        self._sequences: dict[TopicPartition, int] = {}
        self._verification = Verification(
            transactional_id,
            ProducerIdentity(NO_PRODUCER_ID, NO_PRODUCER_EPOCH),
            self._sequences,
            adds_partitions=context.api_version >= ADDS_PARTITIONS_FROM_VERSION,
        )

    def add(self, partition: TopicPartition, records: memoryview) -> None:
        """Include a well-formed batch. Raises `InvalidProducerIdMapping` if the request has several producers."""
        batch = RecordBatch(records)
        producer = ProducerIdentity(batch.producer_id, batch.producer_epoch)
        if self._sequences and producer != self._verification.producer:
            raise InvalidProducerIdMapping("all transactional batches of a request must have one producer id and epoch")
        self._verification.producer = producer
        self._sequences[partition] = batch.base_sequence

    def verify_then[T](self, append: Steps[T]) -> Steps[T]:
        """Verify the partitions, then run the steps that append to them."""
        with self._participant.guarding(self._verification):
            yield from self._participant.verify(self._verification)
            return (yield from append)

    def rejection(self, partition: TopicPartition) -> KafkaError | None:
        """Return why a partition's transactional batch may not be appended now, if it may not."""
        if partition not in self._sequences:
            return NotEnoughReplicas("the partition became writable during verification; retry the request")
        try:
            self._participant.check(self._verification, partition)
        except CoordinatorNotAvailable:  # as in Kafka: every producer retries this error without a metadata request
            return NotEnoughReplicas("cannot verify the partition: the transaction coordinator is unavailable")
        except KafkaError as error:
            return compatible_error(error, self._context)
        return None
