"""StreamsGroupDescribe v0 and v1, and StreamsGroupTopologyDescriptionUpdate v0.

Kafka stores descriptions of processor graphs only through a Java plugin. The responses are those of a Kafka without
one, which is its default; applications then never send a description.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from ottla.common.protocol.internal import streams_group_records as stored
from ottla.common.protocol.messages import streams_group_describe as wire
from ottla.common.protocol.messages.streams_group_describe import (
    StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse,
)
from ottla.common.protocol.messages.streams_group_topology_description_update import (
    StreamsGroupTopologyDescriptionUpdateRequest,
    StreamsGroupTopologyDescriptionUpdateResponse,
)
from ottla.errors import UnsupportedVersion
from ottla.server.broker.groups.streams.group import StreamsGroup
from ottla.server.broker.groups.streams.member import StreamsMember
from ottla.server.broker.groups.streams.tasks import Task, TaskOffsets, task_rows
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.handlers.group_descriptions import check_topics_visible, describe_each
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps

ASSIGNOR: Final = "sticky"
NOT_REQUESTED: Final = 0
NOT_STORED: Final = 1


def handle(request: StreamsGroupDescribeRequest, context: RequestContext) -> Steps[StreamsGroupDescribeResponse]:
    def describe(group_id: str) -> Steps[wire.DescribedGroup]:
        group = context.broker.groups.describe_streams(group_id).copy()
        check_topics_visible(group.topology.topics, context)
        members = yield from map_in_steps(sorted(group.members), lambda key: _member(group, group.members[key]))
        return wire.DescribedGroup(
            group_id=group_id,
            group_state=group.state_name,
            group_epoch=group.group_epoch,
            assignment_epoch=group.assignment_epoch,
            topology=_topology(group),
            members=members,
            topology_description_status=NOT_STORED if request.include_topology_description else NOT_REQUESTED,
            assignor_name=ASSIGNOR,
        )

    rows = yield from describe_each(request, context, wire.DescribedGroup, describe)
    return StreamsGroupDescribeResponse(groups=rows)


def handle_description_update(
    request: StreamsGroupTopologyDescriptionUpdateRequest, context: RequestContext
) -> StreamsGroupTopologyDescriptionUpdateResponse:
    return StreamsGroupTopologyDescriptionUpdateResponse(
        error_code=UnsupportedVersion.code, error_message="This broker does not store topology descriptions."
    )


def _topology(group: StreamsGroup) -> wire.Topology:
    partitions = {} if group.layout is None else group.layout.partitions
    return wire.Topology(
        epoch=group.topology.epoch,
        subtopologies=[
            wire.Subtopology(
                subtopology_id=key,
                source_topics=sorted(one.source_topics),
                repartition_sink_topics=sorted(one.repartition_sink_topics),
                state_changelog_topics=_topics(one.state_changelog_topics, partitions),
                repartition_source_topics=_topics(one.repartition_source_topics, partitions),
            )
            for key, one in sorted(group.topology.subtopologies.items())
        ],
    )


def _topics(topics: Iterable[stored.TopicInfo], partitions: Mapping[str, int]) -> list[wire.TopicInfo]:
    return [
        wire.TopicInfo(
            name=topic.name,
            partitions=partitions.get(topic.name, topic.partitions),
            replication_factor=topic.replication_factor,
            topic_configs=[wire.KeyValue(key=config.key, value=config.value) for config in topic.topic_configs],
        )
        for topic in sorted(topics, key=lambda topic: topic.name)
    ]


def _member(group: StreamsGroup, member: StreamsMember) -> wire.Member:
    return wire.Member(
        member_id=member.member_id,
        member_epoch=member.member_epoch,
        instance_id=member.instance_id,
        rack_id=member.rack_id,
        client_id=member.client_id,
        client_host=member.client_host,
        topology_epoch=member.topology_epoch,
        process_id=member.process_id,
        user_endpoint=None if member.endpoint is None else wire.Endpoint(**member.endpoint._asdict()),
        client_tags=[wire.KeyValue(key=key, value=value) for key, value in member.client_tags.items()],
        task_offsets=_offsets(group.task_offsets.get(member.member_id, {})),
        task_end_offsets=_offsets(group.task_end_offsets.get(member.member_id, {})),
        assignment=_assignment(member.assigned),
        target_assignment=_assignment(group.target_of(member.member_id)),
    )


def _offsets(offsets: TaskOffsets) -> list[wire.TaskOffset]:
    return [
        wire.TaskOffset(subtopology_id=task.subtopology_id, partition=task.partition, offset=offset)
        for task, offset in sorted(offsets.items())
    ]


def _assignment(tasks: Iterable[Task]) -> wire.Assignment:
    active, standby, warmup = task_rows(tasks, wire.TaskIds)
    return wire.Assignment(active_tasks=active, standby_tasks=standby, warmup_tasks=warmup)
