"""The encoded topic elements of Metadata responses, reused until the topic's metadata changes.

The cache holds single topics and not whole responses, so every request is still authorized topic by topic. A
`TopicImage` is immutable and replaced on every change, so its identity shows whether an entry is current.
"""

from typing import Final
from weakref import WeakKeyDictionary

from ottla.common.protocol.codec import element_codec
from ottla.common.protocol.messages.metadata import MetadataResponse, MetadataResponsePartition, MetadataResponseTopic
from ottla.common.protocol.primitives import Writer
from ottla.errors import LeaderNotAvailable
from ottla.server.broker.metadata.image import NO_LEADER, MetadataView, PartitionImage, TopicImage
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import map_in_steps

MAX_VARIANTS: Final = 8
"""Encodings kept per topic: one for each combination of API version and authorized operations in use."""


class TopicCache:
    """The encoded topics of one broker."""

    __slots__ = ("_live_brokers", "_prune_at", "_topics")

    def __init__(self) -> None:
        self._topics: dict[str, tuple[TopicImage, dict[tuple[int, int], bytes]]] = {}
        self._live_brokers: frozenset[int] = frozenset()
        self._prune_at = 0

    def refresh(self, image: MetadataView) -> None:
        """Drop all entries if the live brokers changed, and outdated entries whenever the cache has doubled."""
        live = live_brokers(image)
        if live != self._live_brokers:
            self._live_brokers = live
            self._topics = {}
        elif len(self._topics) > self._prune_at:
            self._topics = {name: cached for name, cached in self._topics.items() if image.topic(name) is cached[0]}
            self._prune_at = 2 * len(self._topics)

    def get(self, topic: TopicImage, version: int, authorized_operations: int) -> bytes | None:
        """Return a topic's encoded element, or None if it has to be built."""
        cached = self._topics.get(topic.name)
        return cached[1].get((version, authorized_operations)) if cached is not None and cached[0] is topic else None

    def build(self, topic: TopicImage, version: int, authorized_operations: int) -> Steps[bytes]:
        """Encode a topic's element, cache it and return it."""
        live = self._live_brokers
        element = MetadataResponseTopic(
            name=topic.name,
            topic_id=topic.topic_id,
            is_internal=topic.is_internal,
            partitions=(yield from map_in_steps(topic.partitions, lambda partition: _partition(partition, live))),
            topic_authorized_operations=authorized_operations,
        )
        encoded = encode_topic(element, version)
        if live is self._live_brokers:  # they may have changed between two steps
            cached = self._topics.get(topic.name)
            if cached is None or cached[0] is not topic or len(cached[1]) >= MAX_VARIANTS:
                cached = self._topics[topic.name] = (topic, {})
            cached[1][version, authorized_operations] = encoded
        return encoded


_caches: Final[WeakKeyDictionary[MetadataView, TopicCache]] = WeakKeyDictionary()


def topic_cache(image: MetadataView) -> TopicCache:
    """Return the up-to-date cache for a broker's metadata."""
    cache = _caches.get(image)
    if cache is None:
        cache = _caches[image] = TopicCache()
    cache.refresh(image)
    return cache


def encode_topic(topic: MetadataResponseTopic, version: int) -> bytes:
    """Encode one element of `MetadataResponse.topics`."""
    writer = Writer()
    element_codec(MetadataResponse, MetadataResponseTopic, version).write(writer, topic)
    return writer.merged.getvalue()


def live_brokers(image: MetadataView) -> frozenset[int]:
    """Return the ids of this broker and of all unfenced brokers."""
    return frozenset([image.node_id, *(one.node_id for one in image.brokers() if not one.is_fenced)])


def offline_replicas(partition: PartitionImage, live: frozenset[int]) -> list[int]:
    """Return the replicas on brokers that are not live, as in a data directory taken over from a cluster."""
    return [replica for replica in partition.replicas if replica not in live]


def _partition(partition: PartitionImage, live: frozenset[int]) -> MetadataResponsePartition:
    return MetadataResponsePartition(
        error_code=LeaderNotAvailable.code if partition.leader == NO_LEADER else 0,
        partition_index=partition.partition,
        leader_id=partition.leader,
        leader_epoch=partition.leader_epoch,
        replica_nodes=list(partition.replicas),
        isr_nodes=list(partition.isr),
        offline_replicas=offline_replicas(partition, live),
    )
