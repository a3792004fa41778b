"""Transaction errors for request versions that predate them."""

from typing import Final

from ottla.common.protocol.apis import ApiKey
from ottla.errors import (
    ConcurrentTransactions,
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    GroupIdNotFound,
    IllegalGeneration,
    InvalidProducerEpoch,
    InvalidTxnState,
    KafkaError,
    NotEnoughReplicas,
    ProducerFenced,
    StaleMemberEpoch,
    TransactionAbortable,
)
from ottla.server.dialects.kafka.responses import RequestContext

_FALLBACKS: Final[dict[tuple[int, type[KafkaError]], tuple[int, type[KafkaError]]]] = {
    (ApiKey.INIT_PRODUCER_ID, ProducerFenced): (4, InvalidProducerEpoch),
    (ApiKey.ADD_PARTITIONS_TO_TXN, ProducerFenced): (2, InvalidProducerEpoch),
    (ApiKey.ADD_OFFSETS_TO_TXN, ProducerFenced): (2, InvalidProducerEpoch),
    (ApiKey.END_TXN, ProducerFenced): (2, InvalidProducerEpoch),
    (ApiKey.PRODUCE, TransactionAbortable): (11, InvalidTxnState),
    (ApiKey.PRODUCE, ConcurrentTransactions): (12, NotEnoughReplicas),
    (ApiKey.TXN_OFFSET_COMMIT, CoordinatorLoadInProgress): (2, CoordinatorNotAvailable),
    (ApiKey.TXN_OFFSET_COMMIT, TransactionAbortable): (4, InvalidTxnState),
    (ApiKey.TXN_OFFSET_COMMIT, ConcurrentTransactions): (5, CoordinatorLoadInProgress),
    (ApiKey.TXN_OFFSET_COMMIT, StaleMemberEpoch): (6, IllegalGeneration),
    (ApiKey.TXN_OFFSET_COMMIT, GroupIdNotFound): (6, IllegalGeneration),
}
"""By API and error: the first version that knows the error, and its replacement in earlier ones."""


def compatible_error(error: KafkaError, context: RequestContext) -> KafkaError:
    """Return `error`, or its equivalent in the version of the current request."""
    since, fallback = _FALLBACKS.get((context.api_key, type(error)), (0, KafkaError))
    return error if context.api_version >= since else fallback(str(error))


def compatible_code(error: KafkaError | None, context: RequestContext) -> int:
    """Return the code of `compatible_error`, or 0 for None."""
    return 0 if error is None else compatible_error(error, context).code
