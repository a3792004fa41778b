"""What a deletion of records would cost: how many records go, and how many of them each group has not read.

The counts are of offsets, so they include transaction markers and compacted offsets. They cannot include consumers
without a group, or groups that the user may not describe.
"""

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.admin.lag import PartitionLag, measure_without_commits
from ottla.client.network.metadata import TopicInfo
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.inputs.wording import some
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.toolkit.manage.sizes import partitions_of, total
from ottla.toolkit.manage.topic_settings import required_in, topic_settings
from ottla.toolkit.manage.unread import sees_all_groups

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
    required_groups: set[str] = field(default_factory=set)
    has_all_groups: bool = False

    def describe_groups(self) -> list[str]:
        """Return sentences such as "group 'billing' has yet to read up to 37 of them"."""
        behind = sorted(((count, name) for name, count in self.by_group.items() if count), reverse=True)
        sentences = [f"{self._label(name)} has yet to read up to {count:,} of them" for count, name in behind]
        if unknown := [self._label(name) for name, count in self.by_group.items() if count is None]:
            sentences.append(f"{some(unknown)} could not be checked")
        if not self.has_all_groups:
            sentences.append("there may be groups that could not be checked")
        return sentences

    def _label(self, name: str) -> str:
        return f"the required group {name!r}" if name in self.required_groups else f"group {name!r}"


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
            loss.has_all_groups = await sees_all_groups(admin)
    return loss


async def _count_groups(admin: Admin, deletion: Deletion, loss: Loss) -> None:
    """Fill in `loss.by_group` step by step, so that a later failure keeps what is known."""
    listed = await admin.groups.list_lags(topic=min(loss.topics) if len(loss.topics) == 1 else None)
    rows = {group.group_id: group.partitions for group in listed}
    topics_by_group: defaultdict[str, set[str]] = defaultdict(set)
    loss.by_group |= {group.group_id: None for group in listed if group.error is not None}

    def add_topics(name: str, topics: Iterable[str]) -> None:
        topics_by_group[name].update(topic for topic in topics if topic in loss.topics)
        if topics_by_group[name] and loss.by_group.get(name, 0) is not None:
            loss.by_group[name] = _count_unread(deletion, topics_by_group[name], rows.get(name, ()))

    for group in listed:
        add_topics(group.group_id, group.topics)

    # A running group may read a topic in which it has committed nothing yet.
    running = [group.group_id for group in await admin.groups.list_groups() if group.state != "Empty"]
    unexplained = [name for name in running if len(topics_by_group[name]) < len(loss.topics)]
    for name, found in (await admin.groups.describe(unexplained)).items():
        if isinstance(found, KafkaError):
            loss.by_group.setdefault(name, None)
        else:
            add_topics(name, {partition.topic for partition in found.assigned})

    for topic, entries in (await topic_settings(admin, loss.topics, [REQUIRED_GROUPS])).items():
        for name in required_in(entries):
            loss.required_groups.add(name)
            try:
                if name not in rows:  # it has never run, or the user may not see it
                    rows[name] = await admin.groups.lag(name)
                add_topics(name, [topic])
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
