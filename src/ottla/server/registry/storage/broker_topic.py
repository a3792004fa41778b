"""The topic on a single broker, reached without requests, so that the broker's own registry needs no credentials."""

from collections.abc import Awaitable, Callable
from typing import Any

from ottla.errors import KafkaError, OffsetOutOfRange, UnknownTopicId, UnknownTopicOrPartition
from ottla.model import IsolationLevel
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.restore_mark import read_restore_mark
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably, wait_for
from ottla.server.registry.storage.topic import READ_BYTES, TOPIC, TOPIC_CONFIGS, Attempt, TopicChunk

type Run = Callable[[Callable[[Broker], Steps[Any]]], Awaitable[Any]]
"""Runs steps on the broker's event loop."""


class BrokerTopic:
    """A `SchemasTopic`."""

    def __init__(self, run: Run) -> None:
        self._run = run

    async def create(self) -> None:
        await self._run(_create)

    async def describe(self) -> tuple[int, str]:
        described: tuple[int, str] = await self._run(_describe)
        return described

    async def restore_time(self) -> int:
        time_ms: int = await self._run(_restore_time)
        return time_ms

    async def read(self, offset: int) -> TopicChunk | None:
        chunk: TopicChunk | None = await self._run(lambda broker: _read(broker, offset))
        return chunk

    async def append(self, attempt: Attempt) -> None:
        await self._run(lambda broker: _append(broker, attempt))


def _create(broker: Broker) -> Steps[None]:
    topic = TopicSpec(TOPIC, 1, 1, configs=list(TOPIC_CONFIGS.items()))
    results = yield from durably(broker.metadata.create_topics_in_steps([topic]))
    if isinstance(result := results[TOPIC], KafkaError):
        raise result


def _describe(broker: Broker) -> Steps[tuple[int, str]]:
    yield from ()
    if (topic := broker.image.topic(TOPIC)) is None:
        raise UnknownTopicOrPartition
    return len(topic.partitions), ",".join(sorted(broker.metadata.settings.log_config(topic.configs).cleanup_policy))


def _restore_time(broker: Broker) -> Steps[int]:
    yield from ()
    return read_restore_mark(broker.image).time_ms


def _read(broker: Broker, offset: int) -> Steps[TopicChunk | None]:
    yield from ()
    if (topic := broker.image.topic(TOPIC)) is None:
        return None
    partition = broker.partition(TOPIC, 0)
    offsets = partition.offsets()
    try:
        read = partition.read(offset, READ_BYTES, IsolationLevel.READ_COMMITTED, at_least_one_batch=True)
    except OffsetOutOfRange:
        return TopicChunk(topic.topic_id, None, offsets.log_start_offset, offsets.high_watermark)
    try:
        data = b"".join(span if isinstance(span, bytes | memoryview) else span.read() for span in read.spans)
    finally:
        read.release()
    aborted = [(producer_id, first_offset) for producer_id, first_offset in read.aborted_transactions or ()]
    return TopicChunk(topic.topic_id, data, offsets.log_start_offset, offsets.high_watermark, aborted)


def _append(broker: Broker, attempt: Attempt) -> Steps[None]:
    broker.check_writable()
    if broker.topic_name(attempt.topic_id) is None:
        raise UnknownTopicId
    batch = memoryview(bytearray(attempt.batch(broker.clock.wall_ms())))
    ticket = yield from broker.append_in_steps(broker.partition(TOPIC, 0), batch)
    yield from wait_for(ticket)
