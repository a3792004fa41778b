"""What a deletion of records would cost: how many records go, and how many of them each group has not read.

The counts are of offsets, so they include transaction markers and compacted offsets. They cannot include consumers
without a group, or groups that the user may not describe.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.admin.lag import PartitionLag, measure_without_commits
from ottla.client.admin.sizes import partitions_of, total
from ottla.client.admin.topic_settings import required_in, topic_settings
from ottla.client.network.metadata import TopicInfo
from ottla.config.topic_settings import REQUIRED_GROUPS
from ottla.errors import KafkaError
from ottla.inputs.wording import count_text, some
from ottla.model import TopicPartition

MAX_SECONDS: Final = 5.0

type Deletion = Mapping[TopicPartition, range | None]
"""The offsets that are deleted in each partition, or None if the partition is unavailable."""


@dataclass
class Loss:
    """None stands for a count that is unknown."""

    topics: Collection[str]
    records: int | None = None
    by_group: dict[str, int | None] = field(default_factory=dict)
    """The deleted records that each group of these topics has not read."""
    has_all_groups: bool = False

    def describe(self) -> str:
        """Return a phrase such as "up to 40 records of orders (group 'billing' has not read 37 of them)"."""
        records = "records" if self.records is None else f"up to {count_text(self.records, 'record')}"
        behind = sorted(((count, name) for name, count in self.by_group.items() if count), reverse=True)
        groups = [f"group {name!r} has not read {count:,} of them" for count, name in behind]
        if not self.has_all_groups or None in self.by_group.values():
            groups.append("not all groups could be checked")
        return f"{records} of {some(sorted(self.topics))}" + (f" ({some(groups)})" if groups else "")


async def loss_of_topic(admin: Admin, topic: TopicInfo) -> Loss:
    """Count the loss of all of a topic's records. A failure only leaves counts unknown."""
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(MAX_SECONDS):
            rows = await measure_without_commits(admin.cluster, partitions_of([topic]))
        return await count_loss(admin, {row.partition: row.stored for row in rows})
    return Loss([topic.name])


async def count_loss(admin: Admin, deletion: Deletion) -> Loss:
    """Return as much as can be found in `MAX_SECONDS`."""
    topics = {partition.topic for partition in deletion}
    loss = Loss(topics, total(None if offsets is None else len(offsets) for offsets in deletion.values()))
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(MAX_SECONDS):
            await _count_groups(admin, deletion, loss)
            loss.has_all_groups = True
    return loss


async def _count_groups(admin: Admin, deletion: Deletion, loss: Loss) -> None:
    """Fill in `loss.by_group` step by step, so that a later failure keeps what is known."""
    for group in await admin.groups.list_lags(topic=min(loss.topics) if len(loss.topics) == 1 else None):
        if group.error is not None:
            loss.by_group[group.group_id] = None
        elif not set(group.topics).isdisjoint(loss.topics):
            loss.by_group[group.group_id] = _count_unread(deletion, group.topics, group.partitions)

    running = {group.group_id for group in await admin.groups.list_groups() if group.state != "Empty"}
    for name, found in (await admin.groups.describe(sorted(running - loss.by_group.keys()))).items():
        if isinstance(found, KafkaError):
            loss.by_group[name] = None
        elif assigned := {partition.topic for partition in found.assigned if partition.topic in loss.topics}:
            loss.by_group[name] = _count_unread(deletion, assigned, ())  # it has committed nothing yet

    settings = await topic_settings(admin, loss.topics, [REQUIRED_GROUPS])
    for name in {name for entries in settings.values() for name in required_in(entries)} - loss.by_group.keys():
        requiring = [topic for topic, entries in settings.items() if name in required_in(entries)]
        try:
            loss.by_group[name] = _count_unread(deletion, requiring, await admin.groups.lag(name))
        except KafkaError:
            loss.by_group[name] = None


def _count_unread(deletion: Deletion, topics: Collection[str], rows: Iterable[PartitionLag]) -> int | None:
    """Count what a group loses in the `topics` that it reads. Where it has no commit, it has read nothing."""
    by_partition = {row.partition: row for row in rows}
    counts = []
    for partition, offsets in deletion.items():
        if partition.topic not in topics:
            continue
        if offsets is None:
            return None
        row = by_partition.get(partition)
        counts.append(len(offsets) if row is None else row.count_unread(offsets))
    return sum(counts)
