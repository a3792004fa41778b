"""Predict the refusals that a change would meet. What a cluster does not reveal is taken to be allowed."""

from collections.abc import Collection
from contextlib import suppress

from ottla.acls import Operation
from ottla.client.admin.admin import Admin
from ottla.client.group.coordinator import CoordinatorLink
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from ottla.common.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla.common.protocol.primitives import EncodeError
from ottla.errors import ClusterAuthorizationFailed, GroupAuthorizationFailed, KafkaError, TopicAuthorizationFailed


async def require_api(admin: Admin, api_key: ApiKey) -> None:
    """Raise `UnsupportedVersion` if the cluster lacks the request that would make the change."""
    (await admin.cluster.any_connection()).version_for(api_key)


async def topic_denials(admin: Admin, topics: Collection[str], operation: Operation) -> dict[str, KafkaError]:
    """Return an error for each topic on which the user lacks the permission."""
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name=name) for name in topics],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=True,
    )
    with suppress(KafkaError, EncodeError):
        return {
            str(row.name): TopicAuthorizationFailed(_lacking(operation, f"topic {row.name!r}"))
            for row in (await admin.cluster.call(ApiKey.METADATA, request, MetadataResponse)).topics
            if _denies(row.topic_authorized_operations, operation)
        }
    return {}


async def group_denial(admin: Admin, group_id: str, operation: Operation) -> KafkaError | None:
    """Return an error if the user lacks the permission.

    Up to version 5, DescribeGroups also reveals that for a new group or one of another type, which it reports as dead.
    """
    request = DescribeGroupsRequest(groups=[group_id], include_authorized_operations=True)
    with suppress(KafkaError, EncodeError):
        response = await CoordinatorLink(admin.cluster, group_id).call(
            ApiKey.DESCRIBE_GROUPS, request, DescribeGroupsResponse, lambda it: it.groups[0].error_code, at_most=5
        )
        if _denies(response.groups[0].authorized_operations, operation):
            return GroupAuthorizationFailed(_lacking(operation, f"group {group_id!r}"))
    return None


async def cluster_denial(admin: Admin, operation: Operation) -> KafkaError | None:
    """Return an error if the user lacks the permission."""
    request = DescribeClusterRequest(include_cluster_authorized_operations=True)
    with suppress(KafkaError):
        response = await admin.cluster.call(ApiKey.DESCRIBE_CLUSTER, request, DescribeClusterResponse)
        if _denies(response.cluster_authorized_operations, operation):
            return ClusterAuthorizationFailed(_lacking(operation, "the cluster"))
    return None


def _denies(authorized_operations: int, operation: Operation) -> bool:
    """The operations are a bit field, which includes Describe unless the broker does not report them."""
    return authorized_operations > 0 and not authorized_operations >> operation & 1


def _lacking(operation: Operation, resource: str) -> str:
    return f"this needs the {operation.name.title().replace('_', '')} permission on {resource}"
