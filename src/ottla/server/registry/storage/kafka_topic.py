"""The topic on any Kafka-compatible cluster, reached as a client."""

from collections.abc import Awaitable, Callable
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource
from ottla.client.errors import raise_error
from ottla.client.network.connection import Connection
from ottla.client.requests.fetch_session import FetchPosition
from ottla.client.requests.leaders import call_leaders
from ottla.client.requests.list_offsets import list_offsets
from ottla.client.requests.results import or_raise
from ottla.client.requests.single_fetch import aborted_of, records_of, send_fetch, without_session
from ottla.common.clock import SystemClock
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from ottla.errors import KafkaError, LeaderNotAvailable, OffsetOutOfRange, RequestTimedOut, UnknownTopicOrPartition
from ottla.model import EARLIEST_TIMESTAMP, RESTORE_TIME_ENTRY, IsolationLevel, TopicPartition
from ottla.server.registry.storage.topic import MAX_REPLICAS, READ_BYTES, TOPIC, TOPIC_CONFIGS, Attempt, TopicChunk

_PARTITION: Final = TopicPartition(TOPIC, 0)


class KafkaTopic:
    """A `SchemasTopic`. The caller closes `admin`."""

    def __init__(self, admin: Admin) -> None:
        self._admin = admin
        self._cluster = admin.cluster

    async def create(self) -> None:
        replicas = min(len(self._cluster.brokers), MAX_REPLICAS)
        await self._admin.create_topic(TOPIC, partitions=1, replication_factor=replicas, configs=TOPIC_CONFIGS)

    async def describe(self) -> tuple[int, str]:
        resource = ConfigResource.topic(TOPIC)
        configs = or_raise((await self._admin.describe_configs([resource], ["cleanup.policy"]))[resource])
        topic = await self._admin.describe_topic(TOPIC)  # cached metadata would miss new partitions
        return len(topic.partitions), configs["cleanup.policy"].value or ""

    async def restore_time(self) -> int:
        resource = ConfigResource.topic(TOPIC)
        configs = or_raise((await self._admin.describe_configs([resource], [RESTORE_TIME_ENTRY]))[resource])
        entry = configs.get(RESTORE_TIME_ENTRY)
        return 0 if entry is None else int(entry.value or 0)

    async def read(self, offset: int) -> TopicChunk | None:
        await self._cluster.load_topics([TOPIC])
        if isinstance(self._cluster.topic_errors.get(TOPIC), UnknownTopicOrPartition):
            return None
        try:
            return await self._call_leader(lambda connection: self._fetch(connection, offset))
        except UnknownTopicOrPartition:
            if TOPIC in self._cluster.topics:
                raise
            return None

    async def _fetch(self, connection: Connection, offset: int) -> TopicChunk:
        if (topic := self._cluster.topics.get(TOPIC)) is None:
            raise UnknownTopicOrPartition
        epoch = topic.partitions[0].leader_epoch
        plan = without_session({_PARTITION: FetchPosition(topic.topic_id, offset, epoch, READ_BYTES)})
        fetched = await send_fetch(
            self._cluster,
            connection,
            plan,
            max_bytes=READ_BYTES,
            max_wait_ms=0,
            isolation_level=IsolationLevel.READ_COMMITTED,
        )
        if not fetched.partitions:
            raise LeaderNotAvailable("a quota throttles the registry's fetches")
        (found,) = fetched.partitions.values()
        if found.error_code == OffsetOutOfRange.code:  # such a response need not say where the log starts
            start = or_raise((await list_offsets(self._cluster, {_PARTITION: EARLIEST_TIMESTAMP}))[_PARTITION])
            return TopicChunk(topic.topic_id, None, start.offset, start.offset)
        raise_error(found.error_code)
        records = bytes(records_of(found))
        if not records and offset < found.last_stable_offset:  # such a response proves nothing, so it is retried
            raise RequestTimedOut(f"the broker returned no data for {TOPIC} at offset {offset}")
        return TopicChunk(
            topic.topic_id, records, found.log_start_offset, found.high_watermark, aborted_of(found), epoch
        )

    async def append(self, attempt: Attempt) -> None:
        data = PartitionProduceData(records=attempt.batch(SystemClock().wall_ms()))
        request = ProduceRequest(
            acks=-1,
            timeout_ms=self._cluster.api_timeout_ms,
            topic_data=[TopicProduceData(name=TOPIC, topic_id=attempt.topic_id, partition_data=[data])],
        )

        async def produce(connection: Connection) -> None:
            response = await connection.call(ApiKey.PRODUCE, request, ProduceResponse)
            result = response.responses[0].partition_responses[0]
            raise_error(result.error_code, result.error_message)

        await self._call_leader(produce)

    async def _call_leader[T](self, send: Callable[[Connection], Awaitable[T]]) -> T:
        async def request(connection: Connection, _: list[TopicPartition]) -> dict[TopicPartition, T | KafkaError]:
            return {_PARTITION: await send(connection)}

        return or_raise((await call_leaders(self._cluster, [_PARTITION], request))[_PARTITION])
