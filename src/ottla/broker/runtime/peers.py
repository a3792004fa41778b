"""`Peers`: how coordinators and partition leaders call each other, on one broker or across several.

Each method mirrors one of Kafka's inter-broker requests, and the implementation routes it to the current owner. A
reply never arrives before the method returns. Calls and replies may be delayed, repeated or lost, so callers wait with
a timeout (`Promise`, `ShardLog.wait`), and receivers are idempotent and fence by epoch.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from ottla.errors import KafkaError
from ottla.model import ProducerIdentity, TopicPartition, TxnMarker

if TYPE_CHECKING:
    from ottla.broker.runtime.share_state import ShareState, StateCall

PEER_TIMEOUT_MS: Final = 10_000
"""How long a caller waits before it treats a call as lost; well below the clients' request timeout."""

PartitionErrors = Mapping[TopicPartition, KafkaError]
"""The partitions that failed. All other partitions of the call succeeded durably."""
PartitionsReply = Callable[[PartitionErrors], None]
OffsetReply = Callable[[int | KafkaError], None]
StateReply = Callable[["ShareState | KafkaError"], None]


class AddPartitions(NamedTuple):
    """A request to add partitions to a transaction, or only to verify that they are part of it."""

    transactional_id: str
    producer: ProducerIdentity
    partitions: Collection[TopicPartition]
    verify_only: bool = False


class Peers(Protocol):
    """Calls to partitions and shards that may be on another broker."""

    def add_partitions_to_txn(self, request: AddPartitions, reply: PartitionsReply) -> None:
        """Send AddPartitionsToTxn to the transaction's coordinator."""

    def write_txn_markers(
        self, marker: TxnMarker, partitions: Collection[TopicPartition], reply: PartitionsReply
    ) -> None:
        """Send WriteTxnMarkers to the leaders of `partitions`.

        An attempt must not be delivered after a later attempt was acknowledged. KIP-98 producers keep their epoch
        between transactions, so a leader would apply such a marker to the next one, as in Kafka.
        """

    def share_state(self, call: StateCall, reply: StateReply) -> None:
        """Send one of the five share state requests to the key's coordinator."""

    def end_offset(self, partition: TopicPartition, reply: OffsetReply) -> None:
        """Send ListOffsets for the high watermark."""

    def produce(self, partition: TopicPartition, batch: bytes, reply: OffsetReply) -> None:
        """Send Produce, and reply with the durable batch's base offset. A repeated call appends it again."""
