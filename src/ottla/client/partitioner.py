"""Partition selection, matching Kafka's producer since 3.3 (KIP-794).

Keys are hashed with murmur2 over all partitions, including leaderless ones. Keyless records stick to one available
partition until `stick_bytes` were sent to it, so that batches fill up. `KEY_PLACEMENTS` has librdkafka's other ways to
place keys.
"""

from collections.abc import Callable, Mapping
from typing import Final, Protocol
from zlib import crc32

from ottla.common.records.hashing import partition_for_key
from ottla.common.records.sticky import StickyChoice, choose_partition

__all__ = ["Partitioner", "StickyChoice", "choose_partition", "partition_for_key"]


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
