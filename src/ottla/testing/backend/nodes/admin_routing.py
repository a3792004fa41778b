"""Serves the requests that are about a node itself, and carries out elections and reassignments."""

from functools import partial
from typing import Any, Final

from ottla.common.config.resource_type import ResourceType
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.common.protocol.messages.describe_log_dirs import DescribeLogDirsResponse
from ottla.common.protocol.messages.elect_leaders import ElectLeadersResponse
from ottla.common.protocol.schema import Message
from ottla.model import TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.responses import HandlerResult, RequestContext
from ottla.server.dialects.kafka.router import Router
from ottla.testing.backend.nodes.leaders import elect_leaders, find_partition
from ottla.testing.backend.nodes.topology import NodeTopology
from ottla.testing.faults.patches import PatchingInterceptor
from ottla.testing.faults.targets import arrays

_NODE_RESOURCES: Final = (ResourceType.BROKER, ResourceType.BROKER_LOGGER)


class AdminRouting(PatchingInterceptor):
    """Handlers know only the first node's id, so it is swapped with that of the node that received the request."""

    def __init__(self, topology: NodeTopology) -> None:
        super().__init__()
        self._topology = topology

    def install(self, router: Router) -> None:
        """ApiVersions is changed in its route, because no interceptor sees it before SASL authentication."""
        route = router.known[ApiKey.API_VERSIONS]

        def handle(request: ApiVersionsRequest, context: RequestContext) -> HandlerResult:
            request.node_id = self._swaps(context).get(request.node_id, request.node_id)
            return route.handle(request, context)

        router.known[ApiKey.API_VERSIONS] = route._replace(handle=handle)

    def on_request(self, exchange: Exchange) -> None:
        context, broker = exchange.context, exchange.context.broker
        match exchange.header.api_key:
            case ApiKey.DESCRIBE_CONFIGS | ApiKey.ALTER_CONFIGS | ApiKey.INCREMENTAL_ALTER_CONFIGS:
                swap = partial(_swap_ids, {str(old): str(new) for old, new in self._swaps(context).items()})
                swap(exchange.request)
                self.patch(exchange, swap)
            case ApiKey.DESCRIBE_LOG_DIRS:
                self.patch(exchange, partial(_keep_replicas, broker, self._topology.node_of(context)))
            case ApiKey.ALTER_PARTITION_REASSIGNMENTS:
                self.patch(exchange, lambda _: elect_leaders(broker, self._topology.live, {}))
            case ApiKey.ELECT_LEADERS:
                self.patch(exchange, partial(self._elect_preferred, broker))

    def _swaps(self, context: RequestContext) -> dict[int, int]:
        first, own = self._topology.node_id, self._topology.node_of(context)
        return {first: own, own: first}

    def _elect_preferred(self, broker: Broker, response: ElectLeadersResponse) -> None:
        leaders = {
            TopicPartition(topic.topic, image.partition): image.replicas[0]
            for topic in response.replica_election_results
            for result in topic.partition_result
            if not result.error_code and (image := find_partition(broker, topic.topic, result.partition_id))
        }
        elect_leaders(broker, self._topology.live, leaders)


def _swap_ids(swaps: dict[str, str], message: Message | None) -> None:
    resources: list[Any] = [item for _, items in arrays(message) for item in items]
    for resource in resources:
        if resource.resource_type in _NODE_RESOURCES:
            resource.resource_name = swaps.get(resource.resource_name, resource.resource_name)
            for config in getattr(resource, "configs", ()):
                if config.name in ("node.id", "broker.id"):
                    config.value = swaps.get(config.value, config.value)


def _keep_replicas(broker: Broker, node_id: int, response: DescribeLogDirsResponse) -> None:
    for directory in response.results:
        for topic in directory.topics:
            topic.partitions = [
                one
                for one in topic.partitions
                if (image := find_partition(broker, topic.name, one.partition_index)) and node_id in image.replicas
            ]
        directory.topics = [topic for topic in directory.topics if topic.partitions]
