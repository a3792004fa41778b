"""ListPartitionReassignments v0: ongoing reassignments (KIP-455).

Only a data directory taken from a larger cluster can have any.
"""

from collections.abc import Iterable, Iterator

from ottla.common.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    OngoingTopicReassignment,
)
from ottla.server.broker.metadata.image import MetadataView, PartitionImage
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: ListPartitionReassignmentsRequest, context: RequestContext) -> ListPartitionReassignmentsResponse:
    topics = [
        OngoingTopicReassignment(name=name, partitions=moving)
        for name, partitions in _requested(request, context.broker.image)
        if (moving := [_row(one) for one in partitions if one.adding_replicas or one.removing_replicas])
    ]
    return ListPartitionReassignmentsResponse(error_message=None, topics=topics)


def _requested(
    request: ListPartitionReassignmentsRequest, image: MetadataView
) -> Iterator[tuple[str, Iterable[PartitionImage]]]:
    if request.topics is None:
        for topic in image.topics():
            yield topic.name, topic.partitions
        return
    for requested in request.topics:
        found = image.topic(requested.name)
        if found is not None:
            numbers = dict.fromkeys(requested.partition_indexes)
            yield requested.name, [one for number in numbers if (one := found.find_partition(number)) is not None]


def _row(partition: PartitionImage) -> OngoingPartitionReassignment:
    return OngoingPartitionReassignment(
        partition_index=partition.partition,
        replicas=list(partition.replicas),
        adding_replicas=list(partition.adding_replicas),
        removing_replicas=list(partition.removing_replicas),
    )
