"""Turn a Fetch request into the broker's own types, from a message or directly from its bytes.

Message objects cost more than reading an idle partition, so a consumer's usual request is parsed without them. The
declared codec handles the rest and reports all errors. A test compares both results in every version.
"""

from typing import Final, final

from mypy_extensions import i64

from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla.common.protocol.primitives import DecodeError, Reader
from ottla.model import NO_LEADER_EPOCH, ZERO_TOPIC_ID, TopicId
from ottla.server.broker.broker import Broker
from ottla.server.broker.fetch.fetch_sessions import FINAL_EPOCH, NO_SESSION, PartitionKey
from ottla.server.broker.fetch.plan import FetchEntry
from ottla.server.dialects.kafka.handlers.fetch_encoding import (
    FLEXIBLE_FROM_VERSION,
    LOG_START_FROM_VERSION,
    READ_REPLICA_FROM_VERSION,
    SESSIONS_FROM_VERSION,
    TOPIC_IDS_FROM_VERSION,
)

LEADER_EPOCH_FROM_VERSION: Final = 9
LAST_EPOCH_FROM_VERSION: Final = 12
REPLICA_STATE_FROM_VERSION: Final = 15
CONSUMER_REPLICA_ID: Final = -1
MAX_PARSED_ELEMENTS: Final = 16_384
"""Parsing cannot yield, and this many topics and partitions take about one time slice."""


@final
class FetchArguments:
    """The content of a request, whatever its version. Fill it with `parse`, or with `copy_fields` and `copy_topic`."""

    __slots__ = (
        "_broker",
        "_topic_id",
        "_topic_key",
        "_topic_name",
        "_version",
        "forgotten",
        "isolation_level",
        "max_bytes",
        "max_wait_ms",
        "min_bytes",
        "replica_id",
        "requested",
        "session_epoch",
        "session_id",
        "uses_topic_ids",
    )

    def __init__(self, broker: Broker, version: int) -> None:
        self._broker = broker
        self._version: i64 = version
        self._topic_key: TopicId | str = ""
        self._topic_name: str | None = None
        self._topic_id = ZERO_TOPIC_ID
        self.uses_topic_ids = version >= TOPIC_IDS_FROM_VERSION
        self.replica_id = CONSUMER_REPLICA_ID
        self.max_wait_ms = 0
        self.min_bytes = 0
        self.max_bytes = 0
        self.isolation_level = 0
        self.session_id = NO_SESSION
        self.session_epoch = FINAL_EPOCH
        self.requested: dict[PartitionKey, FetchEntry] = {}
        """For a duplicate partition, the last values apply at the first position."""
        self.forgotten: list[PartitionKey] = []

    def _begin_topic(self, key: TopicId | str) -> None:
        self._topic_key = key
        if isinstance(key, str):
            self._topic_name = key
        else:
            self._topic_id = key
            self._topic_name = self._broker.topic_name(key)

    def _add(self, partition: int, offset: int, max_bytes: int, leader_epoch: int, last_epoch: int) -> None:
        """Add a partition of the current topic. Unlike in other APIs, any negative epoch means no epoch."""
        self.requested[self._topic_key, partition] = FetchEntry(
            self._topic_name,
            self._topic_id,
            partition,
            offset,
            max_bytes,
            max(leader_epoch, NO_LEADER_EPOCH),
            max(last_epoch, NO_LEADER_EPOCH),
        )

    # -- from a message -------------------------------------------------------------------------------------------

    def copy_fields(self, request: FetchRequest) -> None:
        """Copy everything except the requested topics."""
        has_state = self._version >= REPLICA_STATE_FROM_VERSION
        self.replica_id = request.replica_state.replica_id if has_state else request.replica_id
        self.max_wait_ms = request.max_wait_ms
        self.min_bytes = request.min_bytes
        self.max_bytes = request.max_bytes
        self.isolation_level = request.isolation_level
        self.session_id = request.session_id
        self.session_epoch = request.session_epoch
        for topic in request.forgotten_topics_data:
            key: TopicId | str = TopicId(topic.topic_id) if self.uses_topic_ids else topic.topic
            self.forgotten += [(key, partition) for partition in topic.partitions]

    def copy_topic(self, topic: FetchTopic, partitions: list[FetchPartition]) -> None:
        """Add some or all of a topic's partitions."""
        self._begin_topic(TopicId(topic.topic_id) if self.uses_topic_ids else topic.topic)
        for partition in partitions:
            self._add(
                partition.partition,
                partition.fetch_offset,
                partition.partition_max_bytes,
                partition.current_leader_epoch,
                partition.last_fetched_epoch,
            )

    # -- from bytes -----------------------------------------------------------------------------------------------

    def parse(self, frame: memoryview, body_at: int) -> bool:
        """Parse a request. Returns False if it is malformed or too large, or has tagged fields."""
        try:
            self._parse_request(Reader(frame, body_at, most_elements=MAX_PARSED_ELEMENTS))
        except DecodeError, IndexError:
            return False
        return True

    def _parse_request(self, reader: Reader) -> None:
        version = self._version
        is_flexible = version >= FLEXIBLE_FROM_VERSION
        if version < REPLICA_STATE_FROM_VERSION:
            self.replica_id = reader.int32()
        self.max_wait_ms = reader.int32()
        self.min_bytes = reader.int32()
        self.max_bytes = reader.int32()
        self.isolation_level = reader.int8()
        if version >= SESSIONS_FROM_VERSION:
            self.session_id = reader.int32()
            self.session_epoch = reader.int32()
        for _topic in range(reader.count(is_flexible)):
            self._begin_topic(self._parse_topic_key(reader))
            for _partition in range(reader.count(is_flexible)):
                self._parse_partition(reader)
            self._expect_no_tags(reader)
        if version >= SESSIONS_FROM_VERSION:
            for _topic in range(reader.count(is_flexible)):
                key = self._parse_topic_key(reader)
                self.forgotten += [(key, int(reader.int32())) for _ in range(reader.count(is_flexible))]
                self._expect_no_tags(reader)
        if version >= READ_REPLICA_FROM_VERSION:
            reader.string(is_flexible)  # the rack
        self._expect_no_tags(reader)

    def _parse_topic_key(self, reader: Reader) -> TopicId | str:
        return TopicId(reader.uuid()) if self.uses_topic_ids else reader.string(self._version >= FLEXIBLE_FROM_VERSION)

    def _parse_partition(self, reader: Reader) -> None:
        version = self._version
        partition = reader.int32()
        leader_epoch = int(reader.int32()) if version >= LEADER_EPOCH_FROM_VERSION else NO_LEADER_EPOCH
        offset = reader.int64()
        last_epoch = int(reader.int32()) if version >= LAST_EPOCH_FROM_VERSION else NO_LEADER_EPOCH
        if version >= LOG_START_FROM_VERSION:
            reader.int64()  # a follower's log start offset
        self._add(partition, offset, reader.int32(), leader_epoch, last_epoch)
        self._expect_no_tags(reader)

    def _expect_no_tags(self, reader: Reader) -> None:
        if self._version >= FLEXIBLE_FROM_VERSION and reader.int8():
            raise DecodeError("tagged fields need the declared codec")
