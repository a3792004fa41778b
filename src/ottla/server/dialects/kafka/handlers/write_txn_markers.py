"""WriteTxnMarkers v1 and v2: append markers, for a coordinator or to abort a hanging transaction (KIP-664)."""

from ottla.common.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from ottla.errors import KafkaError
from ottla.model import ProducerIdentity, TopicPartition, TxnMarker
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.audit import log_request
from ottla.server.dialects.kafka.handlers.group_rows import code_of
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.topic_partitions import flatten_partitions, group_by_topic

type _Outcomes = dict[TopicPartition, KafkaError | None]


def handle(request: WriteTxnMarkersRequest, context: RequestContext) -> Steps[WriteTxnMarkersResponse]:
    producers: dict[int, _Outcomes] = {}  # the response has one entry per producer, not per marker
    for requested in request.markers:
        if outcomes := (yield from _write(requested, context)):
            producers.setdefault(requested.producer_id, {}).update(outcomes)
        yield
    response = WriteTxnMarkersResponse()
    for producer_id, outcomes in producers.items():
        response.markers.append((yield from _result(producer_id, outcomes)))
        yield
    return response


def _write(requested: WritableTxnMarker, context: RequestContext) -> Steps[_Outcomes]:
    marker = TxnMarker(
        ProducerIdentity(requested.producer_id, requested.producer_epoch),
        requested.transaction_result,
        requested.coordinator_epoch,
        requested.transaction_version,
    )
    partitions = yield from flatten_partitions((topic.name, topic.partition_indexes) for topic in requested.topics)
    # Another broker's markers must stay in order, and a waiting one would hold up the responses to all later ones.
    errors = yield from context.broker.participant.write_markers(
        marker, partitions, waits_for_load=not context.is_from_broker
    )
    if not context.is_from_broker and (ended := [str(one) for one in partitions if errors.get(one) is None]):
        action = "transaction committed" if marker.is_commit else "transaction aborted"
        log_request(context, action, producer_id=requested.producer_id, partitions=",".join(ended))
    return {partition: errors.get(partition) for partition in partitions}


def _result(producer_id: int, outcomes: _Outcomes) -> Steps[WritableTxnMarkerResult]:
    topics = yield from group_by_topic(
        outcomes,
        lambda one: WritableTxnMarkerPartitionResult(partition_index=one.partition, error_code=code_of(outcomes[one])),
        lambda name, results: WritableTxnMarkerTopicResult(name=name, partitions=results),
    )
    return WritableTxnMarkerResult(producer_id=producer_id, topics=topics)
