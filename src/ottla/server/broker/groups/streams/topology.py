"""An application's topology: which topics each subtopology reads, repartitions and logs its state to."""

from typing import Final

from ottla.common.protocol.internal.streams_group_records import StreamsGroupTopologyValue, Subtopology
from ottla.errors import InvalidRequest, StreamsInvalidTopology
from ottla.server.broker.metadata.topic_names import INTERNAL_TOPICS, is_legal_topic_name

DERIVED: Final = 0
"""The partition count or replication factor of an internal topic that leaves the choice to the broker."""
MAX_SUBTOPOLOGIES: Final = 1_000
MAX_TOPIC_REFERENCES: Final = 10_000


class Topology:
    """An immutable, indexed view of a topology record."""

    __slots__ = ("epoch", "inputs", "internal_topics", "readers", "required_topics", "subtopologies", "topics", "value")

    def __init__(self, value: StreamsGroupTopologyValue) -> None:
        self.value = value
        self.epoch = value.epoch
        self.subtopologies = {one.subtopology_id: one for one in value.subtopologies}
        self.inputs = {
            key: frozenset([*one.source_topics, *(topic.name for topic in one.repartition_source_topics)])
            for key, one in self.subtopologies.items()
        }
        """The topics that each subtopology consumes."""
        self.readers = {topic: key for key, topics in self.inputs.items() for topic in topics}
        """The subtopology that consumes each topic."""
        self.internal_topics = {
            topic.name: topic
            for one in value.subtopologies
            for topic in (*one.repartition_source_topics, *one.state_changelog_topics)
        }
        self.required_topics = frozenset([*self.readers, *self.internal_topics])
        """The topics that must exist before tasks are assigned."""
        self.topics = self.required_topics.union(*(one.repartition_sink_topics for one in value.subtopologies))

    def check_names(self) -> None:
        """Raise `StreamsInvalidTopology` for an illegal or reserved topic name."""
        for name in self.topics:
            if name in INTERNAL_TOPICS or not is_legal_topic_name(name):
                raise StreamsInvalidTopology(f"the topic name {name[:300]!r} is illegal or reserved for the broker")

    def check_features(self) -> None:
        """Raise `InvalidRequest` for a pattern subscription, which Kafka 4.4 also rejects."""
        if any(one.source_topic_regex for one in self.value.subtopologies):
            raise InvalidRequest("streams groups do not support source topic patterns; use group.protocol=classic")

    def check_structure(self) -> None:
        """Raise `StreamsInvalidTopology` for the errors that do not depend on the existing topics."""
        if len(self.subtopologies) != len(self.value.subtopologies):
            raise StreamsInvalidTopology("subtopology ids must be unique")
        for subtopology in self.subtopologies.values():
            _check_subtopology(subtopology)


def check_size(subtopologies: int, topic_references: int) -> None:
    """Raise `StreamsInvalidTopology` for a topology that is too large to process without stalling other requests."""
    if subtopologies > MAX_SUBTOPOLOGIES or topic_references > MAX_TOPIC_REFERENCES:
        raise StreamsInvalidTopology(
            f"the topology has {subtopologies} subtopologies and {topic_references} topic references; "
            f"the limits are {MAX_SUBTOPOLOGIES} and {MAX_TOPIC_REFERENCES}"
        )


def _check_subtopology(subtopology: Subtopology) -> None:
    for topic in subtopology.state_changelog_topics:
        if topic.partitions != DERIVED:
            raise StreamsInvalidTopology(f"changelog topic {topic.name} must not specify a partition count")
    for topic in subtopology.repartition_source_topics:
        if topic.partitions < 0:
            raise StreamsInvalidTopology(f"repartition topic {topic.name} cannot have {topic.partitions} partitions")
    for group in subtopology.copartition_groups:
        for indexes, count in (
            (group.source_topics, len(subtopology.source_topics)),
            (group.repartition_source_topics, len(subtopology.repartition_source_topics)),
        ):
            if not all(0 <= index < count for index in indexes):
                raise StreamsInvalidTopology("a copartition group refers to a topic that its subtopology does not read")
