"""SyncGroup v0 to v5: distribute a generation's assignment. Followers wait for the leader's request.

From v5 a member must state the group's protocol type and name (KIP-559).
"""

from typing import Final

from ottla.common.protocol.messages.sync_group import SyncGroupRequest, SyncGroupResponse
from ottla.errors import CoordinatorLoadInProgress, InconsistentGroupProtocol, NotCoordinator, RebalanceInProgress
from ottla.server.broker.groups.classic.requests import SyncOutcome, SyncRequest
from ottla.server.dialects.kafka.handlers.group_rows import code_of, complete_once
from ottla.server.dialects.kafka.responses import DeferredResponse, RequestContext

PROTOCOL_NEEDED_FROM_VERSION: Final = 5


def handle(request: SyncGroupRequest, context: RequestContext) -> SyncGroupResponse | DeferredResponse:
    has_protocol = request.protocol_type is not None and request.protocol_name is not None
    if context.api_version >= PROTOCOL_NEEDED_FROM_VERSION and not has_protocol:
        return _response(SyncOutcome(error=InconsistentGroupProtocol()))
    deferred = DeferredResponse()
    deferred.finish_now = lambda: deferred.complete(_response(SyncOutcome(error=NotCoordinator())))
    context.broker.groups.sync(
        SyncRequest(
            group_id=request.group_id,
            member_id=request.member_id,
            group_instance_id=request.group_instance_id,
            generation_id=request.generation_id,
            protocol_type=request.protocol_type,
            protocol_name=request.protocol_name,
            assignments={assigned.member_id: assigned.assignment for assigned in request.assignments},
        ),
        lambda outcome: complete_once(deferred, _response(outcome)),
    )
    return deferred


def _response(outcome: SyncOutcome) -> SyncGroupResponse:
    if isinstance(outcome.error, CoordinatorLoadInProgress):  # as in Kafka: the rebalance was lost with the old shard
        outcome = SyncOutcome(error=RebalanceInProgress())
    return SyncGroupResponse(
        error_code=code_of(outcome.error),
        protocol_type=outcome.protocol_type,
        protocol_name=outcome.protocol_name,
        assignment=outcome.assignment,
    )
