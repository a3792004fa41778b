"""Topics, offsets and sizes. Requests are split, so that none occupies a broker for long."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.network.metadata import PartitionInfo, TopicInfo
from ottla.client.requests.list_offsets import available_offsets
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition
from ottla.toolkit.manage.sizes import leader_sizes, partitions_of

type Offsets = dict[TopicPartition, int]


class PartitionRow(NamedTuple):
    """A partition's extent; None if unavailable. `records` counts offsets, including gaps and markers."""

    topic: str
    info: PartitionInfo
    start: int | None
    end: int | None
    records: int | None
    size: int | None


async def all_topics(admin: Admin) -> list[TopicInfo]:
    """List the visible topics by name, and refresh the client's leaders from the same response."""
    cluster = admin.cluster
    response = await cluster.ask_metadata(None)
    cluster.update(response)
    for deleted in cluster.topics.keys() - {row.name for row in response.topics}:
        del cluster.topics[deleted]
    return sorted(cluster.topics.values())


async def offsets_at(admin: Admin, partitions: Iterable[TopicPartition], timestamp_ms: int) -> Offsets:
    """Look up offsets, omitting unavailable partitions. Their metadata must be loaded."""
    return await available_offsets(admin.cluster, partitions, timestamp_ms)


async def describe_partitions(admin: Admin, topics: Sequence[TopicInfo]) -> list[PartitionRow]:
    """Return the offsets and sizes of all partitions of these topics."""
    partitions = partitions_of(topics)
    starts = await offsets_at(admin, partitions, EARLIEST_TIMESTAMP)
    ends = await offsets_at(admin, partitions, LATEST_TIMESTAMP)
    sizes = await leader_sizes(admin, partitions)
    rows = []
    for key, info in zip(partitions, (info for topic in topics for info in topic.partitions), strict=True):
        start, end = starts.get(key), ends.get(key)
        records = None if start is None or end is None else end - start
        rows.append(PartitionRow(key.topic, info, start, end, records, sizes.get(key)))
    return rows
