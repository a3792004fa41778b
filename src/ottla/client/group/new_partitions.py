"""Tells partitions that were created after a subscription from those that existed before it.

`auto_offset_reset="latest"` means "what is written from now on". A member learns of a new partition only some time
after its first records are written, so it starts such a partition at its beginning.
"""

from collections.abc import Callable, Sequence

from ottla.client.group.unmatched import log_missing_topic, log_unmatched_pattern
from ottla.client.network.cluster import Cluster
from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.model import TopicId, TopicPartition


class NewPartitions:
    """The partitions that a member has neither found at its subscription nor read since."""

    def __init__(self, cluster: Cluster, *, is_pattern_re2: bool) -> None:
        self._is_pattern_re2 = is_pattern_re2
        self._cluster = cluster
        self._old: set[tuple[TopicPartition, TopicId]] = set()
        self._hidden: set[str] = set()
        """Topics that may have existed, since their metadata was refused."""

    async def take_stock(
        self, topics: Sequence[str], pattern: str | None, report: Callable[[KafkaError], None]
    ) -> None:
        """Record the partitions that exist now, so that only later ones count as new. Raises `KafkaError`.

        A missing topic and a pattern without a match are logged, and the error of a forbidden topic goes to `report`.
        """
        cluster = self._cluster
        await cluster.refresh()
        if pattern is not None:
            metadata = await cluster.ask_metadata(None)
            cluster.update(metadata)
            # The consumer protocol also matches internal topics, and a classic member does not.
            rows = [row for row in metadata.topics if self._is_pattern_re2 or not row.is_internal]
            log_unmatched_pattern(pattern, [row.name for row in rows if row.name], is_re2=self._is_pattern_re2)
        for name, topic in cluster.topics.items():
            self._old.update((TopicPartition(name, row.partition), topic.topic_id) for row in topic.partitions)
        for name in topics:
            error = cluster.topic_errors.get(name)
            if isinstance(error, UnknownTopicOrPartition):
                log_missing_topic(cluster, name)
            elif error is not None and not error.retriable:
                self._hidden.add(name)
                report(error)

    def includes(self, partition: TopicPartition, topic_id: TopicId) -> bool:
        return partition.topic not in self._hidden and (partition, topic_id) not in self._old

    def discard(self, partition: TopicPartition, topic_id: TopicId) -> None:
        """Stop treating a partition as new, because this member has begun to read it.

        Otherwise an application that never commits would get its records again after each rebalance.
        """
        self._old.add((partition, topic_id))
