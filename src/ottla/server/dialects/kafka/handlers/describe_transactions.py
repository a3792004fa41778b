"""DescribeTransactions v0: the state of transactional ids. Topics that the client may not describe are omitted."""

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TopicData,
    TransactionState,
)
from ottla.errors import KafkaError, TransactionalIdAuthorizationFailed
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: DescribeTransactionsRequest, context: RequestContext) -> Steps[DescribeTransactionsResponse]:
    response = DescribeTransactionsResponse()
    for transactional_id in request.transactional_ids:
        try:
            state = yield from _describe(transactional_id, context)
        except KafkaError as error:
            state = TransactionState(transactional_id=transactional_id, error_code=error.code)
        response.transaction_states.append(state)
        yield
    return response


def _describe(transactional_id: str, context: RequestContext) -> Steps[TransactionState]:
    if not context.allows(Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, transactional_id):
        raise TransactionalIdAuthorizationFailed
    transaction = yield from context.broker.transactions.describe(transactional_id)
    return TransactionState(
        transactional_id=transactional_id,
        transaction_state=transaction.status.label,
        transaction_timeout_ms=transaction.timeout_ms,
        transaction_start_time_ms=transaction.started_ms,
        producer_id=transaction.producer_id,
        producer_epoch=transaction.producer_epoch,
        topics=[
            TopicData(topic=topic, partitions=numbers)
            for topic, numbers in transaction.partitions_by_topic().items()
            if context.allows(Operation.DESCRIBE, Resource.TOPIC, topic, log=False)
        ],
    )
