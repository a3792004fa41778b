"""The cleaner's memory-bounded map from keys to their latest offsets.

Like Kafka's, it uses open addressing with 24-byte slots: a 128-bit key hash and the offset. It grows on demand, and the
old and new table together stay within the limit.

The hash combines Python's `hash`, whose per-process secret prevents crafted collisions, with XXH3, which makes
accidental ones as rare as with Kafka's MD5.
"""

from typing import Final

from librt.strings import read_i64_be
from librt.vecs import append, vec
from mypy_extensions import i64
from xxhash import xxh3_64_digest

from ottla.model import NO_OFFSET

ENTRY_BYTES: Final = 24
"""One slot: three 64-bit integers."""
_NUMBERS: Final = 3
_SMALL = 1024  # not `Final`: the simulation lowers it
_GROWTH: Final = 4
"""With a smaller factor, the previous table would take a large share of the limit."""
_POSITIVE: Final = 2**63 - 1
_FREE: Final[i64] = NO_OFFSET


class OffsetMap:
    """Keys to offsets. `latest_offset` is how far the log has been read into the map."""

    __slots__ = ("_count", "_limit", "_size", "_sizes", "_table", "latest_offset")

    def __init__(self, memory_bytes: int) -> None:
        self.latest_offset: i64 = NO_OFFSET
        largest = max(memory_bytes * _GROWTH // (_GROWTH + 1) // ENTRY_BYTES, 2)
        self._sizes = [largest]
        """Slot counts of the future tables, largest first."""
        while self._sizes[-1] > _SMALL:
            self._sizes.append(self._sizes[-1] // _GROWTH)
        self._count: i64 = 0
        self._size: i64 = self._sizes.pop()
        self._limit: i64 = _limit(self._size)
        self._table: vec[i64] = _new_table(self._size)

    def __len__(self) -> int:
        return int(self._count)

    @property
    def is_full(self) -> bool:
        """True when the memory limit is reached. One key always fits."""
        return self._count >= self._limit and not self._sizes

    def put(self, key: bytes, offset: i64) -> None:
        """Set a key's offset. The map must not be full."""
        if self._count >= self._limit:
            self._grow()
        table = self._table
        first: i64 = hash(key)
        second = read_i64_be(xxh3_64_digest(key), 0)
        slot = _find(table, self._size, first, second)
        if table[slot + 2] == _FREE:
            self._count += 1
            table[slot] = first
            table[slot + 1] = second
        table[slot + 2] = offset

    def reach(self, offset: i64) -> None:
        """Advance `latest_offset` to at least `offset`."""
        if offset > self.latest_offset:
            self.latest_offset = offset

    def get(self, key: bytes) -> i64:
        """Return the newest known offset of a key, -1 when there is none."""
        first: i64 = hash(key)
        table = self._table
        return table[_find(table, self._size, first, read_i64_be(xxh3_64_digest(key), 0)) + 2]

    def _grow(self) -> None:
        """Rehash into the next larger table."""
        assert self._sizes, "the map is full"
        old, end = self._table, self._size * _NUMBERS
        size: i64 = self._sizes.pop()
        table = _new_table(size)
        slot: i64 = 0
        while slot < end:
            if old[slot + 2] != _FREE:
                found = _find(table, size, old[slot], old[slot + 1])
                table[found] = old[slot]
                table[found + 1] = old[slot + 1]
                table[found + 2] = old[slot + 2]
            slot += _NUMBERS
        self._table, self._size, self._limit = table, size, _limit(size)


def _limit(size: i64) -> i64:
    """Return the key capacity of a table, at a load factor that keeps probes short."""
    return max(size * 3 // 4, 1)


def _new_table(size: i64) -> vec[i64]:
    table = vec[i64](capacity=size * _NUMBERS)
    slot: i64 = 0
    while slot < size * _NUMBERS:
        table = append(table, _FREE)
        slot += 1
    return table


def _find(table: vec[i64], size: i64, first: i64, second: i64) -> i64:
    """Return the index of the key's slot, or of the free slot that it would take."""
    end = size * _NUMBERS
    slot: i64 = (first & _POSITIVE) % size * _NUMBERS
    while table[slot + 2] != _FREE and (table[slot] != first or table[slot + 1] != second):
        slot += _NUMBERS
        if slot == end:
            slot = 0
    return slot
