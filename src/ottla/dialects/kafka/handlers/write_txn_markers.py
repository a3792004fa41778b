"""WriteTxnMarkers v1 and v2: append markers, for a coordinator or to abort a hanging transaction (KIP-664)."""

from __future__ import annotations

from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.handlers.group_rows import code_of
from ottla.dialects.kafka.responses import RequestContext
from ottla.dialects.kafka.topic_partitions import flatten_partitions, group_by_topic
from ottla.model import ProducerIdentity, TxnMarker
from ottla.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)


def handle(request: WriteTxnMarkersRequest, context: RequestContext) -> Steps[WriteTxnMarkersResponse]:
    response = WriteTxnMarkersResponse()
    for requested in request.markers:
        response.markers.append((yield from _write(requested, context)))
        yield
    return response


def _write(requested: WritableTxnMarker, context: RequestContext) -> Steps[WritableTxnMarkerResult]:
    marker = TxnMarker(
        ProducerIdentity(requested.producer_id, requested.producer_epoch),
        requested.transaction_result,
        requested.coordinator_epoch,
        requested.transaction_version,
    )
    partitions = yield from flatten_partitions((topic.name, topic.partition_indexes) for topic in requested.topics)
    errors = yield from context.broker.participant.write_markers(marker, partitions)
    topics = yield from group_by_topic(
        partitions,
        lambda one: WritableTxnMarkerPartitionResult(
            partition_index=one.partition, error_code=code_of(errors.get(one))
        ),
        lambda name, results: WritableTxnMarkerTopicResult(name=name, partitions=results),
    )
    return WritableTxnMarkerResult(producer_id=requested.producer_id, topics=topics)
