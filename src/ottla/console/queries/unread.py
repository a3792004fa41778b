"""What emptying a topic would delete: its records, and how many of them each group has not read.

The result cannot include consumers without a group, or groups that the visitor may not describe. A group that has read
everything can still show one unread record for each partition, because a transaction's marker takes an offset.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import PartitionLag
from ottla.client.admin.sizes import total
from ottla.client.admin.topic_settings import required_groups
from ottla.client.admin.unread import measure_required
from ottla.client.network.metadata import TopicInfo
from ottla.console.queries.partitions import describe_partitions
from ottla.errors import KafkaError
from ottla.system.timeouts import timeout_after

MAX_SECONDS: Final = 5.0


@dataclass
class Unread:
    """Counts of offsets, which include markers and gaps. None means unknown."""

    records: int | None = None
    by_group: dict[str, int | None] = field(default_factory=dict)
    has_all_groups: bool = False


async def find_unread(admin: Admin, topic: TopicInfo) -> Unread:
    """Return as much as can be found in `MAX_SECONDS`. A failure here must not prevent emptying the topic."""
    found = Unread()
    with suppress(KafkaError, TimeoutError):
        async with timeout_after(MAX_SECONDS):
            stored = {row.info.partition: row.records for row in await describe_partitions(admin, [topic])}
            found.records = total(stored.values())
            for group in await admin.groups.list_lags(topic=topic.name):
                found.by_group[group.group_id] = None if group.error else _count_unread(stored, group.partitions)
            await _add_groups_without_commits(admin, topic.name, found)
            required = await measure_required(admin, topic, await required_groups(admin, topic.name))
            found.by_group |= {group.name: group.unread for group in required}
            found.has_all_groups = True
    return found


def _count_unread(stored: Mapping[int, int | None], committed: Sequence[PartitionLag]) -> int | None:
    """Add up a group's lag. In a partition without a commit, all records count as unread."""
    lags = {row.partition.partition: row.lag for row in committed}
    return total(lags.get(partition, records) for partition, records in stored.items())


async def _add_groups_without_commits(admin: Admin, topic: str, found: Unread) -> None:
    """Add the groups that are assigned a partition of the topic, but have committed nothing in it yet."""
    active = {group.group_id for group in await admin.groups.list_groups() if group.state != "Empty"}
    for name, group in (await admin.groups.describe(sorted(active - found.by_group.keys()))).items():
        if isinstance(group, KafkaError):
            found.by_group[name] = None
        elif any(partition.topic == topic for member in group.members for partition in member.assignment or ()):
            found.by_group[name] = found.records
