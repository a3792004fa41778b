"""Partition selection, matching Kafka's producer since 3.3 (KIP-794).

Keys are hashed with murmur2 over all partitions, including leaderless ones. Keyless records stick to one available
partition until `stick_bytes` were sent to it, so that batches fill up. `KEY_PLACEMENTS` has librdkafka's other ways to
place keys.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from typing import Final, Protocol
from zlib import crc32

from mypy_extensions import mypyc_attr

from ottla.common.records.hashing import partition_for_key

__all__ = ["Partitioner", "StickyChoice", "choose_partition", "partition_for_key"]


@mypyc_attr(native_class=False)  # applications may inherit from it
class Partitioner(Protocol):
    """A custom partitioner, called for each record without an explicit partition.

    It receives the serialized key and value and returns a number from 0 to `partition_count` - 1.
    """

    def __call__(self, topic: str, key: bytes | None, value: bytes | None, partition_count: int) -> int: ...


def _fnv1a(key: bytes) -> int:
    """Return the absolute value of the signed 32-bit FNV-1a hash, as librdkafka and Sarama use it."""
    value = 0x811C9DC5
    for byte in key:
        value = (value ^ byte) * 0x01000193 & 0xFFFFFFFF
    return min(value, 2**32 - value)


DEFAULT_PLACEMENT: Final = "murmur2_random"
KEY_PLACEMENTS: Final[Mapping[str, Callable[[bytes | None, int], int | None]]] = {
    "murmur2_random": lambda key, count: None if key is None else partition_for_key(key, count),
    "murmur2": lambda key, count: partition_for_key(key or b"", count),
    "consistent_random": lambda key, count: crc32(key) % count if key else None,
    "consistent": lambda key, count: crc32(key or b"") % count,
    "fnv1a_random": lambda key, count: None if key is None else _fnv1a(key) % count,
    "fnv1a": lambda key, count: _fnv1a(key or b"") % count,
    "random": lambda key, count: None,
}
"""By the values of librdkafka's `partitioner`. Each takes a key and the number of partitions, and returns a partition,
or None if any will do."""


def choose_partition(partitions: Sequence[int], waiting: Sequence[int], random: Callable[[], float]) -> int:
    """Pick a random partition, weighted by the longest queue plus one minus its own queue (KIP-794).

    Args:
        partitions: The candidates; not empty.
        waiting: The number of queued batches of each candidate.
        random: Returns values in [0, 1).

    Returns:
        One of `partitions`.
    """
    longest = max(waiting) + 1
    heights = list(accumulate(longest - queue for queue in waiting))
    return partitions[bisect_right(heights, int(random() * heights[-1]))]


class StickyChoice:
    """The current partition for a topic's keyless records.

    Args:
        stick_bytes: How much to send before switching partitions.
        random: Returns values in [0, 1).
    """

    __slots__ = ("_given_bytes", "_random", "_stick_bytes", "partition")

    def __init__(self, stick_bytes: int, random: Callable[[], float]) -> None:
        self.partition = -1
        self._given_bytes = 0
        self._stick_bytes = stick_bytes
        self._random = random

    def draw(self, partitions: Sequence[int], waiting: Sequence[int]) -> int:
        """Pick a new partition.

        Args:
            partitions: The candidates; not empty.
            waiting: The number of queued batches of each candidate.

        Returns:
            The new partition.
        """
        self._given_bytes = 0
        self.partition = choose_partition(partitions, waiting, self._random)
        return self.partition

    def count(self, size_bytes: int, *, batch_is_full: bool) -> bool:
        """Count bytes sent to the current partition.

        Args:
            size_bytes: The record's size.
            batch_is_full: If False, the switch is postponed up to twice `stick_bytes` to avoid small batches.

        Returns:
            True if it is time to call `draw`.
        """
        self._given_bytes += size_bytes
        given = self._given_bytes
        return given >= self._stick_bytes and (batch_is_full or given >= 2 * self._stick_bytes)
