"""Keeps records out of the space that a full database needs to recover. `data/space.py` sets the amounts."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

REMEDY: Final = "add space, or delete records (see docs/cluster-operations.md)"


class Allowance:
    """The bytes of records that this process may add to the tables `wal` and `chunk`. Normally there is no limit."""

    def __init__(self) -> None:
        self.has_met_full_disk = False
        """Set when PostgreSQL refuses any statement for lack of space."""
        self.has_refused = False
        self._free: Mapping[str, int] | None = None
        self._brokers = 1
        self._started: Counter[str] = Counter()
        self._finished: Counter[str] = Counter()
        self._measured: Counter[str] = Counter()
        """The part of `_started` that `_free` already accounts for."""

    @property
    def is_limited(self) -> bool:
        return self._free is not None

    def mark(self) -> Counter[str]:
        """Call this before measuring the tables, and pass the result to `limit`."""
        return self._finished.copy()

    def limit(self, free_bytes: Mapping[str, int], brokers: int, mark: Counter[str]) -> None:
        self._free, self._brokers, self._measured = free_bytes, brokers, mark

    def refuse_all(self) -> None:
        self._free = {}

    def lift(self) -> None:
        self._free = None

    def allows(self, table: str, size_bytes: int) -> bool:
        """Brokers share the free bytes equally. The last write may exceed its share, or a large one would never fit."""
        if self._free is None:
            return True
        free, spent = self._free.get(table, 0), self._started[table] - self._measured[table]
        is_allowed = spent * self._brokers < free and spent + size_bytes <= free
        self.has_refused |= not is_allowed
        return is_allowed

    @contextmanager
    def spending(self, table: str, size_bytes: int) -> Iterator[None]:
        """Surround a write. One that fails counts too, because its rows take space until they are vacuumed."""
        self._started[table] += size_bytes
        try:
            yield
        finally:
            self._finished[table] += size_bytes
