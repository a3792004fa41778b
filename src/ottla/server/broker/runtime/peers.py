"""`Peers`: how coordinators and partition leaders call each other, on one broker or across several.

Each method mirrors one of Kafka's inter-broker requests, and the implementation routes it to the current owner. A
reply never arrives before the method returns. Calls and replies may be delayed, repeated or lost, so callers wait with
a timeout (`Promise`, `ShardLog.wait`), and receivers are idempotent and fence by epoch.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Final, NamedTuple, Protocol

from ottla.errors import KafkaError
from ottla.model import ProducerIdentity, TopicId, TopicPartition, TxnMarker
lazy from ottla.server.broker.runtime.empty_offsets import EmptyOffsets
lazy from ottla.server.broker.runtime.share_state import ShareState, StateCall

PEER_TIMEOUT_MS: Final = 10_000
"""How long a caller waits before it treats a call as lost; well below the clients' request timeout."""

type PartitionErrors = Mapping[TopicPartition, KafkaError]
"""The partitions that failed. All other partitions of the call succeeded durably."""
type PartitionsReply = Callable[[PartitionErrors], None]
type OffsetReply = Callable[[int | KafkaError], None]
type StateReply = Callable[["ShareState | KafkaError"], None]
type EmptyOffsetsReply = Callable[["EmptyOffsets | KafkaError"], None]
type PositionsReply = Callable[["Positions"], None]


class AddPartitions(NamedTuple):
    """A request to add partitions to a transaction, or only to verify that they are part of it."""

    transactional_id: str
    producer: ProducerIdentity
    partitions: Collection[TopicPartition]
    verify_only: bool = False


class PartitionRef(Protocol):
    """A broker's `Partition`. A topic that is created again under the same name has new ones."""

    topic_partition: TopicPartition
    topic_id: TopicId


class Positions:
    """The committed offsets and share start offsets of all groups in some partitions."""

    def __init__(self, *, is_complete: bool = True) -> None:
        self.by_partition: dict[PartitionRef, dict[str, int]] = {}
        self.is_complete = is_complete
        """False if a coordinator was unavailable, so that groups may be missing."""

    def update(self, other: Positions) -> None:
        self.is_complete &= other.is_complete
        for partition, offsets in other.by_partition.items():
            for group_id, offset in offsets.items():
                self.add(group_id, partition, offset)

    def add(self, group_id: str, partition: PartitionRef, offset: int) -> None:
        """Record a position. A negative offset is none, and the lower of two counts."""
        if offset >= 0:
            offsets = self.by_partition.setdefault(partition, {})
            offsets[group_id] = min(offset, offsets.get(group_id, offset))

    def of(self, partition: PartitionRef) -> Mapping[str, int]:
        return self.by_partition.get(partition, {})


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

    def list_offset(self, timestamp: int, partition: TopicPartition, reply: OffsetReply) -> None:
        """Send ListOffsets for `EARLIEST_TIMESTAMP` or `LATEST_TIMESTAMP`."""

    def read_empty_offsets(
        self, partition: PartitionRef, offsets: range, max_bytes: int, reply: EmptyOffsetsReply
    ) -> None:
        """Send Fetch for the first of these offsets, and reply with the empty offsets among those that it returns."""

    def coordinator_ids(self) -> list[int]:
        """Return the brokers that store positions of groups, with -1 if a shard has no leader."""

    def positions(self, partitions: Collection[PartitionRef], node_id: int, reply: PositionsReply) -> None:
        """Send OffsetFetch, to which a peer responds with the durable positions of all its groups."""

    def produce(self, partition: TopicPartition, batch: bytes, reply: OffsetReply) -> None:
        """Send Produce, and reply with the durable batch's base offset. A repeated call appends it again."""
