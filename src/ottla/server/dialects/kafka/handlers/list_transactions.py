"""ListTransactions v0 to v2: list transactional ids by state, producer id, duration (v1) and pattern (v2)."""

from collections.abc import Callable
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages.list_transactions import (
    ListTransactionsRequest,
    ListTransactionsResponse,
    TransactionState,
)
from ottla.errors import KafkaError
from ottla.server.broker.patterns import compile_pattern
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.transactions.state import Status, Transaction
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps

STATE_NAMES: Final = frozenset(status.label for status in Status)


def handle(request: ListTransactionsRequest, context: RequestContext) -> Steps[ListTransactionsResponse]:
    try:
        selected = yield from context.broker.transactions.select(_filter(request, context))
    except KafkaError as error:
        return ListTransactionsResponse(error_code=error.code)
    states = yield from map_in_steps(
        selected,
        lambda key: TransactionState(
            transactional_id=key, producer_id=selected[key].producer_id, transaction_state=selected[key].status.label
        ),
    )
    unknown = [name for name in dict.fromkeys(request.state_filters) if name not in STATE_NAMES]
    return ListTransactionsResponse(unknown_state_filters=unknown, transaction_states=states)


def _filter(request: ListTransactionsRequest, context: RequestContext) -> Callable[[str, Transaction], bool]:
    states, producer_ids = set(request.state_filters), set(request.producer_id_filters)
    pattern = compile_pattern(request.transactional_id_pattern) if request.transactional_id_pattern else None
    now_ms = context.broker.clock.wall_ms()

    def matches(transactional_id: str, transaction: Transaction) -> bool:
        return (
            (not states or transaction.status.label in states)
            and (not producer_ids or transaction.producer_id in producer_ids)
            and (request.duration_filter <= 0 or now_ms - transaction.started_ms > request.duration_filter)
            and (pattern is None or pattern(transactional_id))
            and context.allows(Operation.DESCRIBE, Resource.TRANSACTIONAL_ID, transactional_id, log=False)
        )

    return matches
