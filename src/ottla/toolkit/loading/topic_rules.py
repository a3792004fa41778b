"""Predict from a topic's settings which records the broker or the producer will reject, or retention delete."""

from typing import Final

from ottla.client.producer.batching import max_record_bytes
from ottla.client.producer.producer import ProducerSettings
from ottla.common.clock import SystemClock
from ottla.common.inputs.times import MAX_TIMESTAMP_MS, format_time
from ottla.common.records.batch import HEADER_BYTES
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from ottla.common.records.record import Headers
from ottla.errors import InvalidRecord, InvalidTimestamp, KafkaError, MessageTooLarge
from ottla.toolkit.loading.input_record import InputRecord, InputRun

_MAX_BATCH_OVERHEAD_BYTES: Final = HEADER_BYTES + 32
_MAX_HEADER_OVERHEAD_BYTES: Final = 10
_MAX_BYTES: Final = "max.message.bytes"
_MAX_BEFORE: Final = "message.timestamp.before.max.ms"
_MAX_AFTER: Final = "message.timestamp.after.max.ms"
_REQUIRED_GROUPS: Final = "ottla.required.groups"
TOPIC_DEFAULTS: Final = {
    _MAX_BYTES: "1048588",
    "cleanup.policy": "delete",
    _MAX_BEFORE: str(MAX_TIMESTAMP_MS),
    _MAX_AFTER: "3600000",
    "message.timestamp.type": "CreateTime",
    "retention.ms": "-1",  # an unknown limit draws no doubt
    "retention.bytes": "-1",
    "segment.bytes": "1073741824",
    _REQUIRED_GROUPS: "",
}


class TopicRules:
    """The limits of one topic. `configs` has the settings that could be read."""

    def __init__(self, configs: dict[str, str]) -> None:
        self._known = set(configs)
        configs = TOPIC_DEFAULTS | configs
        self.max_bytes = int(configs[_MAX_BYTES])
        self.is_known = "cleanup.policy" in self._known
        self.is_compacted = "compact" in configs["cleanup.policy"]
        self._before_ms = int(configs[_MAX_BEFORE])
        self._after_ms = int(configs[_MAX_AFTER])
        self._clock = SystemClock()
        self._keeps_timestamps = configs["message.timestamp.type"] == "CreateTime"
        deletes = "delete" in configs["cleanup.policy"]
        has_expiry = deletes and self._keeps_timestamps and not configs[_REQUIRED_GROUPS].strip()
        self.retention_ms = int(configs["retention.ms"]) if has_expiry else -1
        self.retention_bytes = int(configs["retention.bytes"]) if deletes else -1
        self._segment_bytes = int(configs["segment.bytes"])

    def overflows(self, size_bytes: int, partition_count: int) -> bool:
        """Return whether retention is certain to delete a part of a load of this size. It deletes whole segments."""
        return self.retention_bytes >= 0 and size_bytes > (self.retention_bytes + self._segment_bytes) * partition_count

    def accepts_all(self, run: InputRun, max_request_bytes: int) -> bool:
        """Return whether no record of a run is near a limit. If so, they need not be checked one by one."""
        if (self.is_compacted and None in run.keys) or run.timestamps_ms.count(None) < len(run):
            return False
        size = _MAX_BATCH_OVERHEAD_BYTES + _longest(run.keys) + _longest(run.values)
        if any(run.headers):
            size += max(map(_headers_bytes, set(run.headers)))
        return size <= min(self.max_bytes, max_request_bytes)

    def has_expired(self, timestamp_ms: int) -> bool:
        """Return whether a record with this timestamp is already past the topic's retention."""
        return self.retention_ms >= 0 and 0 <= timestamp_ms < self._clock.wall_ms() - self.retention_ms

    def may_reject(self, record: InputRecord) -> bool:
        """Return whether the broker might reject a record. Kafka's defaults stand in for unknown settings."""
        size = _MAX_BATCH_OVERHEAD_BYTES + len(record.key or b"") + len(record.value or b"")
        size += _headers_bytes(record.headers)
        if size > self.max_bytes or (self.is_compacted and record.key is None):
            return True
        return record.timestamp_ms is not None and self._exceeded_time_limit(record.timestamp_ms) is not None

    def rejection(self, record: InputRecord, settings: ProducerSettings) -> KafkaError | None:
        """Return the error that a record is certain to get. An unknown setting rejects nothing."""
        where, timestamp_ms = record.where, record.timestamp_ms
        size = HEADER_BYTES + max_record_bytes(record.key, record.value, record.headers)
        if size > settings.max_request_size:
            return _too_large(where, size, "max.request.size", settings.max_request_size)
        if size > self.max_bytes and _MAX_BYTES in self._known:
            exact_size = _batch_bytes(record, settings)
            if exact_size > self.max_bytes:
                return _too_large(where, exact_size, _MAX_BYTES, self.max_bytes)
        if self.is_compacted and record.key is None:
            return InvalidRecord(f"{where}: a compacted topic does not accept a record without a key")
        if timestamp_ms is not None and self._keeps_timestamps:
            setting = self._exceeded_time_limit(timestamp_ms)
            if setting in self._known:
                return InvalidTimestamp(
                    f"{where}: the timestamp {format_time(timestamp_ms)} is further from now than the topic's "
                    f"{setting} allows"
                )
        return None

    def _exceeded_time_limit(self, timestamp_ms: int) -> str | None:
        """Return the name of the setting that the timestamp violates, if any."""
        ahead_ms = timestamp_ms - self._clock.wall_ms()
        if ahead_ms > self._after_ms:
            return _MAX_AFTER
        return _MAX_BEFORE if -ahead_ms > self._before_ms else None


def _longest(parts: list[bytes | None]) -> int:
    return max(map(len, filter(None, parts)), default=0)


def _headers_bytes(headers: Headers) -> int:
    return sum(_MAX_HEADER_OVERHEAD_BYTES + len(name.encode()) + len(value or b"") for name, value in headers)


def _batch_bytes(record: InputRecord, settings: ProducerSettings) -> int:
    """Return the size of a batch with only this record, after compression."""
    builder = BatchBuilder(codec=Codec.named(settings.compression_type), level=settings.compression_level)
    builder.append(0, record.key, record.value, record.headers)
    return len(builder.build())


def _too_large(where: str, size: int, setting: str, limit: int) -> MessageTooLarge:
    return MessageTooLarge(f"{where}: the record needs {size:,} bytes, but {setting} is {limit:,}")
