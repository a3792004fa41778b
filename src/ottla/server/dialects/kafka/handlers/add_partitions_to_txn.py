"""AddPartitionsToTxn v0 to v5: add partitions to a transaction, all of them or none.

Clients use v0 to v3. Later versions come from brokers, batch several transactions and can verify without adding.
"""

from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
)
from ottla.errors import KafkaError, OperationNotAttempted, TopicAuthorizationFailed, UnknownTopicOrPartition
from ottla.model import EPOCH_BUMP_VERSION, ProducerIdentity, TopicPartition
from ottla.server.broker.metadata.topic_names import INTERNAL_TOPICS
from ottla.server.broker.runtime.peers import AddPartitions, PartitionErrors
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps
from ottla.server.dialects.kafka.topic_partitions import flatten_partitions, group_by_topic
from ottla.server.dialects.kafka.transaction_errors import compatible_code

BROKERS_FROM_VERSION: Final = 4


def handle(request: AddPartitionsToTxnRequest, context: RequestContext) -> Steps[AddPartitionsToTxnResponse]:
    if context.api_version < BROKERS_FROM_VERSION:
        transaction = AddPartitionsToTxnTransaction(
            transactional_id=request.v3_and_below_transactional_id,
            producer_id=request.v3_and_below_producer_id,
            producer_epoch=request.v3_and_below_producer_epoch,
            topics=request.v3_and_below_topics,
        )
        return AddPartitionsToTxnResponse(results_by_topic_v3_and_below=(yield from _add(transaction, context, 0)))
    results = []
    for transaction in request.transactions:
        topics = yield from _add(transaction, context, EPOCH_BUMP_VERSION)
        results.append(AddPartitionsToTxnResult(transactional_id=transaction.transactional_id, topic_results=topics))
        yield
    return AddPartitionsToTxnResponse(results_by_transaction=results)


def _add(
    transaction: AddPartitionsToTxnTransaction, context: RequestContext, version: int
) -> Steps[list[AddPartitionsToTxnTopicResult]]:
    partitions = yield from flatten_partitions((topic.name, topic.partitions) for topic in transaction.topics)
    invalid = yield from map_in_steps(partitions, partial(_validate, context))
    errors: PartitionErrors
    if any(invalid):
        skipped = OperationNotAttempted()
        errors = {partition: error or skipped for partition, error in zip(partitions, invalid, strict=True)}
    else:
        producer = ProducerIdentity(transaction.producer_id, transaction.producer_epoch)
        request = AddPartitions(transaction.transactional_id, producer, partitions, transaction.verify_only)
        # All verifications of another broker share a connection, so one that waits would hold up the others.
        errors = yield from context.broker.transactions.add_partitions(
            request, version, waits_for_load=not context.is_from_broker
        )
    return (
        yield from group_by_topic(
            partitions,
            lambda one: AddPartitionsToTxnPartitionResult(
                partition_index=one.partition, partition_error_code=compatible_code(errors.get(one), context)
            ),
            lambda name, results: AddPartitionsToTxnTopicResult(name=name, results_by_partition=results),
        )
    )


def _validate(context: RequestContext, partition: TopicPartition) -> KafkaError | None:
    if context.api_version < BROKERS_FROM_VERSION and (
        partition.topic in INTERNAL_TOPICS or not context.allows(Operation.WRITE, Resource.TOPIC, partition.topic)
    ):
        return TopicAuthorizationFailed()
    topic = context.broker.find_topic(partition.topic)
    if topic is None or not 0 <= partition.partition < len(topic.partitions):
        return UnknownTopicOrPartition()
    return None
