"""DescribeGroups v0 to v6: state, protocol and members of classic groups.

A missing or non-classic group is "Dead" without an error up to v5, and GROUP_ID_NOT_FOUND in v6 (KIP-1043).
"""

from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.describe_groups import (
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from ottla.errors import (
    GroupAuthorizationFailed,
    GroupIdNotFound,
    KafkaError,
)
from ottla.server.broker.groups.classic.group import ClassicGroup, ClassicState
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.authorized_operations import authorized_operations
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps

NOT_FOUND_FROM_VERSION: Final = 6


def handle(request: DescribeGroupsRequest, context: RequestContext) -> Steps[DescribeGroupsResponse]:
    rows = yield from map_in_steps(request.groups, lambda group_id: _row(group_id, context))
    if request.include_authorized_operations:
        for row in rows:
            if not row.error_code:
                row.authorized_operations = authorized_operations(context, Resource.GROUP, row.group_id)
    return DescribeGroupsResponse(groups=rows)


def _row(group_id: str, context: RequestContext) -> DescribedGroup:
    if not context.allows(Operation.DESCRIBE, Resource.GROUP, group_id):
        return DescribedGroup(group_id=group_id, error_code=GroupAuthorizationFailed.code)
    try:
        return _described(context.broker.groups.describe_classic(group_id))
    except GroupIdNotFound as error:
        row = DescribedGroup(group_id=group_id, group_state=ClassicState.DEAD)
        if context.api_version >= NOT_FOUND_FROM_VERSION:
            row.error_code = error.code
            row.error_message = str(error)
        return row
    except KafkaError as error:
        return DescribedGroup(group_id=group_id, error_code=error.code)


def _described(group: ClassicGroup) -> DescribedGroup:
    is_stable = group.state is ClassicState.STABLE
    return DescribedGroup(
        group_id=group.group_id,
        group_state=group.state_name,
        protocol_type=group.protocol_type,
        protocol_data=(group.protocol_name or "") if is_stable else "",
        members=[
            DescribedGroupMember(
                member_id=member.member_id,
                group_instance_id=member.group_instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                member_metadata=member.metadata(group.protocol_name) if is_stable else b"",
                member_assignment=member.assignment,  # the previous generation's during a rebalance
            )
            for member in group.members.values()
        ],
    )
