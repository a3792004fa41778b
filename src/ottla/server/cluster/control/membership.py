"""Where a cluster's brokers and partition leaders are."""

from collections.abc import Sequence

from ottla.model import TopicPartition
from ottla.server.broker.metadata.image import NO_LEADER, MetadataView
from ottla.server.broker.metadata.placement import live_brokers
from ottla.server.storage_interface import BrokerEndpoint


class ClusterMembership:
    """The `Membership` of a cluster broker, read from the metadata."""

    __slots__ = ("_view",)

    def __init__(self, view: MetadataView) -> None:
        self._view = view

    @property
    def node_id(self) -> int:
        return self._view.node_id

    @property
    def controller_id(self) -> int:
        return min(live_brokers(self._view), default=self.node_id)

    def leader_for(self, partition: TopicPartition) -> int:
        topic = self._view.topic(partition.topic)
        found = None if topic is None else topic.find_partition(partition.partition)
        return NO_LEADER if found is None else found.leader

    def brokers(self, listener_name: str, *, fenced: bool = False) -> Sequence[BrokerEndpoint]:
        return sorted(
            BrokerEndpoint(broker.node_id, listener.host, listener.port, broker.rack)
            for broker in self._view.brokers()
            for listener in broker.listeners
            if listener.name == listener_name and broker.is_fenced == fenced
        )
