"""EndTxn v0 to v5: commit or abort a transaction. From v5 this bumps the producer's epoch (KIP-890)."""

from typing import Final

from ottla.common.protocol.messages.end_txn import EndTxnRequest, EndTxnResponse
from ottla.errors import KafkaError
from ottla.model import EPOCH_BUMP_VERSION, ProducerIdentity
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.transaction_errors import compatible_code

BUMPS_EPOCH_FROM_VERSION: Final = 5


def handle(request: EndTxnRequest, context: RequestContext) -> Steps[EndTxnResponse]:
    try:
        producer = yield from context.broker.transactions.end(
            request.transactional_id,
            ProducerIdentity(request.producer_id, request.producer_epoch),
            is_commit=request.committed,
            version=EPOCH_BUMP_VERSION if context.api_version >= BUMPS_EPOCH_FROM_VERSION else 0,
        )
    except KafkaError as error:
        return EndTxnResponse(error_code=compatible_code(error, context))
    return EndTxnResponse(producer_id=producer.producer_id, producer_epoch=producer.epoch)
