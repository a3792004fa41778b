"""OffsetFetch v1 to v10: read committed offsets. From v8 for several groups, from v10 by topic id.

A missing offset or group yields -1 without an error. Version 1 has no group-level error field, so it reports such
errors on every partition (KAFKA-19246). The response waits until earlier commits are durable, so it never shows an
offset that a power loss could undo.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.broker.groups.group import MemberClaim
from ottla.broker.groups.offsets import NO_COMMITTED_OFFSET, CommittedOffset
from ottla.broker.runtime.time_slices import Steps
from ottla.broker.runtime.waiting import overlap
from ottla.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps
from ottla.errors import (
    GroupAuthorizationFailed,
    KafkaError,
    TopicAuthorizationFailed,
    UnknownTopicId,
    UnstableOffsetCommit,
)
from ottla.model import TopicPartition
from ottla.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)

GROUP_ERROR_FROM_VERSION: Final = 2
SEVERAL_GROUPS_FROM_VERSION: Final = 8
TOPIC_IDS_FROM_VERSION: Final = 10


def handle(request: OffsetFetchRequest, context: RequestContext) -> Steps[OffsetFetchResponse]:
    reader = _OffsetReader(context, require_stable=request.require_stable)
    if context.api_version >= SEVERAL_GROUPS_FROM_VERSION:
        results = yield from map_in_steps(request.groups, lambda one: OffsetFetchResponseGroup(group_id=one.group_id))
        yield from overlap(map(reader.fill, request.groups, results))
        return OffsetFetchResponse(groups=results)
    requested, result = _only_group(request), OffsetFetchResponseGroup()
    yield from reader.fill(requested, result)
    if result.error_code and context.api_version < GROUP_ERROR_FROM_VERSION:
        result.topics = yield from _refused_topics(requested.topics or (), result.error_code)
    return (yield from _old_response(result))


class _OffsetReader:
    """Reads the offsets that one request may see."""

    def __init__(self, context: RequestContext, *, require_stable: bool) -> None:
        self._broker = context.broker
        self._context = context
        self._version = context.api_version
        self._require_stable = require_stable

    def fill(self, requested: OffsetFetchRequestGroup, result: OffsetFetchResponseGroup) -> Steps[None]:
        claim = MemberClaim(requested.member_id or "", requested.member_epoch)
        try:
            if not self._context.allows(Operation.DESCRIBE, Resource.GROUP, requested.group_id):
                raise GroupAuthorizationFailed
            self._broker.groups.check_offset_fetch(requested.group_id, claim)
            topics = (
                self._all_topics(requested) if requested.topics is None else self._topics(requested, requested.topics)
            )
            result.topics = yield from topics
            yield from self._broker.groups.wait_durable(requested.group_id)
        except KafkaError as error:
            result.topics, result.error_code = [], error.code

    def _topics(
        self, requested: OffsetFetchRequestGroup, topics: Sequence[OffsetFetchRequestTopics]
    ) -> Steps[list[OffsetFetchResponseTopics]]:
        rows = []
        for topic in topics:
            rows.append((yield from self._topic(requested.group_id, topic)))
            if len(rows) % ITEMS_PER_STEP == 0:
                yield
        return rows

    def _topic(self, group_id: str, requested: OffsetFetchRequestTopics) -> Steps[OffsetFetchResponseTopics]:
        name: str | None = requested.name
        if self._version >= TOPIC_IDS_FROM_VERSION:
            name = self._broker.topic_name(requested.topic_id)
        if name is None:
            row = partial(_unknown_row, UnknownTopicId.code)
        elif self._context.allows(Operation.DESCRIBE, Resource.TOPIC, name):
            row = partial(self._partition, group_id, name)
        else:
            row = partial(_unknown_row, TopicAuthorizationFailed.code)
        rows = yield from map_in_steps(requested.partition_indexes, row)
        return OffsetFetchResponseTopics(name=requested.name, topic_id=requested.topic_id, partitions=rows)

    def _all_topics(self, requested: OffsetFetchRequestGroup) -> Steps[list[OffsetFetchResponseTopics]]:
        rows = []
        for name, partitions in list(self._broker.groups.committed_offsets(requested.group_id).items()):
            if not self._context.allows(Operation.DESCRIBE, Resource.TOPIC, name, log=False):
                continue
            topic = self._broker.find_topic(name)
            if topic is None and self._version >= TOPIC_IDS_FROM_VERSION:
                continue
            rows.append(
                OffsetFetchResponseTopics(
                    name=name,
                    topic_id=bytes(16) if topic is None else topic.topic_id,
                    partitions=(
                        yield from map_in_steps(list(partitions), partial(self._partition, requested.group_id, name))
                    ),
                )
            )
        return rows

    def _partition(self, group_id: str, topic: str, number: int) -> OffsetFetchResponsePartitions:
        groups = self._broker.groups
        partition = TopicPartition(topic, number)
        if self._require_stable and groups.is_offset_pending(group_id, partition):
            return _row(partition.partition, NO_COMMITTED_OFFSET, UnstableOffsetCommit.code)
        return _row(partition.partition, groups.committed_offset(group_id, partition) or NO_COMMITTED_OFFSET)


def _row(partition: int, committed: CommittedOffset, error_code: int = 0) -> OffsetFetchResponsePartitions:
    return OffsetFetchResponsePartitions(
        partition_index=partition,
        committed_offset=committed.offset,
        committed_leader_epoch=committed.leader_epoch,
        metadata=committed.metadata,
        error_code=error_code,
    )


def _unknown_row(error_code: int, partition: int) -> OffsetFetchResponsePartitions:
    return _row(partition, NO_COMMITTED_OFFSET, error_code)


def _only_group(request: OffsetFetchRequest) -> OffsetFetchRequestGroup:
    """Convert a request below v8 to the multi-group form."""
    topics = None
    if request.topics is not None:
        topics = [
            OffsetFetchRequestTopics(name=topic.name, partition_indexes=topic.partition_indexes)
            for topic in request.topics
        ]
    return OffsetFetchRequestGroup(group_id=request.group_id, topics=topics)


def _refused_topics(
    requested: Sequence[OffsetFetchRequestTopics], error_code: int
) -> Steps[list[OffsetFetchResponseTopics]]:
    topics = []
    for topic in requested:
        rows = yield from map_in_steps(topic.partition_indexes, partial(_unknown_row, error_code))
        topics.append(OffsetFetchResponseTopics(name=topic.name, partitions=rows))
    return topics


def _old_response(result: OffsetFetchResponseGroup) -> Steps[OffsetFetchResponse]:
    topics = []
    for topic in result.topics:
        rows = yield from map_in_steps(topic.partitions, _old_row)
        topics.append(OffsetFetchResponseTopic(name=topic.name, partitions=rows))
    return OffsetFetchResponse(error_code=result.error_code, topics=topics)


def _old_row(row: OffsetFetchResponsePartitions) -> OffsetFetchResponsePartition:
    return OffsetFetchResponsePartition(
        partition_index=row.partition_index,
        committed_offset=row.committed_offset,
        committed_leader_epoch=row.committed_leader_epoch,
        metadata=row.metadata,
        error_code=row.error_code,
    )
