"""Counts the records that groups have not read, for the command line and the console.

The counts are of offsets, so like lag they include transaction markers and compacted offsets.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import SHARE, GroupDescription
from ottla.client.admin.lag import PartitionLag
from ottla.client.admin.share_groups import ShareOffset
from ottla.client.admin.sizes import partitions_of
from ottla.client.network.metadata import TopicInfo
from ottla.errors import KafkaError
from ottla.health.lag import sum_lags
from ottla.model import TopicPartition


class RequiredGroup(NamedTuple):
    """A required group's progress in one topic. None means unknown, because of `error` or an unavailable partition."""

    name: str
    unread: int | None = None
    has_offsets: bool | None = None
    error: KafkaError | None = None


async def measure_required(admin: Admin, topic: TopicInfo, names: Sequence[str]) -> list[RequiredGroup]:
    """Count each group's unread records in a topic. Errors, such as a missing permission, are returned in the rows."""

    async def measure(name: str) -> RequiredGroup:
        try:
            found = await admin.groups.lag(name, partitions_of([topic]))
        except KafkaError as error:
            return RequiredGroup(name, error=error)
        rows = [row for row in found if row.partition.topic == topic.name]
        return RequiredGroup(name, sum_lags(map(_unread, rows)), any(row.committed is not None for row in rows))

    return await asyncio.gather(*map(measure, names))


def _unread(row: PartitionLag) -> int | None:
    """Return the lag of a group that starts at the first record if it has no offset."""
    if row.beginning is None or row.high_watermark is None:
        return None
    return row.high_watermark - row.beginning if row.committed is None else row.lag


async def count_missed(
    admin: Admin, group: GroupDescription, rows: Sequence[PartitionLag]
) -> dict[TopicPartition, int]:
    """Count the deleted records after a group's position, in the available partitions where it has one."""
    missed = {
        row.partition: max(0, row.beginning - row.committed)
        for row in rows
        if row.beginning is not None and row.committed is not None
    }
    if any(missed.values()):
        # A share group that is stuck behind one job may have finished all the other deleted ones.
        for partition, (_, unfinished) in (await share_offsets(admin, group)).items():
            if partition in missed and unfinished is not None:
                missed[partition] = min(missed[partition], unfinished)
    return missed


def may_be_markers(missed: Mapping[TopicPartition, int]) -> bool:
    """Return whether a group that has read everything could have these counts.

    Many consumers commit the offset after their last record, which in a transactional topic is that of a marker.
    """
    return all(count <= 1 for count in missed.values())


async def share_offsets(admin: Admin, group: GroupDescription | None) -> Mapping[TopicPartition, ShareOffset]:
    """Return a share group's progress. It is empty for any other group, or if it cannot be read."""
    if group is not None and group.group_type == SHARE:
        with suppress(KafkaError):
            return await admin.share_groups.offsets(group.group_id)
    return {}
