"""Definitions of auto-created and internal topics. Internal topics get Kafka 4.4's configs, in its order."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from ottla.common.clock import Clock
from ottla.common.config.broker_config import BrokerConfig
from ottla.model import OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC, TRANSACTION_TOPIC
from ottla.server.broker.metadata.create_topics import TopicSpec


class HiddenTopics:
    """The topics that Metadata does not report yet, which imitates Kafka's asynchronous auto-creation.

    Some clients depend on Kafka's delay. kafka-go's `WatchPartitionChanges` misses a topic that appears during the
    reader's rebalance, and `ottla.auto.create.topics.delay.ms=1000` makes that as rare as on Kafka.
    """

    def __init__(self, clock: Clock, config: BrokerConfig) -> None:
        self._clock = clock
        self._seconds = config.integer("ottla.auto.create.topics.delay.ms") / 1000
        self._deadlines: dict[str, float] = {}

    def __contains__(self, name: str) -> bool:
        return name in self._deadlines and self._clock.monotonic() < self._deadlines[name]

    def add(self, names: Iterable[str]) -> None:
        """Hide topics that are about to be created."""
        if self._seconds:
            now = self._clock.monotonic()
            current = {name: deadline for name, deadline in self._deadlines.items() if now < deadline}
            self._deadlines = dict.fromkeys(names, now + self._seconds) | current


def topic_to_create(name: str, config: BrokerConfig) -> TopicSpec:
    """Return the definition with which the topic is created automatically."""
    internal = _INTERNAL.get(name)
    if internal is not None:
        return internal(config)
    return TopicSpec(name, config.num_partitions, config.default_replication_factor)


def _offsets_topic(config: BrokerConfig) -> TopicSpec:
    return TopicSpec(
        OFFSETS_TOPIC,
        config.integer("offsets.topic.num.partitions"),
        config.integer("offsets.topic.replication.factor"),
        configs=[
            ("compression.type", "producer"),
            ("cleanup.policy", "compact"),
            ("segment.bytes", str(config.get("offsets.topic.segment.bytes"))),
        ],
    )


def _transaction_topic(config: BrokerConfig) -> TopicSpec:
    return TopicSpec(
        TRANSACTION_TOPIC,
        config.integer("transaction.state.log.num.partitions"),
        config.integer("transaction.state.log.replication.factor"),
        configs=[
            ("compression.type", "uncompressed"),
            ("cleanup.policy", "compact"),
            ("min.insync.replicas", str(config.get("transaction.state.log.min.isr"))),
            ("segment.bytes", str(config.get("transaction.state.log.segment.bytes"))),
            ("unclean.leader.election.enable", "false"),
        ],
    )


def _share_group_topic(config: BrokerConfig) -> TopicSpec:
    return TopicSpec(
        SHARE_GROUP_STATE_TOPIC,
        config.integer("share.coordinator.state.topic.num.partitions"),
        config.integer("share.coordinator.state.topic.replication.factor"),
        configs=[
            ("compression.type", "producer"),
            ("cleanup.policy", "delete"),
            ("min.insync.replicas", str(config.get("share.coordinator.state.topic.min.isr"))),
            ("retention.ms", "-1"),
            ("segment.bytes", str(config.get("share.coordinator.state.topic.segment.bytes"))),
        ],
    )


_INTERNAL: Final[Mapping[str, Callable[[BrokerConfig], TopicSpec]]] = {
    OFFSETS_TOPIC: _offsets_topic,
    TRANSACTION_TOPIC: _transaction_topic,
    SHARE_GROUP_STATE_TOPIC: _share_group_topic,
}
