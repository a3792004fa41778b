"""Judges records by the test's clock if the test has changed it, for example with freezegun.

A timestamp far from the present comes either from a patched clock or from the application, and Kafka's limits must
apply to the second. To tell them apart, the child asks a thread in the parent for `time.time()`. If that differs from
the real time by more than five minutes too, the partition's timestamp limits and retention are extended by the
difference, until a write in real time. The topic's settings are unchanged. A `Mock` is never called, since the test may
count on its results; the record's timestamp stands in for it.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ottla.common.clock import SystemClock
from ottla.common.config.values import INT64_MAX
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.produce import ProduceRequest
from ottla.common.protocol.schema import Message
from ottla.common.records.batch import BASE_TIMESTAMP_AT, HEADER_BYTES
from ottla.errors import UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.testing.backend.time_travel import RECENT_MS, TIMESTAMPS

type ReadTime = Callable[[], int | None]

_SYSTEM: Final = SystemClock()


class ClockSkew(Interceptor):
    """Extends a partition's timestamp limits and retention by the skew of the test's clock at its latest write.

    Attributes:
        skews_ms: How far that clock was ahead of the broker's. Partitions written in real time have no entry.
    """

    def __init__(self, read_test_time: ReadTime) -> None:
        self._read_test_time = read_test_time
        self.skews_ms: dict[TopicPartition, int] = {}

    def on_request(self, exchange: Exchange) -> None:
        if not isinstance(exchange.request, ProduceRequest):
            return
        broker = exchange.context.broker
        for topic in exchange.request.topic_data:
            name = topic.name or broker.topic_name(topic.topic_id) or ""
            for data in topic.partition_data:
                if isinstance(data.records, memoryview) and len(data.records) >= HEADER_BYTES:
                    _, max_ms = TIMESTAMPS.unpack_from(data.records, BASE_TIMESTAMP_AT)
                    self.before_write(broker, TopicPartition(name, data.index), max_ms)

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        if exchange.header.api_key in (ApiKey.ALTER_CONFIGS, ApiKey.INCREMENTAL_ALTER_CONFIGS):
            self.reapply(exchange.context.broker)

    def before_write(self, broker: Broker, partition: TopicPartition, timestamp_ms: int) -> None:
        broker_ms = broker.clock.wall_ms()
        if (_is_real(timestamp_ms) or abs(timestamp_ms - broker_ms) <= RECENT_MS) and partition not in self.skews_ms:
            return
        test_ms = self._read_test_time()
        if test_ms is None:
            test_ms = timestamp_ms
        if _is_real(test_ms):
            self.skews_ms.pop(partition, None)
        else:
            self.skews_ms[partition] = test_ms - broker_ms
        self._apply(broker, partition)

    def reapply(self, broker: Broker) -> None:
        """Call it after the broker has configured its partitions from the metadata."""
        for partition in self.skews_ms:
            self._apply(broker, partition)

    def _apply(self, broker: Broker, partition: TopicPartition) -> None:
        if (topic := broker.image.topic(partition.topic)) is None:
            return
        config, skew_ms = broker.metadata.settings.log_config(topic.configs), self.skews_ms.get(partition, 0)
        extended = config._replace(
            message_timestamp_after_max_ms=_extend(config.message_timestamp_after_max_ms, skew_ms),
            message_timestamp_before_max_ms=_extend(config.message_timestamp_before_max_ms, -skew_ms),
            retention_ms=_extend(config.retention_ms, -skew_ms),
        )
        with suppress(UnknownTopicOrPartition):
            broker.partition(*partition).configure(extended)


def _is_real(time_ms: int) -> bool:
    return abs(time_ms - _SYSTEM.wall_ms()) <= RECENT_MS


def _extend(limit_ms: int, by_ms: int) -> int:
    return limit_ms if limit_ms < 0 or by_ms < 0 else min(limit_ms + by_ms, INT64_MAX)
