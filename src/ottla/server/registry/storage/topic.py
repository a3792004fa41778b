"""The interface to the topic. `kafka_topic` implements it with a client, and `broker_topic` inside a broker."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from ottla.common.records.builder import BatchBuilder
from ottla.model import FIRST_RESERVED_PRODUCER_ID, NO_LEADER_EPOCH, SCHEMAS_TOPIC

TOPIC: Final = SCHEMAS_TOPIC
READ_BYTES: Final = 1024 * 1024
MAX_REPLICAS: Final = 3
TOPIC_CONFIGS: Final[Mapping[str, str]] = {
    "cleanup.policy": "compact",
    "max.message.bytes": str(8 * 1024 * 1024),  # the largest schema, escaped
    # If the end of the log were lost, its ids would be given out again.
    "flush.messages": "1",
    "unclean.leader.election.enable": "false",
}
ATTEMPT_HEADER: Final = "ottla.attempt"


class TopicChunk(NamedTuple):
    """The result of a read. `data` is None if the offset is outside the log."""

    topic_id: bytes
    data: bytes | None
    start_offset: int
    end_offset: int
    aborted: Sequence[tuple[int, int]] = ()
    leader_epoch: int = NO_LEADER_EPOCH
    """Set by a topic that can outlive its broker."""


class Attempt(NamedTuple):
    """Records that are to be stored at `offset` or not at all. `token` tells them from a rival's."""

    topic_id: bytes
    offset: int
    token: bytes
    records: Sequence[tuple[bytes, bytes | None]]

    def batch(self, now_ms: int) -> bytes:
        """All attempts at one offset use the same producer id and sequence, so the broker stores only the first."""
        builder = BatchBuilder(producer_id=FIRST_RESERVED_PRODUCER_ID + self.offset, producer_epoch=0, base_sequence=0)
        for key, value in self.records:
            builder.append(now_ms, key, value, () if builder.count else ((ATTEMPT_HEADER, self.token),))
        return builder.build()


class SchemasTopic(Protocol):
    """Partition 0 of `_schemas`. Each method raises `KafkaError`."""

    async def create(self) -> None:
        """Create the topic with `TOPIC_CONFIGS`."""

    async def describe(self) -> tuple[int, str]:
        """Return the number of partitions and the cleanup policy."""

    async def restore_time(self) -> int:
        """Return when the cluster was last restored, in milliseconds; 0 if it never was, and on Kafka."""

    async def read(self, offset: int) -> TopicChunk | None:
        """Return committed batches without waiting for any, or None if the topic does not exist."""

    async def append(self, attempt: Attempt) -> None:
        """Produce a batch and wait until it is durable. Success may also mean that it was dropped as a duplicate."""
