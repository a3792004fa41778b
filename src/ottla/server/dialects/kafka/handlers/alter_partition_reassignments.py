"""AlterPartitionReassignments v0 and v1: change the replicas of partitions (KIP-455, KIP-860)."""

from collections.abc import Sequence
from functools import partial

from ottla.common.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from ottla.errors import KafkaError
from ottla.server.broker.metadata.reassign_partitions import RequestedReassignment
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.responses import RequestContext, Settled


def handle(request: AlterPartitionReassignmentsRequest, context: RequestContext) -> Steps[Settled]:
    if not request.topics:
        response = _response(request, ())
        response.error_message = ""
        return response
    requested = [
        RequestedReassignment(topic.name, partition.partition_index, partition.replicas)
        for topic in request.topics
        for partition in topic.partitions
    ]
    try:
        change = context.broker.administration.reassign_partitions(
            requested, allow_replication_factor_change=request.allow_replication_factor_change
        )
        results = yield from durably(audit.audited(context, change, partial(audit.reassigned, requested)))
    except KafkaError as error:
        return _response(request, [error] * len(requested))
    return _response(request, results)


def _response(
    request: AlterPartitionReassignmentsRequest, outcomes: Sequence[KafkaError | None]
) -> AlterPartitionReassignmentsResponse:
    response = AlterPartitionReassignmentsResponse(
        allow_replication_factor_change=request.allow_replication_factor_change, error_message=None
    )
    rows = iter(outcomes)
    for topic in request.topics:
        partitions = [_row(partition.partition_index, next(rows)) for partition in topic.partitions]
        response.responses.append(ReassignableTopicResponse(name=topic.name, partitions=partitions))
    return response


def _row(number: int, error: KafkaError | None) -> ReassignablePartitionResponse:
    row = ReassignablePartitionResponse(partition_index=number, error_message=None)
    if error is not None:
        row.error_code = error.code
        row.error_message = error.message  # null for NO_REASSIGNMENT_IN_PROGRESS, as in Kafka
    return row
