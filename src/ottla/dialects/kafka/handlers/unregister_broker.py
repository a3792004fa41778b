"""UnregisterBroker v0: remove the registration of a decommissioned broker (KIP-500)."""

from ottla.broker.runtime.time_slices import Steps
from ottla.broker.runtime.waiting import durably
from ottla.common.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from ottla.dialects.kafka.responses import RequestContext, Settled
from ottla.errors import KafkaError


def handle(request: UnregisterBrokerRequest, context: RequestContext) -> Steps[Settled]:
    try:
        yield from durably(context.broker.administration.unregister_broker(request.broker_id))
    except KafkaError as error:
        return UnregisterBrokerResponse(error_code=error.code, error_message=str(error))
    return UnregisterBrokerResponse(error_message="")
