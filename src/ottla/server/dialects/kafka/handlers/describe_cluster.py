"""DescribeCluster v0 to v2: the cluster's brokers and its controller.

A broker listener rejects requests for controller endpoints (KIP-919).
"""

from typing import Final

from ottla.acls import Resource
from ottla.common.protocol.messages.describe_cluster import (
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from ottla.errors import KafkaError, MismatchedEndpointType, UnsupportedEndpointType
from ottla.server.dialects.kafka.authorized_operations import authorized_operations
from ottla.server.dialects.kafka.responses import RequestContext

BROKERS: Final = 1
CONTROLLERS: Final = 2


def handle(request: DescribeClusterRequest, context: RequestContext) -> DescribeClusterResponse:
    error = _check_endpoint_type(request.endpoint_type)
    if error is not None:
        return DescribeClusterResponse(error_code=error.code, error_message=str(error))
    broker = context.broker
    response = DescribeClusterResponse(
        cluster_id=broker.cluster_id,
        controller_id=broker.membership.controller_id,
        brokers=[
            DescribeClusterBroker(broker_id=one.node_id, host=one.host, port=one.port, rack=one.rack)
            for one in broker.membership.brokers(context.listener_name)
        ],
    )
    if request.include_fenced_brokers:
        response.brokers += [
            DescribeClusterBroker(broker_id=one.node_id, host=one.host, port=one.port, rack=one.rack, is_fenced=True)
            for one in broker.membership.brokers(context.listener_name, fenced=True)
        ]
    if request.include_cluster_authorized_operations:
        response.cluster_authorized_operations = authorized_operations(context, Resource.CLUSTER)
    return response


def _check_endpoint_type(endpoint_type: int) -> KafkaError | None:
    if endpoint_type == BROKERS:
        return None
    if endpoint_type == CONTROLLERS:
        return MismatchedEndpointType("Controller endpoints were requested from a broker listener.")
    return UnsupportedEndpointType(f"Unsupported endpoint type {endpoint_type} (expected 1 or 2).")
