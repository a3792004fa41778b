"""DeleteGroups v0 to v3: delete empty groups and their offsets. The response waits until that is durable."""

from __future__ import annotations

from functools import partial

from ottla.acls import Operation, Resource
from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.responses import ITEMS_PER_STEP, DeferredResponse, RequestContext, Settled
from ottla.errors import (
    GroupAuthorizationFailed,
    KafkaError,
    PolicyViolation,
)
from ottla.protocol.messages.delete_groups import DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse


def handle(request: DeleteGroupsRequest, context: RequestContext) -> Steps[Settled]:
    deferred = DeferredResponse()
    waiting = dict.fromkeys(request.groups_names)
    results: list[DeletableGroupResult] = []

    def take(group_id: str, error: KafkaError | None) -> None:
        results.append(_result(group_id, error))
        if len(results) == len(waiting):
            deferred.complete(DeleteGroupsResponse(results=results))

    if not waiting:
        deferred.complete(DeleteGroupsResponse())
    for number, group_id in enumerate(waiting, 1):
        if context.allows(Operation.DELETE, Resource.GROUP, group_id):
            context.broker.groups.delete_group(group_id, partial(take, group_id))
        else:
            take(group_id, GroupAuthorizationFailed())
        if number % ITEMS_PER_STEP == 0:
            yield
    return deferred


def _result(group_id: str, error: KafkaError | None) -> DeletableGroupResult:
    if error is None:
        return DeletableGroupResult(group_id=group_id)
    message = error.message if isinstance(error, PolicyViolation) else None  # Kafka's own errors have no message
    return DeletableGroupResult(group_id=group_id, error_code=error.code, error_message=message)
