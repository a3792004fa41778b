"""The nodes of one run of a server: their listeners, and stopping and starting them."""

from collections import defaultdict

from ottla.model import TopicPartition
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.listener import ProtocolListener
from ottla.server.server import Server
from ottla.testing.backend.nodes.admin_routing import AdminRouting
from ottla.testing.backend.nodes.coordinator_routing import CoordinatorRouting
from ottla.testing.backend.nodes.leader_routing import LeaderRouting
from ottla.testing.backend.nodes.leaders import elect_leaders, register_nodes
from ottla.testing.backend.nodes.share_routing import ShareRouting
from ottla.testing.backend.nodes.topology import CoordinatorKey, NodeTopology
from ottla.testing.backend.topics import describe_partition


class NodeSet:
    """Use it on the server's event loop."""

    def __init__(self, server: Server, topology: NodeTopology) -> None:
        self._server = server
        self._topology = topology
        self._listeners: dict[int, list[ProtocolListener]] = defaultdict(list)

    async def open(self, router: Router) -> None:
        """Turn a server that does not accept connections yet into several nodes. Raises `OSError`."""
        server, topology = self._server, self._topology
        for configured, listener in zip(server.config.listeners, list(server.listeners), strict=True):
            if configured.speaks_kafka:
                await self._bind_for_each_node(listener)
        server.broker.membership = topology
        register_nodes(server.broker, topology)
        admin = AdminRouting(topology)
        admin.install(router)
        for routing in (LeaderRouting(topology), ShareRouting(topology), CoordinatorRouting(topology), admin):
            server.admission.attach(routing)

    async def _bind_for_each_node(self, first: ProtocolListener) -> None:
        topology, listener = self._topology, first
        (endpoint,) = self._server.broker.membership.brokers(first.name)
        for node_id in topology.node_ids:
            key = node_id, first.name
            if node_id != topology.node_id:
                listener = first.duplicate()
                await listener.bind(first.host, topology.ports.get(key, 0))
                self._server.listeners.append(listener)
                endpoint = endpoint._replace(node_id=node_id, port=listener.port)
            topology.ports[key], topology.endpoints[key] = listener.port, endpoint
            self._listeners[node_id].append(listener)

    def add_twin(self, listener: ProtocolListener, twin: ProtocolListener) -> None:
        """Make `twin` stop and start with the node that has `listener`."""
        for listeners in self._listeners.values():
            if listener in listeners:
                listeners.append(twin)

    async def stop(self, node_id: int) -> None:
        topology = self._topology
        topology.check_known(node_id)
        if topology.live == [node_id]:
            raise ValueError(f"node {node_id} is the only one that runs; use stop() for a complete outage")
        topology.stopped.add(node_id)
        for listener in self._listeners[node_id]:
            listener.stop_accepting()
            await listener.abort()
            await listener.bind(listener.host, listener.port)  # keeps the port, but refuses connections
        elect_leaders(self._server.broker, topology.live, {})

    async def start(self, node_id: int) -> None:
        topology = self._topology
        topology.check_known(node_id)
        if node_id in topology.stopped:
            for listener in self._listeners[node_id]:
                await listener.start()
            topology.stopped.remove(node_id)
            elect_leaders(self._server.broker, topology.live, {})

    async def move_leader(self, partition: TopicPartition, wanted: int | None) -> int:
        image = describe_partition(self._server.broker, *partition)
        leader = self._topology.choose(wanted, image.leader, image.replicas)
        elect_leaders(self._server.broker, self._topology.live, {partition: leader})
        return leader

    async def move_coordinator(self, key: CoordinatorKey, wanted: int | None) -> int:
        topology = self._topology
        topology.coordinators[key] = topology.choose(wanted, topology.coordinator(key))
        return topology.coordinators[key]
