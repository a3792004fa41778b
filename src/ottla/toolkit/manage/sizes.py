"""The sizes of partitions and topics. Requests are split, so that none occupies a broker for long."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import batched

from ottla.client.admin.admin import Admin
from ottla.client.network.metadata import TopicInfo
from ottla.client.requests.list_offsets import PARTITIONS_PER_REQUEST
from ottla.errors import KafkaError
from ottla.model import TopicPartition


def total(values: Iterable[int | None]) -> int | None:
    """Return the sum, or None if any part is unknown."""
    parts = list(values)
    return None if None in parts else sum(filter(None, parts))


def partitions_of(topics: Iterable[TopicInfo]) -> list[TopicPartition]:
    return [TopicPartition(topic.name, row.partition) for topic in topics for row in topic.partitions]


async def leader_sizes(admin: Admin, partitions: Sequence[TopicPartition]) -> dict[TopicPartition, int]:
    """Return the bytes of each leader's log, omitting those that are unavailable or not permitted."""
    await admin.cluster.load_topics({partition.topic for partition in partitions})
    by_leader: defaultdict[int, list[TopicPartition]] = defaultdict(list)
    for partition in partitions:
        if (leader := admin.cluster.leader_of(partition)) is not None:
            by_leader[leader].append(partition)
    sizes: dict[TopicPartition, int] = {}
    for leader, led in by_leader.items():
        with suppress(KafkaError):  # sizes need Describe on the cluster
            for chunk in batched(led, PARTITIONS_PER_REQUEST):
                for directory in (await admin.replicas.log_dirs(leader, chunk)).values():
                    if not isinstance(directory, KafkaError):
                        sizes |= {key: one.size_bytes for key, one in directory.replicas.items() if not one.is_future}
    return sizes


async def topic_sizes(admin: Admin, topics: Sequence[TopicInfo]) -> dict[str, int | None]:
    """Return the bytes of one replica of each topic, or None if those of any partition are unknown."""
    sizes = await leader_sizes(admin, partitions_of(topics))
    return {topic.name: total(map(sizes.get, partitions_of([topic]))) for topic in topics}
