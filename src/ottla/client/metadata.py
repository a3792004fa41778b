"""Released import path of `ottla.client.network.metadata`."""

from ottla.client.network.metadata import (
    BrokerAddress,
    PartitionInfo,
    TopicInfo,
    by_topic,
    newest_epochs,
    parse_bootstrap,
    topic_info,
)

__all__ = ["BrokerAddress", "PartitionInfo", "TopicInfo", "by_topic", "newest_epochs", "parse_bootstrap", "topic_info"]
