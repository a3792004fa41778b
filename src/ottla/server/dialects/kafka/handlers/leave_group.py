"""LeaveGroup v0 to v5: remove members from a group. Up to v2 there is one member, with a top-level error."""

from typing import Final

from ottla.common.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberResponse
from ottla.errors import KafkaError
from ottla.server.broker.groups.classic.requests import LeavingMember
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.handlers.group_rows import code_of
from ottla.server.dialects.kafka.responses import RequestContext

SEVERAL_MEMBERS_FROM_VERSION: Final = 3


def handle(request: LeaveGroupRequest, context: RequestContext) -> Steps[LeaveGroupResponse]:
    is_one = context.api_version < SEVERAL_MEMBERS_FROM_VERSION
    leaving = [LeavingMember(member.member_id, member.group_instance_id, member.reason) for member in request.members]
    if is_one:
        leaving = [LeavingMember(request.member_id, None)]
    try:
        outcomes = yield from context.broker.groups.leave(request.group_id, leaving)
    except KafkaError as error:
        return LeaveGroupResponse(error_code=error.code)
    if is_one:
        return LeaveGroupResponse(error_code=code_of(outcomes[0].error))
    return LeaveGroupResponse(
        members=[
            MemberResponse(
                member_id=outcome.member_id,
                group_instance_id=outcome.group_instance_id,
                error_code=code_of(outcome.error),
            )
            for outcome in outcomes
        ]
    )
