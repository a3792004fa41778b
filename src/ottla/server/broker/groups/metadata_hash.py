"""The hash of a group's subscribed topics, stored in its epoch record (KIP-1101).

It equals Kafka's, so moving a data directory between the two causes no rebalance: XXH3 over each topic's id, name,
partitions and replica racks, then over those hashes in topic name order.
"""

import struct
from collections.abc import Iterable, Sequence
from typing import Final

import xxhash

LAYOUT: Final = 0
"""The layout version, which is the first byte hashed."""
NO_TOPICS: Final = 0
_INT: Final = struct.Struct("<i")
_LONG: Final = struct.Struct("<Q")


def hash_topic(topic_id: bytes, name: str, partition_racks: Sequence[Sequence[str]]) -> int:
    """Return the hash of a topic; `partition_racks` has, for each partition, the known racks of its replicas."""
    most, least = topic_id[:8], topic_id[8:]
    parts = [bytes([LAYOUT]), most[::-1], least[::-1], _text(name), _INT.pack(len(partition_racks))]
    for partition, racks in enumerate(partition_racks):
        parts.append(_INT.pack(partition))
        for rack in sorted(racks):
            parts += [_INT.pack(len(rack.encode("utf-16-le")) // 2), _text(rack)]
    return int(xxhash.xxh3_64_intdigest(b"".join(parts)))


def hash_group(topics: Iterable[tuple[str, int]]) -> int:
    """Return the hash of a group, signed as it is stored, from the names and hashes of its topics that exist."""
    hashes = [topic_hash for _, topic_hash in sorted(topics)]
    if not hashes:
        return NO_TOPICS
    digest = int(xxhash.xxh3_64_intdigest(b"".join(map(_LONG.pack, hashes))))
    return digest - (digest >> 63 << 64)


def _text(text: str) -> bytes:
    """Encode a string as Kafka hashes it: UTF-16 code units, then their count."""
    encoded = text.encode("utf-16-le")
    return encoded + _INT.pack(len(encoded) // 2)
