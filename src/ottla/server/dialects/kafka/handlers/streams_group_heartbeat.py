"""StreamsGroupHeartbeat v0 and v1: join, stay in or leave a streams group (KIP-1071).

Missing internal topics are created with the member's permissions and quota. Tasks follow in a later heartbeat.
"""

from collections.abc import Mapping, Sized
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.internal import streams_group_records as stored
from ottla.common.protocol.messages import streams_group_heartbeat as wire
from ottla.common.protocol.messages.streams_group_heartbeat import (
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
)
from ottla.errors import InvalidRequest, KafkaError, TopicAlreadyExists, TopicAuthorizationFailed
from ottla.server.broker.groups.streams.endpoints import HostedPartitions
from ottla.server.broker.groups.streams.layout import MAX_TASKS
from ottla.server.broker.groups.streams.member import Endpoint
from ottla.server.broker.groups.streams.requests import StreamsHeartbeat, StreamsOutcome
from ottla.server.broker.groups.streams.status import StatusCode, summarize
from ottla.server.broker.groups.streams.tasks import Task, TaskOffsets, read_tasks, task_rows
from ottla.server.broker.groups.streams.topology import Topology, check_size
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka import audit
from ottla.server.dialects.kafka.handlers.create_topics import over_quota, unauthorized
from ottla.server.dialects.kafka.handlers.group_rows import client_host
from ottla.server.dialects.kafka.responses import RequestContext

CLIENT_TAGS_STATUS_FROM_VERSION: Final = 1
UNCHANGED: Final = -1


def handle(request: StreamsGroupHeartbeatRequest, context: RequestContext) -> Steps[StreamsGroupHeartbeatResponse]:
    try:
        topology = None if request.topology is None else _topology(request.topology)
        if topology and not all(context.allows(Operation.DESCRIBE, Resource.TOPIC, name) for name in topology.topics):
            return StreamsGroupHeartbeatResponse(error_code=TopicAuthorizationFailed.code)
        outcome = yield from context.broker.groups.streams_heartbeat(_heartbeat(request, topology, context))
    except KafkaError as error:
        return StreamsGroupHeartbeatResponse(error_code=error.code, error_message=str(error))
    response = _response(request.member_id, outcome, context.api_version)
    for status in response.status or ():
        if status.status_code == StatusCode.MISSING_INTERNAL_TOPICS:
            errors = yield from _create(list(outcome.missing_topics), context)
            if errors:
                reasons = summarize(f"{name} ({error!s:.500})" for name, error in errors.items())
                status.status_detail += f"; failed to create {reasons}"
    return response


def _create(topics: list[TopicSpec], context: RequestContext) -> Steps[dict[str, KafkaError]]:
    """Create the topics if the member may create all of them, and return the errors."""
    if denied := (yield from unauthorized(topics, context)):
        return denied
    try:
        throttled = yield from over_quota(topics, context, may_reject=True)
        admitted = [topic for topic in topics if topic.name not in throttled]
        change = context.broker.metadata.create_topics_in_steps(admitted)
        committed = yield from audit.audited(context, change, audit.created_topics)
    except KafkaError as error:
        return {topic.name: error for topic in topics}
    return throttled | {
        name: result
        for name, result in committed.result.items()
        if isinstance(result, KafkaError) and not isinstance(result, TopicAlreadyExists)
    }


# -- the request -------------------------------------------------------------------------------------------------------


def _heartbeat(
    request: StreamsGroupHeartbeatRequest, topology: Topology | None, context: RequestContext
) -> StreamsHeartbeat:
    endpoint, tags = request.user_endpoint, request.client_tags
    return StreamsHeartbeat(
        group_id=request.group_id,
        member_id=request.member_id,
        member_epoch=request.member_epoch,
        instance_id=request.instance_id,
        rack_id=request.rack_id,
        client_id=context.client_id or "",
        client_host=client_host(context),
        rebalance_timeout_ms=None if request.rebalance_timeout_ms == UNCHANGED else request.rebalance_timeout_ms,
        owned=_owned(request),
        topology=topology,
        process_id=request.process_id,
        endpoint=None if endpoint is None else Endpoint(endpoint.host, endpoint.port),
        endpoint_epoch=request.endpoint_information_epoch,
        client_tags=None if tags is None else {tag.key: tag.value for tag in tags},
        task_offsets=_offsets(request.task_offsets),
        task_end_offsets=_offsets(request.task_end_offsets),
        requests_shutdown=request.shutdown_application,
    )


def _owned(request: StreamsGroupHeartbeatRequest) -> frozenset[Task] | None:
    by_role = request.active_tasks, request.standby_tasks, request.warmup_tasks
    sent = [rows for rows in by_role if rows is not None]
    if not sent:
        return None
    if len(sent) != len(by_role):
        raise InvalidRequest("active, standby and warm-up tasks must be sent together")
    _check_task_count(sum(len(row.partitions) for rows in sent for row in rows))
    return read_tasks(*sent)


def _offsets(rows: list[wire.TaskOffset] | None) -> TaskOffsets | None:
    if rows is None:
        return None
    _check_task_count(len(rows))
    offsets = {Task(row.subtopology_id, row.partition): row.offset for row in rows}
    if len(offsets) != len(rows):
        raise InvalidRequest("the offset of a task is reported twice")
    return offsets


def _check_task_count(count: int) -> None:
    if count > MAX_TASKS:
        raise InvalidRequest(f"the member reports {count} tasks; the limit is {MAX_TASKS}")


def _topology(sent: wire.Topology) -> Topology:
    check_size(len(sent.subtopologies), sum(map(_topic_references, sent.subtopologies)))
    subtopologies = [_subtopology(one) for one in sent.subtopologies]
    topology = Topology(stored.StreamsGroupTopologyValue(epoch=sent.epoch, subtopologies=subtopologies))
    topology.check_names()
    return topology


def _topic_references(sent: wire.Subtopology) -> int:
    named: tuple[Sized, ...] = (
        sent.source_topics,
        sent.repartition_source_topics,
        sent.repartition_sink_topics,
        sent.state_changelog_topics,
    )
    joined = (len(group.source_topics) + len(group.repartition_source_topics) or 1 for group in sent.copartition_groups)
    return sum(map(len, named)) + sum(joined)


def _subtopology(sent: wire.Subtopology) -> stored.Subtopology:
    return stored.Subtopology(
        subtopology_id=sent.subtopology_id,
        source_topics=sent.source_topics,
        source_topic_regex=sent.source_topic_regex,
        state_changelog_topics=[_topic(topic) for topic in sent.state_changelog_topics],
        repartition_sink_topics=sent.repartition_sink_topics,
        repartition_source_topics=[_topic(topic) for topic in sent.repartition_source_topics],
        copartition_groups=[
            stored.CopartitionGroup(
                source_topics=group.source_topics,
                source_topic_regex=group.source_topic_regex,
                repartition_source_topics=group.repartition_source_topics,
            )
            for group in sent.copartition_groups
        ],
    )


def _topic(sent: wire.TopicInfo) -> stored.TopicInfo:
    return stored.TopicInfo(
        name=sent.name,
        partitions=sent.partitions,
        replication_factor=sent.replication_factor,
        topic_configs=[stored.TopicConfig(key=config.key, value=config.value) for config in sent.topic_configs],
    )


# -- the response ------------------------------------------------------------------------------------------------------


def _response(member_id: str, outcome: StreamsOutcome, version: int) -> StreamsGroupHeartbeatResponse:
    response = StreamsGroupHeartbeatResponse(
        member_id=member_id,
        member_epoch=outcome.member_epoch,
        heartbeat_interval_ms=outcome.heartbeat_interval_ms,
        task_offset_interval_ms=outcome.task_offset_interval_ms,
        acceptable_recovery_lag=outcome.acceptable_recovery_lag,
        status=[
            wire.Status(status_code=code, status_detail=detail)
            for code, detail in outcome.statuses
            if code is not StatusCode.MISSING_CLIENT_TAGS or version >= CLIENT_TAGS_STATUS_FROM_VERSION
        ],
        endpoint_information_epoch=outcome.endpoint_epoch,
        partitions_by_user_endpoint=None if outcome.endpoints is None else [_hosted(one) for one in outcome.endpoints],
    )
    if outcome.assigned is not None:
        response.active_tasks, response.standby_tasks, response.warmup_tasks = task_rows(outcome.assigned, wire.TaskIds)
    return response


def _hosted(hosted: HostedPartitions) -> wire.EndpointToPartitions:
    return wire.EndpointToPartitions(
        user_endpoint=wire.Endpoint(**hosted.endpoint._asdict()),
        active_partitions=_partitions(hosted.active),
        standby_partitions=_partitions(hosted.standby),
    )


def _partitions(topics: Mapping[str, list[int]]) -> list[wire.TopicPartition]:
    return [wire.TopicPartition(topic=topic, partitions=numbers) for topic, numbers in topics.items()]
