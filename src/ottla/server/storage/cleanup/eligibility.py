"""Decides whether a log should be compacted, and which range.

A log is eligible when its dirty ratio exceeds `min.cleanable.dirty.ratio`, or its oldest dirty record is older than
`max.compaction.lag.ms`. Otherwise, only its clean section is rewritten once tombstones have passed their delete
horizon. The active segment, records at or above the last stable offset, and records younger than
`min.compaction.lag.ms` are never touched.
"""

from collections.abc import Iterable
from itertools import takewhile
from typing import NamedTuple, Protocol

from ottla.model import NO_TIMESTAMP_MS
from ottla.server.storage.cleanup.compaction import CompactionPlan
from ottla.server.storage.cleanup.log_compaction import tombstone_delay_ms
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment


class SegmentSummary(Protocol):
    """An inactive segment, local or remote."""

    @property
    def base_offset(self) -> int: ...

    @property
    def end_offset(self) -> int: ...

    @property
    def log_bytes(self) -> int: ...

    @property
    def first_timestamp_ms(self) -> int: ...

    @property
    def max_timestamp_ms(self) -> int: ...


class LocalSummary:
    """Reads timestamps from the files only if a lag setting needs them."""

    def __init__(self, segment: Segment) -> None:
        self._segment = segment
        self.base_offset = segment.base_offset
        self.end_offset = segment.next_offset
        self.log_bytes = segment.size_bytes

    @property
    def first_timestamp_ms(self) -> int:
        first = next(self._segment.batches_from(0), None)
        return NO_TIMESTAMP_MS if first is None else first.max_timestamp_ms

    @property
    def max_timestamp_ms(self) -> int:
        self._segment.load_timestamps()
        return self._segment.max_timestamp_ms


class Eligible(NamedTuple):
    """What to compact, and how dirty the log is (0 to 1)."""

    plan: CompactionPlan
    ratio: float


def assess(
    log: PartitionLog,
    inactive: Iterable[SegmentSummary],
    first_dirty: int,
    horizon_ms: int | None,
    now_ms: int,
    *,
    is_urgent: bool = False,
) -> Eligible | None:
    """Return None unless the log is eligible. `first_dirty` and `horizon_ms` come from its previous pass.

    If `is_urgent`, any dirty ratio above zero is enough.
    """
    config, stable_offset = log.config, log.last_stable_offset
    if (journaled_offset := log.first_journaled_offset) is not None:  # a replay would write to the old positions
        stable_offset = min(stable_offset, journaled_offset)

    def is_cleanable(segment: SegmentSummary) -> bool:
        lag_ms = config.min_compaction_lag_ms
        return segment.end_offset <= stable_offset and (lag_ms <= 0 or segment.max_timestamp_ms <= now_ms - lag_ms)

    cleanable = list(takewhile(is_cleanable, inactive))
    if not cleanable:
        return None
    if not cleanable[0].base_offset <= first_dirty <= log.log_end_offset:
        first_dirty = cleanable[0].base_offset
    dirty = [segment for segment in cleanable if segment.end_offset > first_dirty]
    total_bytes = sum(segment.log_bytes for segment in cleanable)
    ratio = sum(segment.log_bytes for segment in dirty) / total_bytes if total_bytes else 0.0
    overdue_before_ms = now_ms - config.max_compaction_lag_ms
    is_overdue = bool(dirty) and overdue_before_ms > 0 and 0 <= dirty[0].first_timestamp_ms < overdue_before_ms
    if ratio <= (0.0 if is_urgent else config.min_cleanable_dirty_ratio) and not is_overdue:
        # Dirty tombstones would get new horizons, so that each such pass would cause another.
        cleanable = [segment for segment in cleanable if segment.base_offset < first_dirty]
        if not cleanable or horizon_ms is None or horizon_ms + tombstone_delay_ms(log, now_ms) > now_ms:
            return None
    end = cleanable[-1].end_offset
    return Eligible(CompactionPlan(min(first_dirty, end), end), ratio)
