"""Where brokers and partition leaders are, for a single broker and for a cluster."""

from __future__ import annotations

from collections.abc import Sequence

from ottla.broker.metadata.image import NO_LEADER, MetadataView
from ottla.engine import BrokerEndpoint
from ottla.model import TopicPartition


class LocalMembership:
    """The `engine.Membership` of a single broker. Addresses are set after binding, which resolves port 0."""

    __slots__ = ("_endpoints", "_node_id", "_rack")

    def __init__(self, node_id: int, rack: str | None = None) -> None:
        self._node_id = node_id
        self._rack = rack
        self._endpoints: dict[str, BrokerEndpoint] = {}

    @property
    def node_id(self) -> int:
        return self._node_id

    def advertise(self, listener_name: str, host: str, port: int) -> None:
        """Advertise this broker as `host:port` to clients of the listener."""
        self._endpoints[listener_name] = BrokerEndpoint(self._node_id, host, port, self._rack)

    def leader_for(self, partition: TopicPartition) -> int:
        return self._node_id

    def brokers(self, listener_name: str) -> Sequence[BrokerEndpoint]:
        endpoint = self._endpoints.get(listener_name)
        return () if endpoint is None else (endpoint,)


class ClusterMembership:
    """The `engine.Membership` of a cluster broker, read from the metadata."""

    __slots__ = ("_view",)

    def __init__(self, view: MetadataView) -> None:
        self._view = view

    @property
    def node_id(self) -> int:
        return self._view.node_id

    def leader_for(self, partition: TopicPartition) -> int:
        topic = self._view.topic(partition.topic)
        found = None if topic is None else topic.find_partition(partition.partition)
        return NO_LEADER if found is None else found.leader

    def brokers(self, listener_name: str) -> Sequence[BrokerEndpoint]:
        return sorted(
            BrokerEndpoint(broker.node_id, listener.host, listener.port, broker.rack)
            for broker in self._view.brokers()
            for listener in broker.listeners
            if listener.name == listener_name and not broker.is_fenced
        )
