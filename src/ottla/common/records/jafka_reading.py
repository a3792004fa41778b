"""Count the records in a stored Jafka message set, or convert them to a Kafka batch.

A compressed message holds several records. Every message is validated. A scan stops before a truncated or corrupt
message, so that earlier records are delivered; only a scan that starts at the corruption raises.
"""

import struct
import zlib
from typing import Final, NamedTuple

from ottla.common.records.builder import BatchBuilder
from ottla.common.records.jafka import CODEC_BITS, ENTRY_BYTES, FRONT_BYTES, MAGIC, SIZE_BYTES, payloads_of
from ottla.errors import CorruptMessage, KafkaError
from ottla.model import NO_TIMESTAMP_MS

_ENTRY: Final = struct.Struct(">ibBI")
NO_LIMIT: Final = (1 << 63) - 1


class Walked(NamedTuple):
    """The result of a scan: the position of the next message and the number of records before it."""

    end: int
    records: int
    is_over: bool
    """Whether the scan stopped at its limit."""


def count_records(data: bytes, max_count: int = NO_LIMIT) -> Walked:
    """Count the records of complete messages, up to `max_count`.

    Raises `CorruptMessage` or `InvalidRecord` if the first message is corrupt.
    """
    position = count = 0
    while True:
        end, values = _message_at(data, position)
        if not end:
            return Walked(position, count, False)
        if count + len(values) > max_count:
            return Walked(position, count, True)
        position, count = end, count + len(values)


def fill_batch(
    batch: BatchBuilder, data: bytes, skipped: int, max_bytes: int, max_count: int, *, at_least_one: bool
) -> Walked:
    """Append record values to a batch, after the first `skipped`, up to `max_count` records or `max_bytes`.

    With `at_least_one`, the first record may exceed `max_bytes`. The scan stops before the message that holds the next
    record. Raises as `count_records`.
    """
    position = count = 0
    while True:
        end, values = _message_at(data, position)
        if not end:
            return Walked(position, count, False)
        if count + len(values) > skipped:
            for value in values[max(skipped - count, 0) :]:
                is_first = batch.count == 0
                if not (is_first and at_least_one) and batch.size_with(NO_TIMESTAMP_MS, None, value) > max_bytes:
                    return Walked(position, count, True)
                batch.append(NO_TIMESTAMP_MS, None, value)
                if batch.count == max_count:
                    return Walked(position, count, True)
        position, count = end, count + len(values)


def _message_at(data: bytes, position: int) -> tuple[int, list[bytes]]:
    """Return the end and the record values of the message at `position`.

    The end is 0 if the message is truncated or corrupt, but a corrupt first message raises.
    """
    if position + ENTRY_BYTES > len(data):
        return 0, []
    size, magic, attributes, crc = _ENTRY.unpack_from(data, position)
    end = position + SIZE_BYTES + int(size)
    if end > len(data):
        return 0, []
    if size >= FRONT_BYTES and magic == MAGIC and not attributes & CODEC_BITS:
        value = data[position + ENTRY_BYTES : end]
        if zlib.crc32(value) == crc:
            return end, [value]
    try:
        if size < FRONT_BYTES:
            raise CorruptMessage(f"invalid message size {size}")
        return end, payloads_of(data[position:end])
    except KafkaError:
        if position:
            return 0, []
        raise
