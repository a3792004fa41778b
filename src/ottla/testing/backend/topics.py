"""Direct access to a broker's topics, on its event loop. No request is sent, so no fault, ACL or quota applies."""

from collections.abc import Iterator, Mapping
from typing import Final

from ottla.client.arguments.validation import unknown
from ottla.client.consumer.records import ConsumerRecord
from ottla.common.config.topic_settings import TOPIC_SETTINGS
from ottla.common.records.batch import RecordBatch
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.hashing import partition_for_key
from ottla.common.records.reading import decode, split_readable
from ottla.common.records.record import Record
from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.model import NO_TIMESTAMP_MS, IsolationLevel
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.create_topics import USE_DEFAULT, TopicSpec
from ottla.server.broker.metadata.image import PartitionImage
from ottla.server.broker.metadata.topic_names import check_not_internal
from ottla.server.broker.partition import Partition, PartitionRead
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import wait_for
from ottla.server.broker.topics import Topic
from ottla.testing.backend.clock_skew import ClockSkew
from ottla.testing.backend.config import unknown_settings

READ_BYTES: Final = 1024 * 1024


def get_topic(broker: Broker, name: str) -> Topic:
    """Return a topic, or raise `UnknownTopicOrPartition` with the nearest name."""
    topic = broker.find_topic(name)
    if topic is None:
        raise UnknownTopicOrPartition(unknown("topic", name, broker.image.topic_names()))
    return topic


def get_partitions(broker: Broker, name: str, number: int | None = None) -> list[Partition]:
    """Return one or all of a topic's partitions. Raises `UnknownTopicOrPartition`."""
    topic = get_topic(broker, name)
    numbers = range(len(topic.partitions))
    if number is not None and number not in numbers:
        raise UnknownTopicOrPartition(f"topic {name!r} has no partition {number!r}; expected 0 to {numbers[-1]}")
    return [topic.partition(each) for each in (numbers if number is None else [number])]


def describe_partition(broker: Broker, name: str, number: int) -> PartitionImage:
    """Return a partition's leader and replicas. Raises `UnknownTopicOrPartition`."""
    get_partitions(broker, name, number)
    image = broker.image.topic(name)
    assert image is not None
    return image.partitions[number]


def user_topics(broker: Broker) -> list[str]:
    return sorted(topic.name for topic in broker.image.topics() if not topic.is_internal)


def create_topic(
    broker: Broker, name: str, partitions: int | None, replicas: int | None, configs: Mapping[str, str]
) -> Steps[None]:
    if names := [setting for setting in configs if setting not in TOPIC_SETTINGS]:
        raise unknown_settings("topic setting", names, TOPIC_SETTINGS)
    partitions, replicas = (USE_DEFAULT if count is None else count for count in (partitions, replicas))
    topic = TopicSpec(name, partitions, replicas, configs=list(configs.items()))
    committed = yield from broker.metadata.create_topics_in_steps([topic])
    if isinstance(result := committed.result[name], KafkaError):
        raise result
    yield from wait_for(committed.ticket)


def append(broker: Broker, topic: str, number: int | None, record: Record, skew: ClockSkew) -> Steps[ConsumerRecord]:
    """Append one record and return it as a consumer would see it."""
    check_not_internal(topic)
    if broker.find_topic(topic) is None and broker.config.auto_create_topics_enable:
        yield from create_topic(broker, topic, None, None, {})
    if number is None:
        number = 0 if record.key is None else partition_for_key(record.key, len(get_topic(broker, topic).partitions))
    (partition,) = get_partitions(broker, topic, number)
    skew.before_write(broker, partition.topic_partition, record.timestamp)
    batch = BatchBuilder()
    batch.append(record.timestamp, record.key, record.value, record.headers)
    ticket = broker.append(partition, memoryview(bytearray(batch.build())))
    yield from wait_for(ticket)
    timestamp_ms = record.timestamp if ticket.log_append_time_ms == NO_TIMESTAMP_MS else ticket.log_append_time_ms
    return ConsumerRecord(topic, number, ticket.base_offset, timestamp_ms, record.key, record.value, record.headers)


def read_topic(broker: Broker, topic: str, number: int | None, *, uncommitted: bool = False) -> list[ConsumerRecord]:
    isolation = IsolationLevel.READ_UNCOMMITTED if uncommitted else IsolationLevel.READ_COMMITTED
    return [
        ConsumerRecord(
            *partition.topic_partition, record.offset, record.timestamp, record.key, record.value, record.headers
        )
        for partition in get_partitions(broker, topic, number)
        for record in read_partition(partition, 0, isolation)
    ]


def read_partition(partition: Partition, offset: int, isolation: IsolationLevel) -> Iterator[Record]:
    """Yield the records that a consumer would read from `offset`, or from the log start if that is later."""
    offsets = partition.offsets()
    offset = max(offset, offsets.log_start_offset)
    while offset < offsets.high_watermark:
        read = partition.read(offset, READ_BYTES, isolation, at_least_one_batch=True)
        decoded = decode(
            _take_bytes(read),
            offset,
            offsets.high_watermark,
            isolation_level=isolation,
            last_stable_offset=offsets.last_stable_offset,
            aborted_transactions=read.aborted_transactions or (),
        )
        yield from decoded.records
        if decoded.next_fetch_offset <= offset:
            if decoded.problem is not None:
                raise decoded.problem.error
            return
        offset = decoded.next_fetch_offset


def read_batches(partition: Partition, offset: int, max_bytes: int = READ_BYTES) -> list[RecordBatch]:
    """Return the whole batches that one fetch from `offset` would get, including those of open transactions."""
    read = partition.read(offset, max_bytes, IsolationLevel.READ_UNCOMMITTED, at_least_one_batch=True)
    batches, _ = split_readable(_take_bytes(read), with_legacy=False)
    return [batch for batch in batches if isinstance(batch, RecordBatch)]


def _take_bytes(read: PartitionRead) -> bytes:
    try:
        return b"".join(span if isinstance(span, bytes | memoryview) else span.read() for span in read.spans)
    finally:
        read.release()


def describe_offsets(partition: Partition) -> str:
    offsets = partition.offsets()
    text = f"{offsets.log_start_offset}..{offsets.high_watermark}"
    if offsets.last_stable_offset < offsets.high_watermark:
        text += f" (open transaction from {offsets.last_stable_offset})"
    return text


def describe_topic(broker: Broker, name: str) -> str:
    """Return one line with each partition's offsets."""
    ranges = []
    for partition in get_partitions(broker, name):
        text = describe_offsets(partition)
        if broker.image.is_clustered:
            text += f" on node {describe_partition(broker, *partition.topic_partition).leader}"
        ranges.append(text)
    return f"{name}: offsets {', '.join(ranges)}"
