"""What a user may not do, as the brokers report it. What a cluster does not reveal is taken to be allowed.

A dry run predicts its refusals from this, and the console hides what would fail.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from typing import Final

from ottla.acls import Operation
from ottla.client.admin.admin import Admin
from ottla.client.group.coordinator import CoordinatorLink
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from ottla.common.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla.common.protocol.primitives import EncodeError
from ottla.errors import ClusterAuthorizationFailed, GroupAuthorizationFailed, KafkaError, TopicAuthorizationFailed

type Forbidden = frozenset[Operation]

_TOPIC_DENIED: Final = TopicAuthorizationFailed.code


async def require_api(admin: Admin, api_key: ApiKey) -> None:
    """Raise `UnsupportedVersion` if the cluster lacks the request that would make the change."""
    (await admin.cluster.any_connection()).version_for(api_key)


async def forbidden_on_topics(admin: Admin, topics: Collection[str] | None) -> dict[str, Forbidden]:
    """Ask about these topics, or with None about all that the user may describe. After a failure, there is no entry."""
    request = MetadataRequest(
        topics=None if topics is None else [MetadataRequestTopic(name=name) for name in topics],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=True,
    )
    with suppress(KafkaError, EncodeError):
        response = await admin.cluster.call(ApiKey.METADATA, request, MetadataResponse)
        return {
            str(row.name): _forbidden(0 if row.error_code == _TOPIC_DENIED else row.topic_authorized_operations)
            for row in response.topics
        }
    return {}


async def forbidden_on_group(admin: Admin, group_id: str) -> Forbidden:
    """Up to version 5, DescribeGroups also answers for a new group or one of another type, which it reports as dead."""
    request = DescribeGroupsRequest(groups=[group_id], include_authorized_operations=True)
    with suppress(KafkaError, EncodeError):
        response = await CoordinatorLink(admin.cluster, group_id).call(
            ApiKey.DESCRIBE_GROUPS, request, DescribeGroupsResponse, lambda it: it.groups[0].error_code, at_most=5
        )
        return _forbidden(response.groups[0].authorized_operations)
    return frozenset()


async def forbidden_on_cluster(admin: Admin) -> Forbidden:
    """Apache Kafka logs this as a denial if the user may not describe the cluster."""
    request = DescribeClusterRequest(include_cluster_authorized_operations=True)
    with suppress(KafkaError):
        response = await admin.cluster.call(ApiKey.DESCRIBE_CLUSTER, request, DescribeClusterResponse)
        return _forbidden(response.cluster_authorized_operations)
    return frozenset()


@cache
def _forbidden(authorized_operations: int) -> Forbidden:
    """Read a bit field, which is negative if the broker does not report it."""
    if authorized_operations < 0:
        return frozenset()
    if authorized_operations == 0:  # a user who may not describe the resource learns nothing else about it
        return frozenset([Operation.DESCRIBE])
    return frozenset(one for one in Operation if not authorized_operations >> one & 1)


async def topic_denials(admin: Admin, topics: Collection[str], operation: Operation) -> dict[str, KafkaError]:
    """Return an error for each topic on which the user lacks the permission."""
    return {
        name: TopicAuthorizationFailed(_lacking(operation, f"topic {name!r}"))
        for name, forbidden in (await forbidden_on_topics(admin, topics)).items()
        if operation in forbidden
    }


async def group_denial(admin: Admin, group_id: str, operation: Operation) -> KafkaError | None:
    """Return an error if the user lacks the permission."""
    if operation in await forbidden_on_group(admin, group_id):
        return GroupAuthorizationFailed(_lacking(operation, f"group {group_id!r}"))
    return None


async def cluster_denial(admin: Admin, operation: Operation) -> KafkaError | None:
    """Return an error if the user lacks the permission."""
    if operation in await forbidden_on_cluster(admin):
        return ClusterAuthorizationFailed(_lacking(operation, "the cluster"))
    return None


def as_write_denial(error: KafkaError, topic: str) -> KafkaError:
    """Name the permission that a refused write lacks. Return any other error as it is.

    A user who may write to no topic is already refused a producer id, with an error that blames the cluster.
    """
    if isinstance(error, ClusterAuthorizationFailed | TopicAuthorizationFailed):
        return TopicAuthorizationFailed(_lacking(Operation.WRITE, f"topic {topic!r}"))
    return error


@contextmanager
def writing_to(topic: str) -> Iterator[None]:
    """Apply `as_write_denial` to a block that needs no other permission than Write on the topic."""
    try:
        yield
    except (ClusterAuthorizationFailed, TopicAuthorizationFailed) as error:
        raise as_write_denial(error, topic) from None


def _lacking(operation: Operation, resource: str) -> str:
    return f"this needs the {operation.name.title().replace('_', '')} permission on {resource}"
