"""UnregisterBroker v0: remove the registration of a decommissioned broker (KIP-500)."""

from ottla.common.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from ottla.errors import KafkaError
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably
from ottla.server.dialects.kafka.responses import RequestContext, Settled


def handle(request: UnregisterBrokerRequest, context: RequestContext) -> Steps[Settled]:
    try:
        yield from durably(context.broker.administration.unregister_broker(request.broker_id))
    except KafkaError as error:
        return UnregisterBrokerResponse(error_code=error.code, error_message=str(error))
    return UnregisterBrokerResponse(error_message="")
