"""InitProducerId v0 to v5: give a producer its id and epoch.

An idempotent producer always gets a new id. A transactional one gets the next epoch of its transactional id, which
fences earlier producers.
"""

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.errors import ClusterAuthorizationFailed, InvalidRequest, KafkaError
from ottla.model import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerIdentity
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.transaction_errors import compatible_code


def handle(request: InitProducerIdRequest, context: RequestContext) -> Steps[InitProducerIdResponse]:
    try:
        producer = yield from _init(request, context)
    except KafkaError as error:
        return InitProducerIdResponse(error_code=compatible_code(error, context), producer_epoch=NO_PRODUCER_EPOCH)
    return InitProducerIdResponse(producer_id=producer.producer_id, producer_epoch=producer.epoch)


def _may_write_idempotently(context: RequestContext) -> bool:
    """WRITE permission on any topic is sufficient (KIP-679)."""
    return (
        context.authorizer is None
        or context.authorizer.allows_any(context.principal, context.peer.host, Operation.WRITE, Resource.TOPIC)
        or context.allows(Operation.IDEMPOTENT_WRITE, Resource.CLUSTER)
    )


def _init(request: InitProducerIdRequest, context: RequestContext) -> Steps[ProducerIdentity]:
    if request.transactional_id is None and not _may_write_idempotently(context):
        raise ClusterAuthorizationFailed
    is_new = request.producer_id == NO_PRODUCER_ID
    if is_new != (request.producer_epoch == NO_PRODUCER_EPOCH):
        raise InvalidRequest
    if request.transactional_id is None:
        return ProducerIdentity((yield from context.broker.coordinators.allocate_producer_id()), 0)
    expected = None if is_new else ProducerIdentity(request.producer_id, request.producer_epoch)
    coordinator = context.broker.transactions
    return (yield from coordinator.init_producer(request.transactional_id, request.transaction_timeout_ms, expected))
