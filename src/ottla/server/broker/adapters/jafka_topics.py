"""Topics for Jafka clients, to which a partition is a byte stream and an offset a position in it.

A topic created by a Jafka client is stored only in Jafka's format (`storage.jafka.topic_log`). A partition in Kafka's
format gets a Jafka mirror on first use. Jafka producers write to both logs, and other producers' records are converted
when a Jafka client reads. Byte offsets therefore stay valid across compaction, retention and restarts.

Conversion drops keys and timestamps, and turns a null value into an empty one.

Jafka clients cannot write to internal topics, or to compacted ones, which need keys.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from ottla.acls import ANONYMOUS
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.config.topic_settings import FORMAT, JAFKA_FORMAT
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.jafka import PIECE_BYTES, Piece, SetWalk, build_set
from ottla.common.records.rules import max_inflated_bytes
from ottla.common.records.validation import is_slow_to_validate
from ottla.errors import KafkaError, MessageTooLarge, TopicAlreadyExists, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.broker.adapters.value_reader import CHUNK_BYTES, read_values
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.create_partitions import GrownTopic
from ottla.server.broker.metadata.create_topics import TopicCreation, TopicSpec
from ottla.server.broker.metadata.decision import Committed
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.security.audit import log_change, topic_created, topic_deleted, topic_grown
from ottla.server.storage_interface import Ticket

BATCH_OVERHEAD_BYTES: Final = 4096
HOUR_MS: Final = 3_600_000


class ByteLog(Protocol):
    """A partition's messages, addressed by byte position; implemented in `storage.jafka.log`."""

    next_kafka_offset: int

    @property
    def readable_end(self) -> int: ...

    def append(self, data: bytes | memoryview, count: int, next_kafka_offset: int) -> None: ...

    def flush(self) -> None: ...

    def read(self, position: int, max_bytes: int) -> bytes: ...

    def positions_before(self, time_ms: int | None, max_count: int) -> list[int]: ...

    @property
    def start(self) -> int: ...


class ByteLogs(Protocol):
    """Access to byte logs; implemented in `storage.jafka.manager`. Raises `KafkaStorageError`."""

    def of_topic(self, partition: TopicPartition) -> ByteLog:
        """Return the log of a partition whose topic is in Jafka's format."""

    def mirror_of(self, partition: TopicPartition, kafka_offset: int) -> ByteLog:
        """Return the mirror of a partition in Kafka's format. A new one starts at `kafka_offset`."""


@dataclass(frozen=True, slots=True)
class JafkaTopicSettings:
    """Defaults and flush intervals for topics used by Jafka clients."""

    partition_counts: Mapping[str, int]
    retention_hours: Mapping[str, int]
    flush_intervals_ms: Mapping[str, int]
    flush_ms: int
    max_message_bytes: int

    @classmethod
    def from_config(cls, config: BrokerConfig) -> JafkaTopicSettings:
        return cls(
            partition_counts=_by_topic(config.items("ottla.jafka.partition.counts")),
            retention_hours=_by_topic(config.items("ottla.jafka.retention.hours")),
            flush_intervals_ms=_by_topic(config.items("ottla.jafka.flush.intervals")),
            flush_ms=config.integer("ottla.jafka.flush.ms"),
            max_message_bytes=config.integer("ottla.jafka.max.message.bytes"),
        )

    def new_topic(self, name: str, count: int) -> TopicSpec:
        """Define a topic in Jafka's format, with a size limit that allows for the record batch overhead."""
        limit = self.max_message_bytes + BATCH_OVERHEAD_BYTES
        configs = [("max.message.bytes", str(limit)), (FORMAT, JAFKA_FORMAT)]
        if name in self.retention_hours:
            configs.append(("retention.ms", str(self.retention_hours[name] * HOUR_MS)))
        return TopicSpec(name, count, configs=configs)


def _by_topic(items: Iterable[str]) -> dict[str, int]:
    """Read `topic:number` items."""
    pairs = (item.split(":") for item in items)
    return {topic: int(number) for topic, number in pairs}


def take_over(metadata: MetadataController, logs: Sequence[TopicPartition]) -> None:
    """Create topics for logs written by a Jafka server. Raises `KafkaError` before creating any.

    The logs are a whole `log.dir` of Jafka, or single partition directories that were copied into a stopped broker's
    data directory.
    """
    settings = JafkaTopicSettings.from_config(metadata.settings.values)
    counts: dict[str, int] = {}
    for log in logs:
        counts[log.topic] = max(counts.get(log.topic, 0), log.partition + 1)
    new: list[TopicSpec] = []
    grown: list[GrownTopic] = []
    for name, count in counts.items():
        known = metadata.view.topic(name)
        if known is None:
            least = settings.partition_counts.get(name, metadata.settings.values.num_partitions)
            new.append(settings.new_topic(name, max(count, least)))
        elif known.configs.get(FORMAT) != JAFKA_FORMAT:
            raise TopicAlreadyExists(f"found a Jafka log for the topic {name}, which is in Kafka's format")
        elif count > len(known.partitions):
            grown.append(GrownTopic(name, count))
    for is_dry_run in (True, False):
        created = metadata.create_topics(new, validate_only=is_dry_run).result
        more = metadata.create_partitions(grown, validate_only=is_dry_run).result
        for result in (*created.values(), *more.values()):
            if isinstance(result, KafkaError):
                raise type(result)(f"a Jafka log cannot be taken over: {result}")


class BatchesBuilder:
    """Packs payloads into record batches within a topic's size limit. Raises `MessageTooLarge`."""

    __slots__ = ("_builder", "_max_bytes", "_now_ms", "batches")

    def __init__(self, now_ms: int, config: LogConfig) -> None:
        self._now_ms = now_ms
        self._max_bytes = config.max_message_bytes
        self._builder = BatchBuilder()
        self.batches: list[bytearray] = []

    def add(self, payloads: Iterable[bytes]) -> None:
        for payload in payloads:
            if self._builder.count and self._builder.size_with(self._now_ms, None, payload) > self._max_bytes:
                self._end_batch()
            self._builder.append(self._now_ms, None, payload)
            if self._builder.size_in_bytes > self._max_bytes:
                raise MessageTooLarge

    def finish(self) -> Sequence[bytearray]:
        """Return all batches."""
        if self._builder.count:
            self._end_batch()
        return self.batches

    def _end_batch(self) -> None:
        self.batches.append(bytearray(self._builder.build()))
        self._builder = BatchBuilder()


class JafkaTopics:
    """The Jafka side of a broker's topics."""

    def __init__(self, broker: Broker, logs: ByteLogs, settings: JafkaTopicSettings) -> None:
        self.broker = broker
        self.settings = settings
        self.metadata_ticket: Ticket | None = None
        """The ticket of the latest topic change, which also covers the earlier ones."""
        self._logs = logs
        self._unflushed: dict[int, set[ByteLog]] = {}
        """Logs awaiting a flush, by flush interval."""

    # -- topics ---------------------------------------------------------------------------------------------------

    def partition(self, topic: str, number: int) -> Partition:
        """Return a partition, creating the topic if necessary. Raises `KafkaError`."""
        if self.broker.find_topic(topic) is None:
            self.create(topic, self.settings.partition_counts.get(topic, self.broker.config.num_partitions))
        return self.broker.partition(topic, number)

    def create(self, topic: str, count: int) -> int:
        """Create or grow a topic and return its partition count. Raises `KafkaError`."""
        found = self.broker.find_topic(topic)
        if found is None and count:
            created = self._track(self.broker.metadata.create_topics([self.settings.new_topic(topic, count)]))[topic]
            if not isinstance(created, TopicCreation):
                raise created
            log_change(topic_created(topic, count), ANONYMOUS)
            return count
        current = 0 if found is None else len(found.partitions)
        if count > current:
            error = self._track(self.broker.metadata.create_partitions([GrownTopic(topic, count)]))[topic]
            if isinstance(error, KafkaError):
                raise error
            log_change(topic_grown(topic, count), ANONYMOUS)
        return max(count, current)

    def delete(self, topic: str, host: str) -> int:
        """Delete a topic with its files for the client at `host`; returns how many partitions it had."""
        found = self.broker.find_topic(topic)
        if found is None:
            return 0
        self.broker.check_deletable(topic)
        self._track(self.broker.metadata.delete_topics([TopicReference(name=topic)]))
        if self.broker.find_topic(topic) is not None:
            return 0
        log_change(topic_deleted(topic), ANONYMOUS, host)
        return len(found.partitions)

    def _track[ResultT](self, committed: Committed[ResultT]) -> ResultT:
        self.metadata_ticket = committed.ticket or self.metadata_ticket
        return committed.result

    # -- messages -------------------------------------------------------------------------------------------------

    def produce(self, topic: str, choose: Callable[[], Partition], messages: bytes | memoryview) -> Steps[None]:
        """Validate a message set and append it; for a topic in Kafka's format, also as records.

        `choose` is called after validation and may create the topic. If the mirror lags, or the set has several pieces
        or must be compressed, the set reaches the mirror later, by conversion. Other appends may occur between pieces.
        Raises `KafkaError` or `OSError`.
        """
        known = self.broker.find_topic(topic)
        config = known.partitions[0].config if known is not None else None
        builder = None if config is None or config.is_jafka else BatchesBuilder(self.broker.clock.wall_ms(), config)
        max_bytes = self.settings.max_message_bytes
        walk = SetWalk(messages, max_bytes, max_inflated_bytes=max_inflated_bytes(max_bytes))
        while not walk.is_over:
            payloads = walk.take()
            if builder is not None:
                builder.add(payloads)
            if not walk.is_over:
                yield
        partition = choose()
        if not walk.pieces:
            return
        self.broker.check_writable()
        if partition.config.is_jafka:
            yield from self._append_pieces(partition, messages, walk.pieces)
        elif builder is not None:
            yield from self._append_batches(partition, messages, walk.pieces, builder.finish())
        else:
            raise UnknownTopicOrPartition("the topic was recreated while its messages were being validated")

    def produce_durably(self, choose: Callable[[], Partition], message: bytes | memoryview) -> Steps[Ticket]:
        """Append one uncompressed message as a record batch, which is flushed at once. Raises `KafkaError`."""
        limit = self.settings.max_message_bytes
        (payload,) = SetWalk(message, limit, max_inflated_bytes=limit).take()
        batch = BatchBuilder()
        batch.append(self.broker.clock.wall_ms(), None, payload)
        return (yield from self.broker.append_in_steps(choose(), memoryview(bytearray(batch.build()))))

    def _append_pieces(
        self, partition: Partition, messages: bytes | memoryview, pieces: Sequence[Piece]
    ) -> Steps[None]:
        self.broker.space.admit(partition.topic_partition, partition.config, len(messages))
        self.broker.topics.complete_creation(partition)
        start = 0
        for piece in pieces:
            if start:
                yield
            log = self.log(partition)
            count = piece.payload_count
            log.append(messages[start : piece.end], count, log.next_kafka_offset + count)
            self._flush_later(partition, log)
            start = piece.end

    def _append_batches(
        self,
        partition: Partition,
        messages: bytes | memoryview,
        pieces: Sequence[Piece],
        batches: Sequence[bytearray],
    ) -> Steps[None]:
        log = self._mirror(partition) if self.broker.time_slices.is_over() else self.log(partition)
        is_quick = len(batches) == 1 or partition.rules.codec is None  # compressing many small batches adds up
        is_one_piece = is_quick and sum(map(len, batches)) <= PIECE_BYTES and len(pieces) == 1
        # Other producers may append during a wait, and the mirror must have all records in their order.
        will_wait = any(is_slow_to_validate(memoryview(batch), partition.rules) for batch in batches)
        is_next = is_one_piece and not will_wait and log.next_kafka_offset == partition.offsets().log_end_offset
        for number, batch in enumerate(batches):
            if number and not is_one_piece:
                yield
            yield from self.broker.append_in_steps(partition, memoryview(batch))
        if is_next:
            count = max(pieces[0].payload_count, 1)
            log.append(messages[: pieces[0].end], count, partition.offsets().log_end_offset)
            self._flush_later(partition, log)

    def wait_for_conversion_time(self, topic: str) -> Steps[None]:
        """Before a read: wait for a time slice if `log` may convert records, which it does even in a used-up one."""
        found = self.broker.find_topic(topic)
        if found is not None and not found.partitions[0].config.is_jafka:
            yield

    def log(self, partition: Partition) -> ByteLog:
        """Return a partition's byte log, after advancing its mirror. Raises `KafkaError` or `OSError`."""
        if partition.config.is_jafka:
            return self._logs.of_topic(partition.topic_partition)
        log = self._mirror(partition)
        self._catch_up(partition, log)
        return log

    def _mirror(self, partition: Partition) -> ByteLog:
        offsets = partition.offsets()
        log = self._logs.mirror_of(partition.topic_partition, offsets.log_start_offset)
        log.next_kafka_offset = min(log.next_kafka_offset, offsets.log_end_offset)
        return log

    def _catch_up(self, partition: Partition, log: ByteLog) -> None:
        """Convert one chunk of records below the high watermark, ending early with the time slice."""
        left_bytes = CHUNK_BYTES
        while left_bytes > 0:
            offsets = partition.offsets()
            position = max(log.next_kafka_offset, offsets.log_start_offset)
            if position >= offsets.high_watermark:
                return
            chunk = read_values(partition, position)
            messages = build_set(chunk.values)
            left_bytes -= chunk.size_bytes + len(messages)
            if messages:
                log.append(messages, len(chunk.values), chunk.next_offset)
                log.flush()
            log.next_kafka_offset = chunk.next_offset
            if chunk.problem is not None:
                raise chunk.problem
            if chunk.next_offset <= position or self.broker.time_slices.is_over():
                return

    # -- scheduled flushes --

    def _flush_later(self, partition: Partition, log: ByteLog) -> None:
        """Schedule a flush after the topic's flush interval."""
        wait_ms = self.settings.flush_intervals_ms.get(partition.topic_partition.topic, self.settings.flush_ms)
        waiting = self._unflushed.setdefault(wait_ms, set())
        if not waiting:
            now = self.broker.clock.monotonic()
            self.broker.timers.call_at(now + wait_ms / 1000, partial(self._flush, wait_ms))
        waiting.add(log)

    def _flush(self, wait_ms: int) -> None:
        for log in self._unflushed.pop(wait_ms):
            log.flush()
