"""Measures the lag of one group, or of many groups in a few requests."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import batched
from typing import Final, NamedTuple

from ottla.client.admin.controller import call_all_brokers
from ottla.client.errors import ConnectionLost
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.offsets import BATCHED_GROUPS_FROM, TOPIC_IDS_FROM, fetch_committed
from ottla.client.network.cluster import Cluster
from ottla.client.network.time_limits import Progress
from ottla.client.requests.list_offsets import available_offsets
from ottla.common.health.lag import partition_lag, sum_lags
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse
from ottla.common.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse
from ottla.errors import GroupIdNotFound, KafkaError, UnknownTopicOrPartition, UnsupportedVersion
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition
lazy from ottla.client.admin.share_groups import ShareGroups

GROUPS_PER_REQUEST: Final = 50


class PartitionLag(NamedTuple):
    """A group's progress in one partition. `lag` is None without a commit or if the partition is unavailable."""

    partition: TopicPartition
    committed: int | None
    beginning: int | None
    high_watermark: int | None
    lag: int | None
    metadata: str = ""

    @property
    def is_available(self) -> bool:
        """Whether the partition's leader reported its offsets."""
        return self.stored is not None

    @property
    def stored(self) -> range | None:
        """The offsets that the partition holds, or None if it is unavailable."""
        if self.beginning is None or self.high_watermark is None:
            return None
        return range(self.beginning, self.high_watermark)

    @property
    def unread(self) -> int | None:
        """The lag, or without a commit all the records that the partition holds."""
        return None if self.stored is None else self.count_unread(self.stored)

    def count_unread(self, offsets: range) -> int:
        """Return at most how many of these offsets the group has not finished.

        Args:
            offsets: Offsets that the partition holds.
        """
        count = len(range(max(offsets.start, self.committed or 0), offsets.stop))
        return count if self.lag is None else min(count, self.lag)  # a share group finishes jobs out of order


@dataclass(frozen=True, slots=True)
class GroupLag:
    """A group's progress in the partitions where it has an offset, or the `error` from fetching its offsets."""

    group_id: str
    group_type: str
    state: str
    partitions: Sequence[PartitionLag]
    error: KafkaError | None = None

    @property
    def lag(self) -> int | None:
        """The result of `total_lag` for `partitions`."""
        return total_lag(self.partitions)

    @property
    def topics(self) -> list[str]:
        """The topics of `partitions`, sorted."""
        return sorted({row.partition.topic for row in self.partitions})


def total_lag(partitions: Iterable[PartitionLag]) -> int | None:
    """Add up a group's lag.

    Args:
        partitions: The result of `Groups.lag`.

    Returns:
        The sum over partitions with a committed offset, or None if there are none or one of them is unavailable.
    """
    return sum_lags(row.lag for row in partitions if row.committed is not None)


def without_position(cluster: Cluster, rows: Sequence[PartitionLag]) -> set[TopicPartition]:
    """Return the partitions of a group's topics that `total_lag` leaves out, also those that nobody is assigned."""
    partitions = {row.partition for row in rows}
    for name in {partition.topic for partition in partitions} & cluster.topics.keys():
        partitions.update(TopicPartition(name, row.partition) for row in cluster.topics[name].partitions)
    return partitions - {row.partition for row in rows if row.committed is not None}


class _Position(NamedTuple):
    offset: int | None = None
    metadata: str = ""
    unfinished: int | None = None


type _Positions = dict[TopicPartition, _Position]


class _LogBounds(NamedTuple):
    """The log start offsets and high watermarks of available partitions, and the topics that no longer exist."""

    starts: Mapping[TopicPartition, int]
    ends: Mapping[TopicPartition, int]
    deleted: set[str]

    @classmethod
    async def fetch(cls, cluster: Cluster, partitions: set[TopicPartition]) -> _LogBounds:
        topics = {partition.topic for partition in partitions}
        if any(cluster.leader_of(partition) is None for partition in partitions):
            cluster.update(await cluster.ask_metadata(sorted(topics)))
        starts = await available_offsets(cluster, partitions, EARLIEST_TIMESTAMP)
        ends = await available_offsets(cluster, starts, LATEST_TIMESTAMP)
        deleted = {name for name in topics if isinstance(cluster.topic_errors.get(name), UnknownTopicOrPartition)}
        return cls(starts, ends, deleted)

    def measure(self, positions: _Positions, also: Iterable[TopicPartition] = ()) -> list[PartitionLag]:
        rows = []
        for partition in sorted({*also, *(key for key in positions if key.topic not in self.deleted)}):
            offset, metadata, unfinished = positions.get(partition) or _Position()
            start, end, lag = self.starts.get(partition), self.ends.get(partition), None
            if offset is not None and start is not None and end is not None:
                lag = partition_lag(offset, start, end, unfinished)
            rows.append(PartitionLag(partition, offset, start, end, lag, metadata))
        return rows


async def measure_group(cluster: Cluster, group_id: str, also: Sequence[TopicPartition]) -> list[PartitionLag]:
    """Implement `Groups.lag`."""
    positions = await _positions_of_group(cluster, group_id)
    return (await _LogBounds.fetch(cluster, {*positions, *also})).measure(positions, also)


async def measure_whole_topics(cluster: Cluster, group_id: str, also: Iterable[str]) -> list[PartitionLag]:
    """Measure a group in every partition of the topics in which it has an offset, and of the topics in `also`."""
    positions = await _positions_of_group(cluster, group_id)
    topics = sorted({*also, *(partition.topic for partition in positions)})
    if topics:
        cluster.update(await cluster.ask_metadata(topics))  # a topic may have grown
    partitions = {
        TopicPartition(name, row.partition)
        for name in topics
        if name in cluster.topics and name not in cluster.topic_errors
        for row in cluster.topics[name].partitions
    }
    return (await _LogBounds.fetch(cluster, {*positions, *partitions})).measure(positions, partitions)


async def _positions_of_group(cluster: Cluster, group_id: str) -> _Positions:
    positions = await _committed_positions(cluster, group_id)
    if not positions:
        with suppress(GroupIdNotFound, UnsupportedVersion):
            positions = await _share_positions(cluster, group_id)
    return positions


async def measure_without_commits(cluster: Cluster, partitions: Sequence[TopicPartition]) -> list[PartitionLag]:
    """Return the rows of a group that has no offsets. No coordinator is asked."""
    return (await _LogBounds.fetch(cluster, set(partitions))).measure({}, partitions)


async def measure_groups(cluster: Cluster, topic: str | None) -> list[GroupLag]:
    """Implement `Groups.list_lags`."""
    responses = await call_all_brokers(cluster, ApiKey.LIST_GROUPS, ListGroupsRequest(), ListGroupsResponse)
    listed = {group.group_id: group for response in responses.values() for group in response.groups}
    results: dict[str, _Positions | KafkaError] = {}
    for node_id, response in responses.items():
        for chunk in batched(response.groups, GROUPS_PER_REQUEST):
            results |= await _positions_of(cluster, node_id, chunk)
    errors = {name: result for name, result in results.items() if isinstance(result, KafkaError)}
    positions = {
        name: {key: one for key, one in result.items() if topic in (None, key.topic)}
        for name, result in results.items()
        if not isinstance(result, KafkaError)
    }
    bounds = await _LogBounds.fetch(cluster, {key for group in positions.values() for key in group})
    return [
        GroupLag(name, _type_of(group), group.group_state, bounds.measure(positions.get(name, {})), errors.get(name))
        for name, group in sorted(listed.items())
        if topic is None or name in errors or positions[name]
    ]


def _type_of(group: ListedGroup) -> str:
    return group.group_type.lower() or "classic"


async def _positions_of(
    cluster: Cluster, node_id: int, groups: Sequence[ListedGroup]
) -> dict[str, _Positions | KafkaError]:
    """Try one request for all groups of a coordinator, then fetch the remaining ones singly, with retries."""
    is_share = {group.group_id: _type_of(group) == "share" for group in groups}
    results: dict[str, _Positions | KafkaError] = {}
    progress = Progress()

    async def fetch(name: str) -> None:
        try:
            results[name] = await (_share_positions if is_share[name] else _committed_positions)(cluster, name)
            progress.note()
        except KafkaError as error:
            results[name] = error

    try:
        async with cluster.time_limit(progress=progress):
            with suppress(KafkaError):
                results |= await _batched_positions(cluster, node_id, [name for name in is_share if not is_share[name]])
            await asyncio.gather(*map(fetch, is_share.keys() - results.keys()))
    except ConnectionLost as overdue:
        return {name: results.get(name, overdue) for name in is_share}
    return results


async def _batched_positions(cluster: Cluster, node_id: int, names: Sequence[str]) -> dict[str, _Positions]:
    connection = await cluster.connection_to(node_id)
    version = connection.version_for(ApiKey.OFFSET_FETCH, TOPIC_IDS_FROM - 1)
    if version < BATCHED_GROUPS_FROM or not names:
        return {}
    request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id=name, topics=None) for name in names])
    response = await connection.send(ApiKey.OFFSET_FETCH, request, version)
    assert isinstance(response, OffsetFetchResponse)
    return {
        group.group_id: {
            TopicPartition(topic.name, row.partition_index): _Position(row.committed_offset, row.metadata or "")
            for topic in group.topics
            for row in topic.partitions
            if row.committed_offset >= 0
        }
        for group in response.groups
        if not group.error_code and not any(row.error_code for topic in group.topics for row in topic.partitions)
    }


async def _committed_positions(cluster: Cluster, group_id: str) -> _Positions:
    committed = await fetch_committed(CoordinatorLink(cluster, group_id), None, require_stable=False)
    return {partition: _Position(one.offset, one.metadata) for partition, one in committed.items()}


async def _share_positions(cluster: Cluster, group_id: str) -> _Positions:
    offsets = await ShareGroups(cluster).offsets(group_id)
    return {partition: _Position(one.start_offset, unfinished=one.lag) for partition, one in offsets.items()}
