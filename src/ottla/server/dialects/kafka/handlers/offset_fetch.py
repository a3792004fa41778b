"""OffsetFetch v1 to v10: read committed offsets. From v8 for several groups, from v10 by topic id.

A missing offset or group yields -1 without an error. Version 1 has no group-level error field, so it reports such
errors on every partition (KAFKA-19246). The response waits until earlier commits are durable, so it never shows an
offset that a power loss could undo.

For a partition that the request names, a group in `ottla.required.groups` gets at least the log start offset. Its
consumers therefore never apply their reset policy when they start.

A request for all topics gets the stored offsets unchanged, so that a program can tell what a group has committed and
what it has missed. Kafka's Java client is the exception, because `--reset-offsets --to-current` commits the end of each
partition that the response lacks, and so would skip the backlog. Where a required group has no offset, that client gets
the log start offset with the metadata `NOT_COMMITTED`.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.offset_fetch import (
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
from ottla.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    GroupAuthorizationFailed,
    KafkaError,
    TopicAuthorizationFailed,
    UnknownTopicId,
    UnstableOffsetCommit,
)
from ottla.model import NO_OFFSET, TopicPartition
from ottla.server.broker.groups.group import GroupType, MemberClaim
from ottla.server.broker.groups.offsets import NO_COMMITTED_OFFSET, CommittedOffset
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import overlap
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext, map_in_steps

GROUP_ERROR_FROM_VERSION: Final = 2
SEVERAL_GROUPS_FROM_VERSION: Final = 8
TOPIC_IDS_FROM_VERSION: Final = 10

JAVA_CLIENT: Final = "apache-kafka-java"
NOT_COMMITTED: Final = "ottla.not.committed"


def handle(request: OffsetFetchRequest, context: RequestContext) -> Steps[OffsetFetchResponse]:
    if context.is_from_broker:
        return (yield from _all_positions(request.groups[0].topics or (), context))
    reader = _OffsetReader(context, require_stable=request.require_stable)
    if context.api_version >= SEVERAL_GROUPS_FROM_VERSION:
        results = yield from map_in_steps(request.groups, lambda one: OffsetFetchResponseGroup(group_id=one.group_id))
        yield from overlap(map(reader.fill, request.groups, results, strict=False))
        return OffsetFetchResponse(groups=results)
    requested, result = _only_group(request), OffsetFetchResponseGroup()
    yield from reader.fill(requested, result)
    if result.error_code and context.api_version < GROUP_ERROR_FROM_VERSION:
        result.topics = yield from _refused_topics(requested.topics or (), result.error_code)
    return (yield from _old_response(result))


def _all_positions(topics: Sequence[OffsetFetchRequestTopics], context: RequestContext) -> Steps[OffsetFetchResponse]:
    """Serve `Peers.positions`: one entry for each position of any group, and one with an error if some are missing."""
    partitions = [
        topic.partitions[number]
        for wanted in topics
        if (topic := context.broker.find_topic_by_id(wanted.topic_id)) is not None
        for number in wanted.partition_indexes
        if number < len(topic.partitions)
    ]
    found = yield from context.broker.coordinators.unread.positions.durable(partitions)
    entries = [] if found.is_complete else [OffsetFetchResponseGroup(error_code=CoordinatorNotAvailable.code)]
    for partition in partitions:
        for group_id, offset in found.of(partition).items():
            row = _row(partition.topic_partition.partition, CommittedOffset(offset))
            rows = OffsetFetchResponseTopics(topic_id=partition.topic_id, partitions=[row])
            entries.append(OffsetFetchResponseGroup(group_id=group_id, topics=[rows]))
        yield
    return OffsetFetchResponse(groups=entries)


class _OffsetReader:
    """Reads the offsets that one request may see."""

    def __init__(self, context: RequestContext, *, require_stable: bool) -> None:
        self._broker = context.broker
        self._context = context
        self._starts = context.broker.coordinators.unread.starts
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
            starts = yield from self._starts.find(group_id, name, requested.partition_indexes)
            row = partial(self._partition, group_id, name, starts, "")
        else:
            row = partial(_unknown_row, TopicAuthorizationFailed.code)
        rows = yield from map_in_steps(requested.partition_indexes, row)
        return OffsetFetchResponseTopics(name=requested.name, topic_id=requested.topic_id, partitions=rows)

    def _all_topics(self, requested: OffsetFetchRequestGroup) -> Steps[list[OffsetFetchResponseTopics]]:
        group_id = requested.group_id
        group = self._broker.groups.find(group_id)
        is_share = group is not None and group.group_type == GroupType.SHARE  # its positions are no committed offsets
        adds_starts = self._context.client_software == JAVA_CLIENT and not is_share
        required = dict.fromkeys(self._starts.topics_of(group_id) if adds_starts else ())
        rows = []
        for name in dict.fromkeys([*self._broker.groups.committed_offsets(group_id), *required]):
            if not self._context.allows(Operation.DESCRIBE, Resource.TOPIC, name, log=False):
                continue
            topic = self._broker.find_topic(name)
            if topic is None and self._version >= TOPIC_IDS_FROM_VERSION:
                continue
            topic_id = bytes(16) if topic is None else topic.topic_id
            partitions = yield from self._all_partitions(group_id, name, is_required=name in required)
            rows.append(OffsetFetchResponseTopics(name=name, topic_id=topic_id, partitions=partitions))
        return rows

    def _all_partitions(
        self, group_id: str, topic: str, *, is_required: bool
    ) -> Steps[list[OffsetFetchResponsePartitions]]:
        stored = dict(self._broker.groups.committed_offsets(group_id).get(topic, {}))
        numbers = range(len(self._broker.partitions_of(topic)) if is_required else 0)
        uncommitted = (number for number in numbers if stored.get(number, NO_COMMITTED_OFFSET).offset < 0)
        starts = yield from self._starts.find(group_id, topic, uncommitted)
        row = partial(self._partition, group_id, topic, starts, NOT_COMMITTED)
        return (yield from map_in_steps(list(dict.fromkeys([*stored, *starts])), row))

    def _partition(
        self, group_id: str, topic: str, starts: Mapping[int, int | None], start_metadata: str, number: int
    ) -> OffsetFetchResponsePartitions:
        groups = self._broker.groups
        partition = TopicPartition(topic, number)
        if self._require_stable and groups.is_offset_pending(group_id, partition):
            return _row(partition.partition, NO_COMMITTED_OFFSET, UnstableOffsetCommit.code)
        committed = groups.committed_offset(group_id, partition) or NO_COMMITTED_OFFSET
        start = starts.get(number, NO_OFFSET)
        if start is None and committed.offset < 0:
            # The database is unavailable. Every client retries this error, whereas -1 could make it skip the backlog.
            raise CoordinatorLoadInProgress
        if start is not None and start != NO_OFFSET and committed.offset < start:
            committed = CommittedOffset(start, metadata=start_metadata)
        return _row(number, committed)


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
