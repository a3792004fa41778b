"""OffsetDelete v0: delete committed offsets, except for topics that the group is subscribed to (KIP-496)."""

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from ottla.errors import (
    KafkaError,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from ottla.model import TopicPartition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.audit import log_request
from ottla.server.dialects.kafka.handlers.group_rows import code_of
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: OffsetDeleteRequest, context: RequestContext) -> Steps[OffsetDeleteResponse]:
    response = OffsetDeleteResponse(topics=[_topic(topic) for topic in request.topics])
    known: list[TopicPartition] = []
    rows: list[OffsetDeleteResponsePartition] = []
    for topic in response.topics:
        found = context.broker.find_topic(topic.name)
        for row in topic.partitions:
            if not context.allows(Operation.READ, Resource.TOPIC, topic.name):
                row.error_code = TopicAuthorizationFailed.code
            elif found is None or not 0 <= row.partition_index < len(found.partitions):
                row.error_code = UnknownTopicOrPartition.code
            else:
                known.append(TopicPartition(topic.name, row.partition_index))
                rows.append(row)
    try:
        outcomes = yield from context.broker.groups.delete_offsets(request.group_id, known)
    except KafkaError as error:
        return OffsetDeleteResponse(error_code=error.code)
    for row, outcome in zip(rows, outcomes, strict=True):
        row.error_code = code_of(outcome)
    for topic in response.topics:
        if numbers := [row.partition_index for row in topic.partitions if not row.error_code]:
            log_request(context, "offsets deleted", group=request.group_id, topic=topic.name, partitions=numbers)
            yield
    return response


def _topic(requested: OffsetDeleteRequestTopic) -> OffsetDeleteResponseTopic:
    return OffsetDeleteResponseTopic(
        name=requested.name,
        partitions=[
            OffsetDeleteResponsePartition(partition_index=partition.partition_index)
            for partition in requested.partitions
        ],
    )
