"""ListGroups v0 to v5: list groups, optionally filtered by state (v4) and type (v5)."""

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.list_groups import ListedGroup, ListGroupsRequest, ListGroupsResponse
from ottla.errors import CoordinatorLoadInProgress
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext


def handle(request: ListGroupsRequest, context: RequestContext) -> Steps[ListGroupsResponse]:
    yield from context.broker.coordinators.import_groups()
    yield from context.broker.groups.shards.wait_for_all()
    if context.broker.groups.shards.is_loading:
        return ListGroupsResponse(error_code=CoordinatorLoadInProgress.code)
    sees_all = context.allows(Operation.DESCRIBE, Resource.CLUSTER, log=False)
    response = ListGroupsResponse()
    for number, group in enumerate(context.broker.groups.list_groups(request.states_filter, request.types_filter), 1):
        if sees_all or context.allows(Operation.DESCRIBE, Resource.GROUP, group.group_id, log=False):
            response.groups.append(
                ListedGroup(
                    group_id=group.group_id,
                    protocol_type=group.protocol_type,
                    group_state=group.state_name,
                    group_type=group.group_type,
                )
            )
        if number % ITEMS_PER_STEP == 0:
            yield
    return response
