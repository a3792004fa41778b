"""Says why a coordinator has refused a JoinGroup. The response has only an error code, and no room for a message."""

from contextlib import suppress

from ottla.client.group.assignors import ASSIGNORS
from ottla.client.group.classic_format import PROTOCOL_TYPE
from ottla.client.group.membership import GroupSettings
from ottla.client.network.connection import Connection
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_groups import DescribedGroup, DescribeGroupsRequest, DescribeGroupsResponse
from ottla.errors import GroupMaxSizeReached, InconsistentGroupProtocol, InvalidSessionTimeout, KafkaError


async def explain_refusal(error: KafkaError, settings: GroupSettings, connection: Connection) -> KafkaError:
    """Return the error of a JoinGroup, with a message that names the setting at fault if there is one."""
    refusal = f"cannot join group {settings.group_id!r}"
    if isinstance(error, InvalidSessionTimeout):
        return InvalidSessionTimeout(
            f"{refusal}: session_timeout_ms is {settings.session_timeout_ms}; choose a value between the "
            "broker's group.min.session.timeout.ms and group.max.session.timeout.ms"
        )
    if isinstance(error, GroupMaxSizeReached):
        return GroupMaxSizeReached(f"{refusal}: it is full; see the broker's group.max.size or group.consumer.max.size")
    if isinstance(error, InconsistentGroupProtocol):
        return InconsistentGroupProtocol(f"{refusal}: {await _describe_mismatch(settings, connection)}")
    return error


async def _describe_mismatch(settings: GroupSettings, connection: Connection) -> str:
    """Say what the group's members use, if the coordinator tells, and what this member offers."""
    group = DescribedGroup()
    with suppress(KafkaError):
        request = DescribeGroupsRequest(groups=[settings.group_id])
        response = await connection.call(ApiKey.DESCRIBE_GROUPS, request, DescribeGroupsResponse)
        group = next(iter(response.groups), group)
    if group.protocol_type not in ("", PROTOCOL_TYPE):
        return f"its members are no consumers, but of the type {group.protocol_type!r}; choose another group id"
    offered = f"this member offers the assignors {', '.join(settings.assignors)}"
    remedy = "GroupSettings.assignors (partition.assignment.strategy)"
    if group.protocol_data in ASSIGNORS:
        return f"{offered}, and the group uses {group.protocol_data}; add that to {remedy}"
    if group.protocol_data:
        return (
            f"{offered}, and the group uses {group.protocol_data!r}, which this client lacks; "
            f"first give the other members one of the {remedy}"
        )
    return (
        f"{offered}, and the group's members share none of them, or it is no consumer group; "
        f"add theirs to {remedy}, such as roundrobin for aiokafka"
    )
