"""OffsetCommit and OffsetFetch, shared by the consumer and the admin client."""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final, NamedTuple

from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from ottla.common.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
)
from ottla.errors import KafkaError, UnknownTopicId, UnknownTopicOrPartition, error_for_code
from ottla.model import NO_OFFSET, ZERO_TOPIC_ID, TopicId, TopicPartition
lazy from ottla.client.group.coordinator import CoordinatorLink

REQUIRE_STABLE_FROM: Final = 7
BATCHED_GROUPS_FROM: Final = 8
TOPIC_IDS_FROM: Final = 10
FINISHED_LIST_PREFIX: Final = "ottla-finished-1:"
"""Begins the metadata in which `Consumer.process` lists the records that are finished beyond the offset."""
_UNKNOWN: Final = (UnknownTopicOrPartition, UnknownTopicId)
"""Either the topic has been deleted, or the coordinator's metadata is stale. A metadata refresh shows which."""


class OffsetAndMetadata(NamedTuple):
    """A committed position.

    Attributes:
        offset: The next offset to read.
        leader_epoch: The leader epoch of the preceding record, or -1.
        metadata: Application text stored with the offset.
    """

    offset: int
    leader_epoch: int = -1
    metadata: str = ""


@dataclass(frozen=True, slots=True)
class MemberIdentity:
    """The member that commits. The defaults identify a non-member, such as an admin client."""

    member_id: str = ""
    epoch: int = -1
    """The generation (classic) or member epoch (KIP-848)."""
    instance_id: str | None = None


NON_MEMBER: Final = MemberIdentity()
type CommitResults = dict[TopicPartition, "KafkaError | None"]


class GroupMetadata(NamedTuple):
    """A consumer's group and member identity, by which the coordinator fences transactional commits (KIP-447)."""

    group_id: str
    member: MemberIdentity = NON_MEMBER


type OnEnd = Callable[[Callable[[bool], None]], None]
"""Takes a function to call when the open transaction has ended, with whether it has committed."""


class GroupMetadataWithEpochs(GroupMetadata):
    """Lets a transaction treat offsets as the consumer's own commit would: hold them back, and add leader epochs.

    It is a subclass so that the tuple keeps its two fields. A copy, or a pickled one, does neither.
    """

    hold_back: Callable[
        [Mapping[TopicPartition, OffsetAndMetadata], OnEnd], Awaitable[Mapping[TopicPartition, OffsetAndMetadata]]
    ]
    with_epoch: Callable[[TopicPartition, OffsetAndMetadata], OffsetAndMetadata]
    cluster_id: str | None
    """The epochs mean nothing in another cluster."""

    def __reduce__(self) -> tuple[type[GroupMetadata], tuple[str, MemberIdentity]]:
        return GroupMetadata, (self.group_id, self.member)


HANDLER_GROUP: Final[ContextVar[GroupMetadataWithEpochs | None]] = ContextVar("handler_group", default=None)
"""Set in the handlers of `Consumer.process`, whose transactions may name their group by its id alone."""


def with_metadata(offsets: Mapping[TopicPartition, int | OffsetAndMetadata]) -> dict[TopicPartition, OffsetAndMetadata]:
    """Wrap plain offsets in `OffsetAndMetadata`. Raises `ValueError` for one that would read as no commit."""
    wrapped = {
        key: one if isinstance(one, OffsetAndMetadata) else OffsetAndMetadata(one) for key, one in offsets.items()
    }
    for partition, one in wrapped.items():
        if one.offset < NO_OFFSET:
            raise ValueError(f"the offset of {partition} is {one.offset}; expected at least 0, or -1 for none")
    return wrapped


def without_lists(offsets: Mapping[TopicPartition, OffsetAndMetadata]) -> dict[TopicPartition, OffsetAndMetadata]:
    """Return the offsets with only the application's own metadata."""
    return {
        partition: one._replace(metadata="") if one.metadata.startswith(FINISHED_LIST_PREFIX) else one
        for partition, one in offsets.items()
    }


async def commit_offsets(
    link: CoordinatorLink,
    offsets: Mapping[TopicPartition, OffsetAndMetadata],
    identity: MemberIdentity = NON_MEMBER,
    topic_ids: Mapping[TopicPartition, TopicId] = frozendict(),
) -> CommitResults:
    """Commit offsets and return each partition's error or None. Raises errors of the whole request.

    An offset with an entry in `topic_ids` is not committed to a later topic of the same name.
    """
    if not offsets:
        return {}
    attempt = 0
    async with link.cluster.time_limit() as deadline:
        while True:
            try:
                return await _commit_once(link, offsets, identity, topic_ids, deadline)
            except KafkaError as error:
                attempt += 1
                await link.pause_after(error, attempt, deadline)


async def _commit_once(
    link: CoordinatorLink,
    offsets: Mapping[TopicPartition, OffsetAndMetadata],
    identity: MemberIdentity,
    topic_ids: Mapping[TopicPartition, TopicId],
    deadline: float,
) -> CommitResults:
    """Return the partitions' results, or raise the first that calls for a retry."""
    connection = await link.connection(deadline=deadline)
    version = connection.version_for(ApiKey.OFFSET_COMMIT)
    ids = await _topic_ids(link.cluster, {partition.topic for partition in offsets}, version)
    topics: defaultdict[str, list[OffsetCommitRequestPartition]] = defaultdict(list)
    deleted: CommitResults = {}
    for partition, committed in offsets.items():
        if topic_ids.get(partition, ZERO_TOPIC_ID) not in (ZERO_TOPIC_ID, topic_id_of(link.cluster, partition.topic)):
            deleted[partition] = UnknownTopicOrPartition(f"cannot commit: the topic of {partition} has been deleted")
            continue
        topics[partition.topic].append(
            OffsetCommitRequestPartition(
                partition_index=partition.partition,
                committed_offset=committed.offset,
                committed_leader_epoch=committed.leader_epoch,
                committed_metadata=committed.metadata,
            )
        )
    if not topics:
        return deleted
    request = OffsetCommitRequest(
        group_id=link.key,
        generation_id_or_member_epoch=identity.epoch,
        member_id=identity.member_id,
        group_instance_id=identity.instance_id,
        topics=[
            OffsetCommitRequestTopic(name=name, topic_id=ids.get(name, ZERO_TOPIC_ID), partitions=rows)
            for name, rows in topics.items()
        ],
    )
    response = await connection.send(ApiKey.OFFSET_COMMIT, request, _usable(version, ids, topics), None)
    assert isinstance(response, OffsetCommitResponse)
    names: dict[bytes, str] = {topic_id: name for name, topic_id in ids.items()}
    results = {
        TopicPartition(names.get(topic.topic_id, topic.name), row.partition_index): error_for_code(row.error_code)
        for topic in response.topics
        for row in topic.partitions
    }
    if not any(results.values()):
        link.cluster.progress.note()
    if unknown := [partition.topic for partition, error in results.items() if isinstance(error, _UNKNOWN)]:
        link.cluster.want(unknown)
        await link.cluster.refresh()
    for partition, error in results.items():
        current = topic_id_of(link.cluster, partition.topic)
        exists = link.cluster.partition_info(partition) is not None and ids.get(partition.topic, current) == current
        if error is not None and error.retriable and (exists or not isinstance(error, _UNKNOWN)):
            raise error
    return deleted | results


async def fetch_committed(
    link: CoordinatorLink,
    partitions: Iterable[TopicPartition] | None,
    *,
    require_stable: bool = True,
) -> dict[TopicPartition, OffsetAndMetadata]:
    """Return the committed offsets of these partitions (all if None), omitting partitions without one.

    `require_stable` waits for pending transactional commits (KIP-447). Raises group and partition errors.
    """
    found = await fetch_offsets(link, partitions, require_stable=require_stable)
    return {partition: one for partition, one in found.items() if one.offset >= 0}


async def fetch_offsets(
    link: CoordinatorLink, partitions: Iterable[TopicPartition] | None, *, require_stable: bool
) -> dict[TopicPartition, OffsetAndMetadata]:
    """Like `fetch_committed`, but include the offset -1, which can have metadata too."""
    wanted = None if partitions is None else list(partitions)
    attempt = 0
    async with link.cluster.time_limit() as deadline:
        while True:
            try:
                return await _fetch_once(link, wanted, deadline, require_stable=require_stable)
            except KafkaError as error:
                if isinstance(
                    error, UnknownTopicId
                ):  # a topic that the refresh does not find is then requested by name
                    link.cluster.refresh_soon()
                attempt += 1
                await link.pause_after(error, attempt, deadline)


async def _fetch_once(
    link: CoordinatorLink,
    partitions: list[TopicPartition] | None,
    deadline: float,
    *,
    require_stable: bool,
) -> dict[TopicPartition, OffsetAndMetadata]:
    connection = await link.connection(deadline=deadline)
    version = connection.version_for(ApiKey.OFFSET_FETCH)
    topics: defaultdict[str, list[int]] = defaultdict(list)
    for partition in partitions or ():
        topics[partition.topic].append(partition.partition)
    ids = await _topic_ids(link.cluster, topics, version)
    version = min(version, TOPIC_IDS_FROM - 1) if partitions is None else _usable(version, ids, topics)
    if version >= BATCHED_GROUPS_FROM:
        group = OffsetFetchRequestGroup(
            group_id=link.key,
            topics=None
            if partitions is None
            else [
                OffsetFetchRequestTopics(name=name, topic_id=ids.get(name, ZERO_TOPIC_ID), partition_indexes=numbers)
                for name, numbers in topics.items()
            ],
        )
        request = OffsetFetchRequest(groups=[group], require_stable=require_stable)
    else:
        rows = [OffsetFetchRequestTopic(name=name, partition_indexes=numbers) for name, numbers in topics.items()]
        request = OffsetFetchRequest(group_id=link.key, topics=None if partitions is None else rows)
        request.require_stable = require_stable and version >= REQUIRE_STABLE_FROM
    response = await connection.send(ApiKey.OFFSET_FETCH, request, version, None)
    assert isinstance(response, OffsetFetchResponse)
    return _read(response, {topic_id: name for name, topic_id in ids.items()})


def _read(response: OffsetFetchResponse, names: Mapping[bytes, str]) -> dict[TopicPartition, OffsetAndMetadata]:
    raise_error(response.groups[0].error_code if response.groups else response.error_code)
    found: dict[TopicPartition, OffsetAndMetadata] = {}
    for topic in response.groups[0].topics if response.groups else ():
        name = names.get(topic.topic_id, topic.name)
        for row in topic.partitions:
            committed = OffsetAndMetadata(row.committed_offset, row.committed_leader_epoch, row.metadata or "")
            _take(found, TopicPartition(name, row.partition_index), row.error_code, committed)
    for older in response.topics:
        for single in older.partitions:
            committed = OffsetAndMetadata(single.committed_offset, single.committed_leader_epoch, single.metadata or "")
            _take(found, TopicPartition(older.name, single.partition_index), single.error_code, committed)
    return found


def _take(
    found: dict[TopicPartition, OffsetAndMetadata],
    partition: TopicPartition,
    error_code: int,
    committed: OffsetAndMetadata,
) -> None:
    error = error_for_code(error_code)
    if error is not None and not isinstance(error, UnknownTopicOrPartition):
        raise error
    if error is None:
        found[partition] = committed


def topic_id_of(cluster: Cluster, name: str) -> TopicId:
    """Return a topic's id from the cached metadata; zero if the topic is missing or the cluster has no ids."""
    topic = cluster.topics.get(name)
    return ZERO_TOPIC_ID if topic is None else topic.topic_id


async def _topic_ids(cluster: Cluster, names: Iterable[str], version: int) -> dict[str, TopicId]:
    """Return the known topic ids, or none if this version uses names."""
    if version < TOPIC_IDS_FROM:
        return {}
    await cluster.load_topics(names)
    known = {name: topic for name in names if (topic := cluster.topics.get(name)) is not None}
    return {name: topic.topic_id for name, topic in known.items() if topic.topic_id != ZERO_TOPIC_ID}


def _usable(version: int, ids: Mapping[str, TopicId], names: Iterable[str]) -> int:
    """Fall back to a version with topic names if a topic has no id."""
    return version if all(name in ids for name in names) else min(version, TOPIC_IDS_FROM - 1)
