"""DescribeTopicPartitions v0: topics and their partitions, sorted and paginated (KIP-966).

A page ends at the partition limit, with a cursor to the next. An empty topic list means all topics. Authorized
operations are always included.
"""

from collections.abc import Sequence
from functools import partial

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.describe_topic_partitions import (
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
)
from ottla.errors import (
    InvalidRequest,
    InvalidTopicException,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.image import PartitionImage, TopicImage
from ottla.server.broker.metadata.topic_names import is_legal_topic_name
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.authorized_operations import authorized_operations
from ottla.server.dialects.kafka.handlers.metadata_cache import live_brokers, offline_replicas
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps


def handle(request: DescribeTopicPartitionsRequest, context: RequestContext) -> Steps[DescribeTopicPartitionsResponse]:
    broker = context.broker
    named = [topic.name for topic in request.topics]
    cursor = request.cursor
    if cursor is not None and (cursor.partition_index < 0 or (named and cursor.topic_name not in named)):
        return DescribeTopicPartitionsResponse(
            topics=[
                DescribeTopicPartitionsResponseTopic(error_code=InvalidRequest.code, name=name)
                for name in dict.fromkeys(named)
            ]
        )
    names = sorted(set(named) if named else broker.image.topic_names())
    if cursor is not None:
        names = [name for name in names if name >= cursor.topic_name]
    limit = min(request.response_partition_limit, broker.config.integer("max.request.partition.size.limit"))
    allowed = yield from map_in_steps(
        names, partial(context.allows, Operation.DESCRIBE, Resource.TOPIC, log=bool(named))
    )
    denied = {name for name, is_allowed in zip(names, allowed, strict=True) if not is_allowed}
    response = yield from _page([name for name in names if name not in denied], cursor, max(limit, 1), broker)

    def add_operations(row: DescribeTopicPartitionsResponseTopic) -> None:
        row.topic_authorized_operations = authorized_operations(context, Resource.TOPIC, row.name or "")

    yield from map_in_steps(response.topics, add_operations)
    if named:
        code = TopicAuthorizationFailed.code
        response.topics += [DescribeTopicPartitionsResponseTopic(error_code=code, name=name) for name in sorted(denied)]
    return response


def _page(
    names: list[str], cursor: Cursor | None, limit: int, broker: Broker
) -> Steps[DescribeTopicPartitionsResponse]:
    response = DescribeTopicPartitionsResponse()
    for count, name in enumerate(names, 1):
        if count % ITEMS_PER_STEP == 0:
            yield
        first = cursor.partition_index if cursor is not None and cursor.topic_name == name else 0
        if limit == 0:
            response.next_cursor = Cursor(topic_name=name, partition_index=first)
            return response
        topic = broker.image.topic(name)
        if topic is None:
            response.topics.append(_missing(name))
            continue
        shown = topic.partitions[first : first + limit]
        response.topics.append(_row(topic, shown, broker))
        limit -= len(shown)
        if first + len(shown) < len(topic.partitions):
            response.next_cursor = Cursor(topic_name=name, partition_index=first + len(shown))
            return response
    return response


def _missing(name: str) -> DescribeTopicPartitionsResponseTopic:
    error = UnknownTopicOrPartition if is_legal_topic_name(name) else InvalidTopicException
    return DescribeTopicPartitionsResponseTopic(error_code=error.code, name=name)


def _row(topic: TopicImage, shown: Sequence[PartitionImage], broker: Broker) -> DescribeTopicPartitionsResponseTopic:
    return DescribeTopicPartitionsResponseTopic(
        name=topic.name,
        topic_id=topic.topic_id,
        is_internal=topic.is_internal,
        partitions=[_partition(partition, broker) for partition in shown],
    )


def _partition(partition: PartitionImage, broker: Broker) -> DescribeTopicPartitionsResponsePartition:
    return DescribeTopicPartitionsResponsePartition(
        partition_index=partition.partition,
        leader_id=partition.leader,
        leader_epoch=partition.leader_epoch,
        replica_nodes=list(partition.replicas),
        isr_nodes=list(partition.isr),
        eligible_leader_replicas=list(partition.eligible_leader_replicas),
        last_known_elr=list(partition.last_known_elr),
        offline_replicas=offline_replicas(partition, live_brokers(broker.image)),
    )
