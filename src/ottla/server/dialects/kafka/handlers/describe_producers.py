"""DescribeProducers v0: the active idempotent and transactional producers of partitions (KIP-664)."""

from functools import partial

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    PartitionResponse,
    ProducerState,
    TopicRequest,
    TopicResponse,
)
from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.server.broker.metadata.topic_names import check_topic_name
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.authorization import denial
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps
from ottla.server.storage_interface import ProducerSummary


def handle(request: DescribeProducersRequest, context: RequestContext) -> Steps[DescribeProducersResponse]:
    topics = []
    for requested in request.topics:
        topics.append((yield from _topic(requested, context)))
        if len(topics) % ITEMS_PER_STEP == 0:
            yield
    return DescribeProducersResponse(topics=topics)


def _topic(requested: TopicRequest, context: RequestContext) -> Steps[TopicResponse]:
    """As in Kafka, an unknown topic has an error message and an unknown partition has none."""
    broker = context.broker
    try:
        check_topic_name(requested.name)
        if denied := denial(context, Operation.READ, Resource.TOPIC, requested.name):
            raise denied
        if broker.find_topic(requested.name) is None:
            raise UnknownTopicOrPartition(f"There is no topic '{requested.name}'.")
    except KafkaError as error:
        rows = yield from map_in_steps(requested.partition_indexes, partial(_refused, error))
    else:
        rows = []
        for number in requested.partition_indexes:
            rows.append((yield from _partition(requested.name, context, number)))
            yield
    return TopicResponse(name=requested.name, partitions=rows)


def _refused(error: KafkaError, number: int) -> PartitionResponse:
    return PartitionResponse(partition_index=number, error_code=error.code, error_message=error.message)


def _partition(topic: str, context: RequestContext, number: int) -> Steps[PartitionResponse]:
    row = PartitionResponse(partition_index=number)
    broker = context.broker
    try:
        partition = broker.partition(topic, number).topic_partition
        row.active_producers = yield from map_in_steps(broker.administration.producers(partition), _producer)
    except KafkaError as error:
        row.error_code = error_code(error)
    return row


def _producer(producer: ProducerSummary) -> ProducerState:
    return ProducerState(
        producer_id=producer.producer_id,
        producer_epoch=producer.producer_epoch,
        last_sequence=producer.last_sequence,
        last_timestamp=producer.last_timestamp_ms,
        coordinator_epoch=producer.coordinator_epoch,
        current_txn_start_offset=producer.txn_first_offset,
    )
