"""Convert in steps between the nested topic lists of messages and flat lists of partitions."""

from collections.abc import Callable, Iterable
from functools import partial

from ottla.model import TopicPartition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, map_in_steps


def flatten_partitions(topics: Iterable[tuple[str, Iterable[int]]]) -> Steps[list[TopicPartition]]:
    """Return the distinct partitions of (topic name, partition numbers) pairs, in request order."""
    partitions: list[TopicPartition] = []
    for count, (name, numbers) in enumerate(topics, 1):
        partitions += yield from map_in_steps(numbers, partial(TopicPartition, name))
        if count % ITEMS_PER_STEP == 0:
            yield
    return list(dict.fromkeys(partitions))


def group_by_topic[PartitionT, TopicT](
    partitions: Iterable[TopicPartition],
    partition_response: Callable[[TopicPartition], PartitionT],
    topic_response: Callable[[str, list[PartitionT]], TopicT],
) -> Steps[list[TopicT]]:
    """Build one response entry per topic from the entries of its partitions."""
    topics: dict[str, list[PartitionT]] = {}
    for count, partition in enumerate(partitions, 1):
        topics.setdefault(partition.topic, []).append(partition_response(partition))
        if count % ITEMS_PER_STEP == 0:
            yield
    return (yield from map_in_steps(topics, lambda name: topic_response(name, topics[name])))
