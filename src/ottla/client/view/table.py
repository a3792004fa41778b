"""The latest value of each key of one topic, in memory. No I/O.

Within a partition, the record that was read last is the latest. But a key can be in several partitions, and those are
read in no particular order. Between partitions, the later timestamp counts, and after that the higher partition.
`toolkit/tables/latest.py` has the same rule in SQL, and a test compares the two.

So the table remembers more than the values:

* Each key has the *rank* of its latest record, which is the timestamp, the partition and the offset as one integer.
  The offset shows whether the record is gone when the start of its partition moves.
* A deleted key keeps its tombstone's rank for a while. Otherwise an older value, which is read later from another
  partition, would bring the key back.
* For a key in several partitions, the last record of each partition is kept. Timestamps need not rise within a
  partition, so a record that has lost can win later.

One thread at a time changes a table, and any thread may read `values`. A record changes `values` in a single step.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from ottla.client.consumer.deserializing import Deserializers
from ottla.client.errors import UnreadableRecord
from ottla.client.runtime.foreign_errors import format_error
from ottla.common.records.record import Record
from ottla.model import TopicPartition

OFFSET_BITS: Final = 63
OFFSET_MASK: Final = (1 << 63) - 1
PARTITION_BITS: Final = 31
PARTITION_MASK: Final = (1 << 31) - 1
KEYS_PER_STEP: Final = 10_000
_TOMBSTONE: Final = object()


class Unreadable:
    """Stands for a value that its deserializer has refused. The exception would keep its whole batch in memory."""

    __slots__ = ("message",)

    def __init__(self, message: str) -> None:
        self.message = message


class Table:
    """What a view has read since it began to load its topic."""

    def __init__(self) -> None:
        self.values: dict[Any, Any] = {}
        self._ranks: dict[object, int] = {}
        """For each key, also if it is deleted. It is out of date for a key that has candidates."""
        self._candidates: dict[object, dict[int, tuple[int, object]]] = {}
        """For each key in several partitions, the rank and the value of its last record in each partition."""
        self._starts: dict[int, int] = {}
        """For each partition, an offset below which the table holds none."""
        self._newly_deleted: set[object] = set()
        self._deleted_earlier: set[object] = set()

    def apply(self, source: TopicPartition, records: list[Record], deserializers: Sequence[Deserializers]) -> None:
        """Add a partition's next records, each with its deserializers. Raises `UnreadableRecord` for a bad key."""
        partition, ranks = source.partition, self._ranks
        timestamp = 0
        base_rank: Any = partition << OFFSET_BITS
        if records:
            self._starts.setdefault(partition, records[0].offset)
        for record, functions in zip(records, deserializers):  # noqa: B905 (mypyc compiles only the plain `zip`)
            if record.key is None:
                continue
            if record.timestamp != timestamp:
                timestamp = record.timestamp
                base_rank = (timestamp << PARTITION_BITS | partition) << OFFSET_BITS
            rank: Any = base_rank + record.offset  # as an `int`, compiled code could not compare it with `is`
            try:
                key = record.key if functions.key is None else functions.key(record.key)
                earlier_rank: Any = ranks.setdefault(key, rank)  # raises for an unhashable key
            except Exception as error:
                raise UnreadableRecord(_describe("key", source, record, error)) from error
            value = _value_of(source, record, functions)
            if self._candidates and key in self._candidates:
                value = self._choose(key, partition, rank, value)
            elif earlier_rank is rank:
                pass
            elif _partition_of(earlier_rank) == partition:
                ranks[key] = rank
            else:
                earlier = (earlier_rank, self.values.get(key, _TOMBSTONE))
                self._candidates[key] = {_partition_of(earlier_rank): earlier}
                value = self._choose(key, partition, rank, value)
            self._show(key, value)

    def _show(self, key: object, value: object) -> None:
        if value is _TOMBSTONE:
            self.values.pop(key, None)
            self._newly_deleted.add(key)
        else:
            self.values[key] = value

    def _choose(self, key: object, partition: int, rank: int, value: object) -> object:
        """Note a record of a key that is in several partitions, and return the value that counts."""
        candidates = self._candidates[key]
        candidates[partition] = (rank, value)
        return max(candidates.values())[1]  # no two partitions have the same rank, so no values are compared

    def reaches_below(self, starts: Mapping[int, int]) -> bool:
        """Return whether the table may hold a record below one of these offsets, which are given by partition."""
        return any(self._starts.get(partition, start) < start for partition, start in starts.items())

    def drop_below(self, starts: dict[int, int]) -> Iterator[None]:
        """Forget the records below these offsets. This visits every key, so it yields now and then for a pause."""
        affected = []
        for index, (key, rank) in enumerate(self._ranks.items()):
            if _is_below(rank, starts) or (self._candidates and key in self._candidates):
                affected.append(key)
            if index % KEYS_PER_STEP == 0:
                yield
        for index, key in enumerate(affected):
            candidates = self._candidates.pop(key, {})
            if kept := {partition: last for partition, last in candidates.items() if not _is_below(last[0], starts)}:
                self._candidates[key] = kept
                self._show(key, max(kept.values())[1])
            else:
                self.values.pop(key, None)
                del self._ranks[key]
            if index % KEYS_PER_STEP == 0:
                yield
        for partition, start in starts.items():
            self._starts[partition] = max(start, self._starts.get(partition, start))

    def forget_old_tombstones(self) -> None:
        """Forget the keys that were deleted before the previous call, so that they do not fill the memory."""
        for key in self._deleted_earlier - self._newly_deleted:
            hides_a_value = any(value is not _TOMBSTONE for _, value in self._candidates.get(key, {}).values())
            if key not in self.values and not hides_a_value:
                self._ranks.pop(key, None)
                self._candidates.pop(key, None)
        self._deleted_earlier, self._newly_deleted = self._newly_deleted, set()


def _partition_of(rank: int) -> int:
    return rank >> OFFSET_BITS & PARTITION_MASK


def _is_below(rank: int, starts: dict[int, int]) -> bool:
    return rank & OFFSET_MASK < starts.get(_partition_of(rank), 0)


def _value_of(source: TopicPartition, record: Record, functions: Deserializers) -> object:
    if record.value is None:
        return _TOMBSTONE
    try:
        return record.value if functions.value is None else functions.value(record.value)
    except Exception as error:
        return Unreadable(_describe("value", source, record, error))


def _describe(part: str, source: TopicPartition, record: Record, error: Exception) -> str:
    return f"cannot use the {part} at offset {record.offset} of {source}: {format_error(error) or type(error).__name__}"
