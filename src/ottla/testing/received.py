"""The entries of a broker's request log."""

from dataclasses import dataclass, field
from typing import Any

from ottla.model import TopicPartition


@dataclass(slots=True)
class ReceivedRequest:
    """A request as it arrived, from `EmbeddedBroker.requests`.

    Attributes:
        api: Kafka's name for the API, such as `"Produce"`.
        version: The API version.
        client_id: The client id in its header.
        node_id: The node that received it.
        time_ms: The broker's time at its arrival.
        topics: The sorted names of the topics that it refers to.
        partitions: The sorted partitions that it refers to, including those of its fetch session.
        fields: Its body as dicts and lists, with Kafka's field names in snake case. A record batch is summarized as
            `{"count": 2, "bytes": 85, "compression": "none"}`.
        errors: The names of the errors in its response; empty until it has one.
    """

    api: str
    version: int
    client_id: str | None
    node_id: int
    time_ms: int
    topics: list[str]
    partitions: list[TopicPartition]
    fields: dict[str, Any] = field(repr=False)
    errors: list[str]
