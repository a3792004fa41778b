"""Heartbeat v0 to v4: keeps a classic group member alive and tells it when to rejoin."""

from ottla.common.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla.errors import CoordinatorLoadInProgress, KafkaError
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: HeartbeatRequest, context: RequestContext) -> HeartbeatResponse:
    try:
        context.broker.groups.heartbeat(
            request.group_id, request.member_id, request.group_instance_id, request.generation_id
        )
    except CoordinatorLoadInProgress:
        pass  # as in Kafka: clients treat this error as fatal here, and sessions restart after the load
    except KafkaError as error:
        return HeartbeatResponse(error_code=error.code)
    return HeartbeatResponse()
