"""UnregisterBroker v0: remove the registration of a decommissioned broker (KIP-500)."""

from __future__ import annotations

from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.durable import when_durable
from ottla.dialects.kafka.responses import RequestContext, Settled
from ottla.errors import KafkaError
from ottla.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse


def handle(request: UnregisterBrokerRequest, context: RequestContext) -> Steps[Settled]:
    try:
        committed = yield from context.broker.administration.unregister_broker(request.broker_id)
    except KafkaError as error:
        return _refusal(error)
    return when_durable(committed.ticket, UnregisterBrokerResponse(error_message=""), _refusal)


def _refusal(error: KafkaError) -> UnregisterBrokerResponse:
    return UnregisterBrokerResponse(error_code=error.code, error_message=str(error))
