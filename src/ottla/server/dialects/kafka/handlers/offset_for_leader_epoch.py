"""OffsetForLeaderEpoch v2 to v4: the end offset of a leader epoch, which clients use to detect log truncation."""

from functools import partial

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
)
from ottla.errors import KafkaError, TopicAuthorizationFailed
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps


def handle(request: OffsetForLeaderEpochRequest, context: RequestContext) -> Steps[OffsetForLeaderEpochResponse]:
    topics = []
    for topic in request.topics:
        rows = yield from map_in_steps(topic.partitions, partial(_row, context, topic.topic))
        topics.append(OffsetForLeaderTopicResult(topic=topic.topic, partitions=rows))
        if len(topics) % ITEMS_PER_STEP == 0:
            yield
    return OffsetForLeaderEpochResponse(topics=topics)


def _row(context: RequestContext, topic: str, requested: OffsetForLeaderPartition) -> EpochEndOffset:
    is_broker = context.allows(Operation.CLUSTER_ACTION, Resource.CLUSTER, log=False)
    if not (is_broker or context.allows(Operation.DESCRIBE, Resource.TOPIC, topic)):
        return EpochEndOffset(partition=requested.partition, error_code=TopicAuthorizationFailed.code)
    try:
        partition = context.broker.partition(topic, requested.partition)
        partition.check_leader_epoch(requested.current_leader_epoch)
        epoch, end_offset = partition.end_offset_for_epoch(requested.leader_epoch)
    except KafkaError as error:
        return EpochEndOffset(partition=requested.partition, error_code=error_code(error))
    return EpochEndOffset(partition=requested.partition, leader_epoch=epoch, end_offset=end_offset)
