"""Value types and constants shared by all packages: partitions, topic ids, isolation levels and special offsets."""

import base64
from enum import IntEnum
from typing import Final, NamedTuple, NewType

TopicId = NewType("TopicId", bytes)
"""A topic's 16-byte id, as on the wire and in files. Its text form is `format_uuid`."""

ZERO_TOPIC_ID: Final = TopicId(bytes(16))
METADATA_TOPIC_ID: Final = TopicId(bytes(15) + b"\x01")
"""The id that Kafka reserves for `__cluster_metadata` (KIP-516)."""

SCHEMAS_TOPIC: Final = "_schemas"
RESTORE_TIME_ENTRY: Final = "ottla.restore.time.ms"
"""DescribeConfigs reports the time of the latest restore under this name, if a request for a topic asks for it."""

METADATA_TOPIC: Final = "__cluster_metadata"
OFFSETS_TOPIC: Final = "__consumer_offsets"
TRANSACTION_TOPIC: Final = "__transaction_state"
SHARE_GROUP_STATE_TOPIC: Final = "__share_group_state"

LATEST_TIMESTAMP: Final = -1
EARLIEST_TIMESTAMP: Final = -2
MAX_TIMESTAMP: Final = -3
EARLIEST_LOCAL_TIMESTAMP: Final = -4
LATEST_TIERED_TIMESTAMP: Final = -5
EARLIEST_PENDING_UPLOAD_TIMESTAMP: Final = -6

NO_OFFSET: Final = -1
NO_TIMESTAMP_MS: Final = -1
NO_LEADER_EPOCH: Final = -1
NO_PRODUCER_ID: Final = -1
NO_PRODUCER_EPOCH: Final = -1
NO_SEQUENCE: Final = -1

FIRST_RESERVED_PRODUCER_ID: Final = 2**62
"""No cluster issues the ids from here on, which the schema registry uses."""
PRODUCER_ID_RANGE_BITS: Final = 40
"""A cluster issues producer ids that differ only in this many low bits, so a mirror can keep clear of its source's."""


class TopicPartition(NamedTuple):
    """One partition of a named topic."""

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


METADATA_PARTITION: Final = TopicPartition(METADATA_TOPIC, 0)


class ProducerIdentity(NamedTuple):
    """A producer id and its epoch."""

    producer_id: int
    epoch: int


EPOCH_BUMP_VERSION: Final = 2
"""From this transaction version, every commit and abort bumps the producer's epoch (KIP-890)."""


class TxnMarker(NamedTuple):
    """The outcome of a transaction, as its coordinator sends it to each of its partitions."""

    producer: ProducerIdentity
    is_commit: bool
    coordinator_epoch: int
    transaction_version: int


class IsolationLevel(IntEnum):
    """How far a consumer reads: to the high watermark, or to the last stable offset (KIP-98)."""

    READ_UNCOMMITTED = 0
    READ_COMMITTED = 1


class AcknowledgeType(IntEnum):
    """What a share consumer does with an acquired offset. A gap is an offset without a record."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4


class TimestampType(IntEnum):
    """The source of a batch's timestamps; the value is the bit in the batch attributes."""

    CREATE_TIME = 0
    LOG_APPEND_TIME = 1


class AppendOrigin(IntEnum):
    """The origin of an append, which determines how it is validated."""

    CLIENT = 0
    COORDINATOR = 1
    RAFT_LEADER = 2
    REPLICATION = 3


def format_uuid(uuid: bytes) -> str:
    """Return Kafka's text form of 16 bytes: 22 characters of URL-safe base64 without padding."""
    return base64.urlsafe_b64encode(uuid, padded=False).decode("ascii")


UUID_TEXT_LENGTH: Final = 22
UUID_ALPHABET: Final = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_")


def parse_uuid(text: str) -> bytes:
    """Parse Kafka's text form of a UUID. As in Kafka, padding is accepted and spare bits are ignored.

    Args:
        text: 22 characters of URL-safe base64.

    Returns:
        The 16 bytes.

    Raises:
        ValueError: The text has another form, such as hexadecimal with hyphens.
    """
    digits = text.removesuffix("==")
    if len(digits) != UUID_TEXT_LENGTH or not UUID_ALPHABET.issuperset(digits):
        raise ValueError(f"{text!r} is not a uuid: expected 22 characters of URL-safe base64")
    return base64.urlsafe_b64decode(digits)
