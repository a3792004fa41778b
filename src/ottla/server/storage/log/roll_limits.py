"""When the active segment rolls: by size, age, offset range or a full index."""

from typing import Final, final

from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import CapSettings
from ottla.common.records.crc32c import crc32c
from ottla.model import TopicPartition
from ottla.server.storage.log.index import MAX_RELATIVE_OFFSET
from ottla.server.storage.log.segment import Segment

_NEVER_MS: Final = 2**63 - 1


@final
class RollLimits:
    """The active segment's limits, precomputed for the append path. Its age counts from its first batch."""

    __slots__ = ("_active", "_max_offset", "_max_timestamp_ms", "_roll_bytes", "max_bytes")

    def __init__(self, partition: TopicPartition, active: Segment, config: LogConfig, cap: CapSettings) -> None:
        self._active = active
        self.max_bytes: int = config.max_segment_bytes
        self._roll_bytes = cap.segment_bytes(partition, config)
        """The size cap can make this smaller than `max_bytes`. A single batch may then exceed it."""
        self._max_offset = active.base_offset + MAX_RELATIVE_OFFSET
        self._max_timestamp_ms = _NEVER_MS
        if active.size_bytes:
            self._max_timestamp_ms = active.roll_timestamp_ms + _max_age_ms(active, config)

    def should_roll(self, added_bytes: int, max_timestamp_ms: int, last_offset: int) -> bool:
        """True if the segment cannot take `added_bytes` more, ending with this timestamp and offset."""
        return (
            self._active.size_bytes + added_bytes > self._roll_bytes
            or max_timestamp_ms > self._max_timestamp_ms
            or last_offset > self._max_offset
            or self._active.is_full
        )


def is_old_without_timestamps(active: Segment, config: LogConfig, now_ms: int) -> bool:
    """True if a segment is due to roll by age, which `should_roll` cannot tell from batches that have no timestamp."""
    first_ms = active.rolling_timestamp_ms
    return first_ms is not None and first_ms < 0 and now_ms - active.created_ms > _max_age_ms(active, config)


def _max_age_ms(active: Segment, config: LogConfig) -> int:
    """Return the active segment's maximum age: `segment.ms` minus its share of the jitter."""
    age_ms = config.segment_ms
    if config.is_compacted:
        age_ms = min(age_ms, config.max_compaction_lag_ms)
    jitter_ms = min(config.segment_jitter_ms, age_ms)
    if jitter_ms:
        age_ms -= crc32c(active.path.encode()) % jitter_ms
    return age_ms
