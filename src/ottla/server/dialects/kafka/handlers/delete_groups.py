"""DeleteGroups v0 to v3: delete empty groups and their offsets. The response waits until that is durable."""

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.delete_groups import DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse
from ottla.errors import (
    GroupAuthorizationFailed,
    KafkaError,
    PolicyViolation,
)
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import overlap
from ottla.server.dialects.kafka.audit import log_request
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps


def handle(request: DeleteGroupsRequest, context: RequestContext) -> Steps[DeleteGroupsResponse]:
    results = yield from map_in_steps(
        dict.fromkeys(request.groups_names), lambda one: DeletableGroupResult(group_id=one)
    )
    yield from overlap(_delete(result, context) for result in results)
    return DeleteGroupsResponse(results=results)


def _delete(result: DeletableGroupResult, context: RequestContext) -> Steps[None]:
    try:
        if not context.allows(Operation.DELETE, Resource.GROUP, result.group_id):
            raise GroupAuthorizationFailed
        yield from context.broker.groups.delete_group(result.group_id)
        log_request(context, "group deleted", group=result.group_id)
    except KafkaError as error:
        result.error_code = error.code
        if isinstance(error, PolicyViolation):  # Kafka's own errors have no message
            result.error_message = error.message
