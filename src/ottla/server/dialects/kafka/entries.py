"""Recognizes the topics and partitions in a message of any API, by the names that Kafka's schemas give their fields."""

from collections.abc import Container
from functools import cache
from typing import Final

from ottla.common.config.resource_type import ResourceType
from ottla.common.protocol.apis import API
from ottla.common.protocol.schema import StructType
from ottla.model import ZERO_TOPIC_ID
from ottla.server.broker.broker import Broker

TOPIC_ARRAYS: Final = frozenset(
    {"topics", "topic_data", "topic_names", "topic_partitions", "v3_and_below_topics", "resources"}
)
PARTITION_ARRAYS: Final = frozenset({"partitions", "partition_data", "partition_indexes", "partition_responses"})
TOPIC_FIELDS: Final = ("name", "topic", "topic_name", "resource_name")
NUMBER_FIELDS: Final = ("index", "partition", "partition_index", "partition_id")


def topic_of(item: object, broker: Broker) -> str | None:
    """Return the topic that an array element names, if any."""
    if isinstance(item, str):
        return item
    if getattr(item, "resource_type", ResourceType.TOPIC) != ResourceType.TOPIC:
        return None
    for field in TOPIC_FIELDS:
        if name := getattr(item, field, None):
            return str(name)
    return broker.topic_name(getattr(item, "topic_id", ZERO_TOPIC_ID))


def partition_of(item: object) -> int | None:
    """Return the partition number of an array element, if it has one."""
    candidates = (item, *(getattr(item, field, None) for field in NUMBER_FIELDS))
    return next((number for number in candidates if isinstance(number, int)), None)


@cache
def partition_fields(api_key: int) -> tuple[str, str, str, str]:
    """Return a request's fields for its topics, a topic's name, its partitions and their numbers; "" if absent."""
    topics, topic = _find_field(API[api_key].request, TOPIC_ARRAYS)
    partitions, partition = _find_field(topic, PARTITION_ARRAYS)
    return topics, _find_field(topic, TOPIC_FIELDS)[0], partitions, _find_field(partition, NUMBER_FIELDS)[0]


def _find_field(struct: object, names: Container[str]) -> tuple[str, object]:
    """Return the name and element type of the first field with one of these names."""
    fields = struct.SCHEMA.fields if isinstance(struct, StructType) else ()
    return next(((field.name, field.of) for field in fields if field.name in names), ("", None))
