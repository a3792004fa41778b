"""Counts the records that groups have not read, for the command line and the console.

The counts are of offsets, so like lag they include transaction markers and compacted offsets.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from types import MappingProxyType
from typing import NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import SHARE, GroupDescription
from ottla.client.admin.lag import GroupLag, PartitionLag, count_uncommitted
from ottla.client.admin.share_groups import ShareOffset
from ottla.client.admin.sizes import partitions_of
from ottla.client.admin.topic_settings import required_in, topic_settings
from ottla.client.network.metadata import TopicInfo
from ottla.config.topic_settings import REQUIRED_GROUPS
from ottla.errors import KafkaError
from ottla.health.lag import sum_lags
from ottla.model import TopicPartition


class RequiredGroup(NamedTuple):
    """A required group's progress in one topic. None means unknown, because of `error` or an unavailable partition."""

    name: str
    unread: int | None = None
    has_offsets: bool | None = None
    error: KafkaError | None = None
    missed: Mapping[TopicPartition, int] = MappingProxyType({})
    deleted_before_start: int = 0
    """The deleted offsets of partitions without a commit. They may be older than the requirement, so not missed."""


class GroupProgress(NamedTuple):
    """What a group's lag leaves out."""

    unread: int | None
    """The lag, plus all records of the partitions that require the group and in which it has no commit."""
    awaited: dict[TopicPartition, PartitionLag]
    """Those partitions, each with all its records as its lag."""
    uncounted: int
    """How many other partitions have no commit. A consumer may start anywhere in them."""
    missed: Mapping[TopicPartition, int]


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
            unread=sum_lags(map(_unread, rows)),
            has_offsets=any(row.committed is not None for row in rows),
            missed=await _count_missed(admin, name, rows, may_be_share=True),
            deleted_before_start=sum(row.beginning or 0 for row in rows if row.committed is None),
        )

    return await asyncio.gather(*map(measure, names))


async def measure_progress(admin: Admin, groups: Sequence[GroupLag]) -> dict[str, GroupProgress]:
    """Return each group's progress in the topics of its `partitions`, counted as `measure_required` counts it.

    A topic whose settings the user may not read is taken to require no group.
    """
    uncommitted = {group.group_id: count_uncommitted(admin.cluster, group.partitions) for group in groups}
    topics = {topic for group in groups if uncommitted[group.group_id] for topic in group.topics}
    settings = await topic_settings(admin, sorted(topics), [REQUIRED_GROUPS]) if topics else {}

    async def measure(group: GroupLag) -> GroupProgress:
        requiring = [topic for topic in group.topics if group.group_id in required_in(settings.get(topic, {}))]
        awaited = await _measure_awaited(admin, group, requiring)
        committed = [row for row in group.partitions if row.committed is not None]
        return GroupProgress(
            unread=sum_lags(row.lag for row in (*committed, *awaited.values())),
            awaited=awaited,
            uncounted=uncommitted[group.group_id] - len(awaited),
            missed=await count_missed(admin, group, group.partitions),
        )

    return {group.group_id: await measure(group) for group in groups}


async def _measure_awaited(admin: Admin, group: GroupLag, topics: Sequence[str]) -> dict[TopicPartition, PartitionLag]:
    """Count the records in those partitions of `topics` in which the group has no commit."""
    partitions = partitions_of([admin.cluster.topics[name] for name in topics if name in admin.cluster.topics])
    committed = {row.partition for row in group.partitions if row.committed is not None}
    awaited = {key: PartitionLag(key, None, None, None, None) for key in partitions if key not in committed}
    if awaited:
        with suppress(KafkaError):  # the counts then stay unknown
            rows = await admin.groups.lag(group.group_id, awaited)
            awaited |= {row.partition: row._replace(lag=_unread(row)) for row in rows if row.partition in awaited}
    return awaited


def _unread(row: PartitionLag) -> int | None:
    """Return the lag of a group that starts at the first record if it has no offset."""
    if row.beginning is None or row.high_watermark is None:
        return None
    return row.high_watermark - row.beginning if row.committed is None else row.lag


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


async def share_offsets(admin: Admin, group: GroupDescription | None) -> Mapping[TopicPartition, ShareOffset]:
    """Return a share group's progress. It is empty for any other group, or if it cannot be read."""
    if group is not None and group.group_type == SHARE:
        with suppress(KafkaError):
            return await admin.share_groups.offsets(group.group_id)
    return {}
