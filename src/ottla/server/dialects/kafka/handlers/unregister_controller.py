"""UnregisterController v0: remove the registration of a decommissioned controller."""

from ottla.common.protocol.messages.unregister_controller import (
    UnregisterControllerRequest,
    UnregisterControllerResponse,
)
from ottla.errors import KafkaError
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka.responses import RequestContext, Settled


def handle(request: UnregisterControllerRequest, context: RequestContext) -> Steps[Settled]:
    try:
        yield from durably(context.broker.administration.unregister_controller(request.controller_id))
    except KafkaError as error:
        return UnregisterControllerResponse(error_code=error.code, error_message=str(error))
    return UnregisterControllerResponse(error_message="")
