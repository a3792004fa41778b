"""AlterReplicaLogDirs v1 and v2: move partitions between log directories (KIP-113).

A partition that is listed twice gets one result, for the last directory.
"""

from ottla.common.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDirPartitionResult,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
)
from ottla.errors import NONE, KafkaError
from ottla.model import TopicPartition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext


def handle(request: AlterReplicaLogDirsRequest, context: RequestContext) -> Steps[AlterReplicaLogDirsResponse]:
    wanted = {
        TopicPartition(topic.name, number): directory.path
        for directory in request.dirs
        for topic in directory.topics
        for number in topic.partitions
    }
    topics: dict[str, AlterReplicaLogDirTopicResult] = {}
    for count, (partition, path) in enumerate(wanted.items(), 1):
        if count % ITEMS_PER_STEP == 0:
            yield
        topic = topics.setdefault(partition.topic, AlterReplicaLogDirTopicResult(topic_name=partition.topic))
        code = _move(context, path, partition)
        topic.partitions.append(AlterReplicaLogDirPartitionResult(partition_index=partition.partition, error_code=code))
    return AlterReplicaLogDirsResponse(results=list(topics.values()))


def _move(context: RequestContext, path: str, partition: TopicPartition) -> int:
    try:
        context.broker.administration.keep_log_in(path, partition)
    except KafkaError as error:
        return error_code(error)
    return NONE
