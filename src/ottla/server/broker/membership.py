"""The addresses of a single broker, which leads every partition."""

from collections.abc import Sequence

from ottla.model import TopicPartition
from ottla.server.storage_interface import BrokerEndpoint


class LocalMembership:
    """The `Membership` of a single broker. Addresses are set after binding, which resolves port 0."""

    __slots__ = ("_endpoints", "_node_id", "_rack")

    def __init__(self, node_id: int, rack: str | None = None) -> None:
        self._node_id = node_id
        self._rack = rack
        self._endpoints: dict[str, BrokerEndpoint] = {}

    @property
    def node_id(self) -> int:
        return self._node_id

    @property
    def controller_id(self) -> int:
        return self._node_id

    def advertise(self, listener_name: str, host: str, port: int) -> None:
        """Advertise this broker as `host:port` to clients of the listener."""
        self._endpoints[listener_name] = BrokerEndpoint(self._node_id, host, port, self._rack)

    def leader_for(self, partition: TopicPartition) -> int:
        return self._node_id

    def brokers(self, listener_name: str, *, fenced: bool = False) -> Sequence[BrokerEndpoint]:
        endpoint = self._endpoints.get(listener_name)
        return () if endpoint is None or fenced else (endpoint,)
