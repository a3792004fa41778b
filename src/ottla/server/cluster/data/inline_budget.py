"""Limits the record bytes that a broker commits inline, that is, in the database instead of the store.

The live brokers share one rate equally. Each uses less of its share while the database is slow, or cannot reuse the
space of deleted rows, as during a backup.
"""

import logging
from collections.abc import Callable
from typing import Final

SMALL_BYTES: Final = 8 << 10
SLOW_COMMIT_SECONDS: Final = 0.1
"""At this average an upload is no slower than an inline commit."""
TABLE_SECONDS: Final = 180
"""The table `wal` may hold this long a stretch of the full rate: a minute each for packing, vacuuming and delays."""
MIN_TABLE_BYTES: Final = 256 << 20
MIN_FRACTION: Final = 1 / 64
RECOVERY_FRACTION: Final = 1 / 8

_log = logging.getLogger(__name__)


class InlineBudget:
    """A token bucket that holds one second of this broker's rate."""

    def __init__(self, cluster_bytes_per_second: int, monotonic: Callable[[], float]) -> None:
        self.bytes_per_second = float(cluster_bytes_per_second)
        self._monotonic = monotonic
        self._tokens = self.bytes_per_second
        self._refilled_at = monotonic()
        self._fraction = 1.0
        self._commits = 0
        self._commit_seconds = 0.0
        self._table_bytes: int | None = None
        self._is_reported = False

    def refill(self) -> None:
        now = self._monotonic()
        self._tokens = min(self._tokens + (now - self._refilled_at) * self.bytes_per_second, self.bytes_per_second)
        self._refilled_at = now

    def allows(self, size_bytes: int, *, is_urgent: bool = False) -> bool:
        """Large writes leave half of the bucket to small ones, which leave a quarter to urgent ones."""
        reserve = 0.0 if is_urgent else 0.25 if size_bytes <= SMALL_BYTES else 0.5
        return self._tokens - size_bytes >= reserve * self.bytes_per_second

    def spend(self, size_bytes: int) -> None:
        self._tokens -= size_bytes

    def note_commit(self, seconds: float) -> None:
        self._commits += 1
        self._commit_seconds += seconds

    def adjust(self, cluster_bytes_per_second: int, brokers: int, table_bytes: int) -> None:
        """Set the rate from what happened since the last call. `table_bytes` is the size of `wal` on disk."""
        # The files never shrink, so only growth shows that they have no free space.
        has_grown = self._table_bytes is not None and table_bytes > self._table_bytes
        if has_grown and table_bytes > max(cluster_bytes_per_second * TABLE_SECONDS, MIN_TABLE_BYTES):
            self._reduce(0, f"the table ottla.wal has grown to {table_bytes >> 20} MiB (is vacuuming held up?)")
        elif self._commit_seconds > self._commits * SLOW_COMMIT_SECONDS:
            self._reduce(self._fraction / 2, f"commits take {self._commit_seconds / self._commits * 1000:.0f} ms")
        else:
            self._fraction = min(self._fraction + RECOVERY_FRACTION, 1.0)
            if self._fraction == 1 and self._is_reported:
                self._is_reported = False
                _log.info("the database has recovered; using the whole inline budget again")
        self._commits, self._commit_seconds, self._table_bytes = 0, 0.0, table_bytes
        self.bytes_per_second = cluster_bytes_per_second / max(brokers, 1) * self._fraction

    def _reduce(self, fraction: float, reason: str) -> None:
        self._fraction = max(fraction, MIN_FRACTION)
        if self._fraction <= RECOVERY_FRACTION and not self._is_reported:
            self._is_reported = True
            _log.warning("%s; writing more records to the store instead of the database", reason)
