"""Counts the records that groups have not read, for the command line and the console.

The counts are of offsets, so like lag they include transaction markers and compacted offsets.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.acls import Operation
from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import SHARE, GroupDescription
from ottla.client.admin.lag import (
    GroupLag,
    PartitionLag,
    measure_whole_topics,
    measure_without_commits,
    without_position,
)
from ottla.client.network.metadata import TopicInfo, topic_info
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.health.lag import sum_lags
from ottla.common.inputs.wording import count_text
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla.errors import KafkaError, UnsupportedVersion
from ottla.model import TopicPartition
from ottla.toolkit.manage.sizes import partitions_of
from ottla.toolkit.manage.topic_settings import required_in, topic_settings
lazy from ottla.client.admin.share_groups import ShareOffset

UNKNOWN_TYPE: Final = "unknown"
NOT_STARTED: Final = "NotStarted"
"""The type and the state that are shown for a required group that does not exist yet."""

_MAY_DESCRIBE: Final = 1 << Operation.DESCRIBE
_MAY_DESCRIBE_CONFIGS: Final = 1 << Operation.DESCRIBE_CONFIGS


class RequiredGroup(NamedTuple):
    """A required group's progress in one topic. None means unknown, because of `error` or an unavailable partition."""

    name: str
    unread: int | None = None
    has_offsets: bool | None = None
    error: KafkaError | None = None
    missed: Mapping[TopicPartition, int] = frozendict()
    deleted_before_start: int = 0
    """The deleted offsets of partitions without a commit. They may be older than the requirement, so not missed."""


class GroupProgress(NamedTuple):
    """What a group's lag leaves out."""

    unread: int | None
    """The lag, plus all records of the `awaited` partitions."""
    awaited: dict[TopicPartition, PartitionLag]
    """The partitions without a position that the group will read from the start, each with all its records as its lag.

    A group does so in a topic that requires it. A queue does so in any topic, unless it is set up to skip waiting jobs.
    """
    uncounted: int
    """How many other partitions have no commit. A consumer may start anywhere in them."""
    missed: Mapping[TopicPartition, int]
    deleted_before_start: int
    """The deleted offsets of partitions without a position. If there are any, `missed` may be too low."""


async def measure_required(admin: Admin, topic: TopicInfo, names: Sequence[str]) -> list[RequiredGroup]:
    """Count each group's unread records in a topic. Errors, such as a missing permission, are returned in the rows."""

    async def measure(name: str) -> RequiredGroup:
        try:
            found = await admin.groups.lag(name, partitions_of([topic]))
        except KafkaError as error:
            return RequiredGroup(name, error=error)
        rows = [row for row in found if row.partition.topic == topic.name]
        return RequiredGroup(
            name,
            unread=sum_lags(row.unread for row in rows),
            has_offsets=any(row.committed is not None for row in rows),
            missed=await _count_missed(admin, name, rows, may_be_share=True),
            deleted_before_start=_count_deleted_before_start(rows),
        )

    return await asyncio.gather(*map(measure, names))


async def measure_topics_of(admin: Admin, group_id: str, group: GroupDescription | None) -> list[PartitionLag]:
    """Measure a group in every partition of its topics, whether or not it has committed there.

    A group's topics are those in which it has an offset or an assignment, and those that require it. `group` is None
    if it does not exist yet.
    """
    return await _measure_topics_of(admin, group_id, group, await _find_required_partitions(admin, None))


async def measure_in_detail(
    admin: Admin, groups: Sequence[GroupDescription]
) -> dict[str, tuple[Sequence[PartitionLag], GroupProgress]]:
    """Return the results of `measure_topics_of` and `measure_progress` for each group, looking up the topics once."""
    required_partitions = await _find_required_partitions(admin, None) if groups else {}
    lags = []
    for group in groups:
        rows = await _measure_topics_of(admin, group.group_id, group, required_partitions)
        lags.append(GroupLag(group.group_id, group.group_type, group.state, rows))
    progress = await _measure_progress(admin, lags, required_partitions)
    return {lag.group_id: (lag.partitions, progress[lag.group_id]) for lag in lags}


async def _measure_topics_of(
    admin: Admin,
    group_id: str,
    group: GroupDescription | None,
    required_partitions: Mapping[str, Sequence[TopicPartition]],
) -> list[PartitionLag]:
    partitions = [*required_partitions.get(group_id, ()), *([] if group is None else group.assigned)]
    return await measure_whole_topics(admin.cluster, group_id, {partition.topic for partition in partitions})


async def measure_progress(
    admin: Admin, groups: Sequence[GroupLag], topic: str | None = None
) -> dict[str, GroupProgress]:
    """Return each group's progress in all topics, or only in `topic`, counted as `measure_required` counts it.

    A topic whose settings the user may not read is taken to require no group.
    """
    required_partitions = await _find_required_partitions(admin, topic) if groups else {}
    return await _measure_progress(admin, groups, required_partitions)


async def measure_all_groups(admin: Admin) -> list[tuple[GroupLag, GroupProgress]]:
    """Return the progress of all groups. The required groups that have never run come last, as `NOT_STARTED`."""
    groups = await admin.groups.list_lags(topic=None)
    required_partitions = await _find_required_partitions(admin, None)
    unlisted = sorted(required_partitions.keys() - {group.group_id for group in groups})
    if unlisted and await sees_all_groups(admin):
        groups += [GroupLag(name, UNKNOWN_TYPE, NOT_STARTED, partitions=()) for name in unlisted]
    progress = await _measure_progress(admin, groups, required_partitions)
    return [(group, progress[group.group_id]) for group in groups]


async def sees_all_groups(admin: Admin) -> bool:
    """Without Describe on the cluster, a group that is not listed may well exist and have read everything."""
    request = DescribeClusterRequest(include_cluster_authorized_operations=True)
    try:
        response = await admin.cluster.call(ApiKey.DESCRIBE_CLUSTER, request, DescribeClusterResponse)
    except UnsupportedVersion:  # a test broker can imitate an old Kafka, and still have required groups
        return False
    return bool(response.cluster_authorized_operations & _MAY_DESCRIBE)


async def _measure_progress(
    admin: Admin, groups: Sequence[GroupLag], required_partitions: Mapping[str, Sequence[TopicPartition]]
) -> dict[str, GroupProgress]:
    """Look up further offsets only where a count depends on them, and for all groups at once."""
    missed = {group.group_id: await count_missed(admin, group, group.partitions) for group in groups}
    lacking = {group.group_id: without_position(admin.cluster, group.partitions) for group in groups}
    awaited: dict[str, set[TopicPartition]] = {}
    wanted: dict[str, set[TopicPartition]] = {}
    for group in groups:
        name = group.group_id
        committed = {row.partition for row in group.partitions if row.committed is not None}
        awaited[name] = set() if group.error else set(required_partitions.get(name, ())) - committed
        if group.group_type == SHARE:
            awaited[name] |= lacking[name]
        wanted[name] = awaited[name] | lacking[name] if any(missed[name].values()) else awaited[name]
    logs = await _measure_logs(admin, set().union(*wanted.values()))

    def progress_of(group: GroupLag) -> GroupProgress:
        name = group.group_id
        rows = {key: logs[key] for key in wanted[name]} | {row.partition: row for row in group.partitions}
        backlogs = {key: rows[key]._replace(lag=rows[key].unread) for key in sorted(awaited[name])}
        counted = [row for row in rows.values() if row.committed is not None or row.partition in backlogs]
        return GroupProgress(
            unread=sum_lags(row.unread for row in counted),
            awaited=backlogs,
            uncounted=len(lacking[name] - awaited[name]),
            missed=missed[name],
            deleted_before_start=_count_deleted_before_start(rows.values()),
        )

    return {group.group_id: progress_of(group) for group in groups}


async def _measure_logs(admin: Admin, partitions: set[TopicPartition]) -> dict[TopicPartition, PartitionLag]:
    """Return a row without a commit for each partition. After a failure, the partitions count as unavailable."""
    rows = [PartitionLag(key, None, None, None, None) for key in partitions]
    with suppress(KafkaError):
        rows = await measure_without_commits(admin.cluster, list(partitions))
    return {row.partition: row for row in rows}


def _count_deleted_before_start(rows: Iterable[PartitionLag]) -> int:
    return sum(row.beginning or 0 for row in rows if row.committed is None)


async def _find_required_partitions(admin: Admin, topic: str | None) -> dict[str, list[TopicPartition]]:
    """Return the partitions that require each group, among those of `topic` or of all topics."""
    request = MetadataRequest(
        topics=None if topic is None else [MetadataRequestTopic(name=topic)],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=True,
    )
    try:
        response = await admin.cluster.call(ApiKey.METADATA, request, MetadataResponse)
    except UnsupportedVersion:  # such an old broker has no required groups
        return {}
    admin.cluster.update(response)
    # A broker logs each denial, and the console's overview comes here every two seconds. So ask only where allowed.
    readable = {
        row.name: topic_info(row)
        for row in response.topics
        if row.name and not row.error_code and row.topic_authorized_operations & _MAY_DESCRIBE_CONFIGS
    }
    partitions: dict[str, list[TopicPartition]] = {}
    for name, settings in (await topic_settings(admin, readable, [REQUIRED_GROUPS])).items():
        for group_id in required_in(settings):
            partitions.setdefault(group_id, []).extend(partitions_of([readable[name]]))
    return partitions


async def count_missed(
    admin: Admin, group: GroupDescription | GroupLag, rows: Sequence[PartitionLag]
) -> dict[TopicPartition, int]:
    """Count the deleted records after a group's position, in the available partitions where it has one."""
    return await _count_missed(admin, group.group_id, rows, may_be_share=group.group_type == SHARE)


async def _count_missed(
    admin: Admin, group_id: str, rows: Sequence[PartitionLag], *, may_be_share: bool
) -> dict[TopicPartition, int]:
    missed = {
        row.partition: max(0, row.beginning - row.committed)
        for row in rows
        if row.beginning is not None and row.committed is not None
    }
    if may_be_share and any(missed.values()):
        # A share group that is stuck behind one job may have finished all the other deleted ones.
        with suppress(KafkaError):
            for partition, (_, unfinished) in (await admin.share_groups.offsets(group_id)).items():
                if partition in missed and unfinished is not None:
                    missed[partition] = min(missed[partition], unfinished)
    return missed


def may_be_markers(missed: Mapping[TopicPartition, int]) -> bool:
    """Return whether a group that has read everything could have these counts.

    Many consumers commit the offset after their last record, which in a transactional topic is that of a marker.
    """
    return all(count <= 1 for count in missed.values())


def certainly_missed(missed: Mapping[TopicPartition, int]) -> int:
    """Return the sum of the counts, or 0 if they may all be transaction markers."""
    return 0 if may_be_markers(missed) else sum(missed.values())


def describe_partial_count(deleted_before_start: int) -> str:
    """Say why a count of missed records may be too low. The group may also have begun after those deletions."""
    return (
        f"the count of missed records is partial: it leaves out up to {count_text(deleted_before_start, 'record')} "
        "deleted from partitions in which the group has no position"
    )


async def share_offsets(admin: Admin, group: GroupDescription | None) -> Mapping[TopicPartition, ShareOffset]:
    """Return a share group's progress. It is empty for any other group, or if it cannot be read."""
    if group is not None and group.group_type == SHARE:
        with suppress(KafkaError):
            return await admin.share_groups.offsets(group.group_id)
    return {}
