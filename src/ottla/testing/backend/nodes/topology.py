"""Which nodes exist and run, and which of them coordinates what. It outlives restarts."""

from collections.abc import Sequence
from typing import NamedTuple
from zlib import crc32

from ottla.model import TopicPartition
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.storage_interface import BrokerEndpoint


class CoordinatorKey(NamedTuple):
    name: str
    is_transaction: bool


class NodeTopology:
    """The `Membership` of a broker with `count` nodes, whose ids start at its own `node_id`."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.node_id = 0
        self.stopped: set[int] = set()
        self.ports: dict[tuple[int, str], int] = {}
        """The bound port of each node id and listener name."""
        self.endpoints: dict[tuple[int, str], BrokerEndpoint] = {}
        """The advertised addresses, likewise."""
        self.coordinators: dict[CoordinatorKey, int] = {}

    @property
    def node_ids(self) -> range:
        return range(self.node_id, self.node_id + self.count)

    @property
    def live(self) -> list[int]:
        return [node_id for node_id in self.node_ids if node_id not in self.stopped]

    @property
    def controller_id(self) -> int:
        return self.live[0]

    def leader_for(self, partition: TopicPartition) -> int:
        """Only FindCoordinator calls this, and its response is corrected to `coordinator`."""
        return self.controller_id

    def brokers(self, listener_name: str, *, fenced: bool = False) -> Sequence[BrokerEndpoint]:
        keys = [(node_id, listener_name) for node_id in (sorted(self.stopped) if fenced else self.live)]
        return [self.endpoints[key] for key in keys if key in self.endpoints]

    def node_of(self, context: RequestContext) -> int:
        """Return the node that a client is connected to."""
        name, port = context.listener_name, context.peer.local_port
        return next((one for one in self.node_ids if self.ports.get((one, name)) == port), self.node_id)

    def coordinator(self, key: CoordinatorKey) -> int:
        """Return a key's coordinator, which keeps that role until it stops."""
        live = self.live
        if self.coordinators.get(key) not in live:
            self.coordinators[key] = live[crc32(key.name.encode(errors="replace")) % len(live)]
        return self.coordinators[key]

    def check_known(self, node_id: int) -> None:
        if node_id not in self.node_ids:
            raise ValueError(f"unknown node {node_id}; expected one of {list(self.node_ids)}")

    def choose(self, wanted: int | None, current: int, preferred: Sequence[int] = ()) -> int:
        """Return the target of a move: by default the next live node, if possible a preferred one."""
        if wanted is not None:
            self.check_known(wanted)
            if wanted in self.stopped:
                raise ValueError(f"node {wanted} is stopped; call start_node({wanted}) first")
            return wanted
        others = [node_id for node_id in self.live if node_id != current]
        if not others:
            raise ValueError(f"node {current} is the only one that runs")
        return min(others, key=lambda one: (one not in preferred, one < current, one))

    def reset(self) -> None:
        self.stopped.clear()
        self.coordinators.clear()
