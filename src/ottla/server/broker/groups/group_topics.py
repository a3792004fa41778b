"""Topic metadata for groups: ids, partition counts and a hash that detects changes.

`version` increases with every topic change, so callers can skip work while it is unchanged.
"""

from collections.abc import Callable, Iterable
from functools import cache

from ottla.model import TopicId
from ottla.server.broker.groups.metadata_hash import hash_group, hash_topic
from ottla.server.broker.metadata.image import MetadataView, TopicImage


class GroupTopics:
    """A live view of the metadata, invalidated by `on_topics_changed`."""

    __slots__ = ("_hashes", "_view", "new_topics_version", "version")

    def __init__(self, view: MetadataView) -> None:
        self._view = view
        self._hashes: dict[TopicId, int] = {}
        self.version = 0
        self.new_topics_version = 0
        """The last version that created topics, which patterns may match."""

    def on_topics_changed(self, *, are_new: bool) -> None:
        """Note that topics were created (`are_new`), deleted or given more partitions."""
        self.version += 1
        self._hashes.clear()
        if are_new:
            self.new_topics_version = self.version

    def find(self, names: Iterable[str]) -> list[TopicImage]:
        """Return the named topics that exist, sorted by name."""
        return [topic for name in sorted(names) if (topic := self._view.topic(name)) is not None]

    def id_lookup(self, names: Iterable[str]) -> Callable[[frozenset[str]], frozenset[TopicId]]:
        """Return a function that gives the ids of the existing topics in a subset of `names`, for many subsets."""
        ids = {topic.name: topic.topic_id for topic in self.find(names)}
        return cache(lambda subset: frozenset(filter(None, map(ids.get, subset))))

    def by_name(self, name: str) -> TopicImage | None:
        return self._view.topic(name)

    def name_of(self, topic_id: bytes) -> str | None:
        topic = self._view.topic_by_id(TopicId(topic_id))
        return None if topic is None else topic.name

    def names(self) -> Iterable[str]:
        """The names of all topics."""
        return self._view.topic_names()

    def hash(self, names: Iterable[str]) -> int:
        """Return the metadata hash of a subscription to these topics."""
        return hash_group((topic.name, self._hash(topic)) for topic in self.find(names))

    def _hash(self, topic: TopicImage) -> int:
        known = self._hashes.get(topic.topic_id)
        if known is None:
            known = hash_topic(topic.topic_id, topic.name, self._racks(topic))
            self._hashes[topic.topic_id] = known
        return known

    def _racks(self, topic: TopicImage) -> list[list[str]]:
        racks = {broker.node_id: broker.rack for broker in self._view.brokers() if broker.rack is not None}
        return [
            [racks[node_id] for node_id in partition.replicas if node_id in racks] for partition in topic.partitions
        ]
