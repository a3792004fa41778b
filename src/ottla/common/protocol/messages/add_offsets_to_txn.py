"""AddOffsetsToTxn: add a group's offsets to a transaction (API key 25)."""

from ottla.common.protocol.schema import Message, int16, int32, int64, string


class AddOffsetsToTxnRequest(Message, key=25, versions="0-4", flexible="3+"):
    """The group whose offsets partition joins the transaction. Version 2 allows PRODUCER_FENCED; 4
    TRANSACTION_ABORTABLE (KIP-890).
    """

    transactional_id: str = string()
    producer_id: int = int64()
    producer_epoch: int = int16()
    group_id: str = string()


class AddOffsetsToTxnResponse(Message, key=25, versions="0-4", flexible="3+"):
    """The error code of the operation."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
