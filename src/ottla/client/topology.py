"""Released import path of `ottla.client.network.metadata`."""

from ottla.client.network.metadata import (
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
