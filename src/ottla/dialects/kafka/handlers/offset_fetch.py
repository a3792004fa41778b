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
from ottla.broker.broker import Broker
from ottla.broker.groups.group import MemberClaim
from ottla.broker.groups.offsets import NO_COMMITTED_OFFSET, CommittedOffset
from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.responses import ITEMS_PER_STEP, DeferredResponse, RequestContext, Settled, map_in_steps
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


def handle(request: OffsetFetchRequest, context: RequestContext) -> Steps[Settled]:
    fetch = _Fetch(request, context)
    yield from fetch.find()
    return fetch.deferred


class _Fetch:
    """A request in progress. Its response is sent once the offsets of all its groups are durable."""

    __slots__ = (
        "_broker",
        "_context",
        "_requested",
        "_require_stable",
        "_results",
        "_version",
        "_waits_for",
        "deferred",
    )

    def __init__(self, request: OffsetFetchRequest, context: RequestContext) -> None:
        self._broker: Broker = context.broker
        self._context = context
        self._version = context.api_version
        self._require_stable = request.require_stable
        self.deferred = DeferredResponse()
        groups = request.groups if self._version >= SEVERAL_GROUPS_FROM_VERSION else [_only_group(request)]
        self._requested = groups
        self._results = [OffsetFetchResponseGroup(group_id=group.group_id) for group in groups]
        self._waits_for = len(groups) + 1

    def find(self) -> Steps[None]:
        """Find all offsets."""
        for number, (requested, result) in enumerate(zip(self._requested, self._results, strict=True), 1):
            yield from self._fetch_group(requested, result)
            if number % ITEMS_PER_STEP == 0:
                yield
        self._settle(None, None)

    def _fetch_group(self, requested: OffsetFetchRequestGroup, result: OffsetFetchResponseGroup) -> Steps[None]:
        claim = MemberClaim(requested.member_id or "", requested.member_epoch)
        try:
            if not self._context.allows(Operation.DESCRIBE, Resource.GROUP, requested.group_id):
                raise GroupAuthorizationFailed
            self._broker.groups.check_offset_fetch(requested.group_id, claim)
            topics = (
                self._all_topics(requested) if requested.topics is None else self._topics(requested, requested.topics)
            )
            result.topics = yield from topics
            self._broker.groups.when_durable(requested.group_id, lambda error: self._settle(result, error))
        except KafkaError as error:
            self._settle(result, error)

    def _settle(self, result: OffsetFetchResponseGroup | None, error: KafkaError | None) -> None:
        if result is not None and error is not None:
            result.topics = []
            result.error_code = error.code
        self._waits_for -= 1
        if not self._waits_for:
            self.deferred.continue_with(self._response())

    def _response(self) -> Steps[OffsetFetchResponse]:
        if self._version >= SEVERAL_GROUPS_FROM_VERSION:
            return OffsetFetchResponse(groups=self._results)
        result = self._results[0]
        if result.error_code and self._version < GROUP_ERROR_FROM_VERSION:
            result.topics = yield from _refused_topics(self._requested[0].topics or (), result.error_code)
        return (yield from _old_response(result))

    # -- rows -----------------------------------------------------------------------------------------------------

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
