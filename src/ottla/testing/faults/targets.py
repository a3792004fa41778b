"""Finds the topics and partitions that a message of any API refers to."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ottla.common.protocol.messages.fetch import FetchRequest
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.schema import Message, Struct, StructType
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.entries import (
    PARTITION_ARRAYS,
    TOPIC_ARRAYS,
    partition_of,
    topic_of,
)


class FaultTarget(NamedTuple):
    """A partition, or a whole topic if `partition` is None. `topic` is None if its id is unknown."""

    topic: str | None
    partition: int | None


class Selector(NamedTuple):
    """The targets of a fault. None matches anything."""

    topic: str | None = None
    partition: int | None = None

    def matches(self, topic: str | None, partition: int | None) -> bool:
        return self.topic in (None, topic) and (partition is None or self.partition in (None, partition))


EVERYTHING: Final = Selector()


def has_array(struct: StructType, names: frozenset[str]) -> bool:
    """Whether a message type has one of these arrays, at any depth."""
    return any(
        field.type == "array"
        and (field.name in names or (isinstance(field.of, StructType) and has_array(field.of, names)))
        for field in struct.SCHEMA.fields
    )


def arrays(item: object) -> Iterator[tuple[str, list[object]]]:
    """Yield the name and value of each non-empty array of a struct."""
    if isinstance(item, Struct):
        for field in type(item).SCHEMA.fields:
            if field.type == "array" and (value := getattr(item, field.name)):
                yield field.name, value


def partition_array(topic: object) -> tuple[str, list[object]]:
    """Return the name and value of a topic element's partition array; both empty if it has none."""
    return next(((name, items) for name, items in arrays(topic) if name in PARTITION_ARRAYS), ("", []))


def request_targets(request: Message, broker: Broker) -> set[FaultTarget]:
    """Return what a request refers to, including the partitions of its fetch session."""
    targets = set(_listed(request, broker))
    if isinstance(request, MetadataRequest) and request.topics is None:
        targets = {FaultTarget(name, None) for name in broker.image.topic_names()}
    elif isinstance(request, FetchRequest) and request.session_epoch > 0:
        if (session := broker.fetch_sessions.find(request.session_id)) is not None:
            targets.update(FaultTarget(entry.topic, entry.partition) for entry in session.entries.values())
        for forgotten in request.forgotten_topics_data:
            targets.difference_update(_of_topic(forgotten, broker))
    return targets


def _listed(struct: object, broker: Broker) -> Iterator[FaultTarget]:
    for name, items in arrays(struct):
        for item in items:
            yield from _of_topic(item, broker) if name in TOPIC_ARRAYS else _listed(item, broker)


def _of_topic(item: object, broker: Broker) -> list[FaultTarget]:
    topic = topic_of(item, broker)
    return [FaultTarget(topic, partition_of(partition)) for partition in partition_array(item)[1]] or [
        FaultTarget(topic, None)
    ]
