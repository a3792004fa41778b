"""Released import path of `ottla.client.metadata`."""

from ottla.client.metadata import (
    DEFAULT_PORT,
    BrokerAddress,
    PartitionInfo,
    TopicInfo,
    newest_epochs,
    parse_bootstrap,
    topic_info,
)

__all__ = [
    "DEFAULT_PORT",
    "BrokerAddress",
    "PartitionInfo",
    "TopicInfo",
    "newest_epochs",
    "parse_bootstrap",
    "topic_info",
]
