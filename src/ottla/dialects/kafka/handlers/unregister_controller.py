"""UnregisterController v0: remove the registration of a decommissioned controller."""

from __future__ import annotations

from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.durable import when_durable
from ottla.dialects.kafka.responses import RequestContext, Settled
from ottla.errors import KafkaError
from ottla.protocol.messages.unregister_controller import UnregisterControllerRequest, UnregisterControllerResponse


def handle(request: UnregisterControllerRequest, context: RequestContext) -> Steps[Settled]:
    try:
        committed = yield from context.broker.administration.unregister_controller(request.controller_id)
    except KafkaError as error:
        return _refusal(error)
    return when_durable(committed.ticket, UnregisterControllerResponse(error_message=""), _refusal)


def _refusal(error: KafkaError) -> UnregisterControllerResponse:
    return UnregisterControllerResponse(error_code=error.code, error_message=str(error))
