"""Read message sets of magic 0 and 1 (before Kafka 0.11) and convert them to v2 batches.

Kafka 4 rejects them in Produce, but data directories may still hold them.

Message layout, in bytes: offset (8), size of the rest (4), CRC-32 of the rest (4), magic (1), attributes (1), timestamp
(8, magic 1 only), then key and value, each with a 4-byte length (-1 for null). A compressed message wraps a message set
and has the offset of its last message. Inner offsets are absolute in magic 0 and relative in magic 1.
"""

import zlib
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, final

from librt.strings import read_i32_be, read_i64_be
from mypy_extensions import i64

from ottla.common.records.batch import (
    CODEC_BITS,
    CURRENT_MAGIC,
    LOG_OVERHEAD_BYTES,
    MAGIC_AT,
    TIMESTAMP_TYPE_BIT,
    RecordBatch,
    next_batch_size,
)
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import MAX_INFLATED_BYTES, Codec, inflate
from ottla.common.records.record import Record
from ottla.errors import InvalidRecord
from ottla.model import NO_TIMESTAMP_MS, TimestampType

_CRC_AT: Final = 12
_COVERED_AT: Final = 16
_ATTRIBUTES_AT: Final = 17
_TIMESTAMP_AT: Final = 18
_KEY_AT: Final = (18, 26)
"""The position of the key length, by magic."""


class _Message(NamedTuple):
    """One message of a set, before offsets and times of a wrapper are applied."""

    offset: int
    magic: int
    attributes: int
    timestamp: int
    key: bytes | None
    value: bytes | None


@final
class LegacyBatch:
    """A read-only view of one message of magic 0 or 1, which is a batch of its own: plain, or a wrapper of many."""

    __slots__ = ("buffer",)

    def __init__(self, buffer: bytes | bytearray | memoryview) -> None:
        """`buffer` holds exactly one message."""
        self.buffer = bytes(buffer)

    @property
    def magic(self) -> int:
        return self.buffer[MAGIC_AT]

    @property
    def size_in_bytes(self) -> int:
        return len(self.buffer)

    @property
    def crc(self) -> int:
        """The stored CRC-32, unsigned."""
        return int(i64(read_i32_be(self.buffer, _CRC_AT)) & 0xFFFFFFFF)

    @property
    def codec(self) -> Codec:
        """Raises `UnsupportedCompressionType`."""
        return Codec.of(self.buffer[_ATTRIBUTES_AT] & CODEC_BITS)

    @property
    def timestamp_type(self) -> TimestampType | None:
        """None for magic 0, which has no timestamps."""
        if self.magic == 0:
            return None
        is_append_time = self.buffer[_ATTRIBUTES_AT] & TIMESTAMP_TYPE_BIT
        return TimestampType.LOG_APPEND_TIME if is_append_time else TimestampType.CREATE_TIME

    @property
    def max_timestamp(self) -> int:
        return NO_TIMESTAMP_MS if self.magic == 0 else read_i64_be(self.buffer, _TIMESTAMP_AT)

    @property
    def last_offset(self) -> int:
        return read_i64_be(self.buffer, 0)

    @property
    def next_offset(self) -> int:
        return self.last_offset + 1

    @property
    def base_offset(self) -> int:
        """The first record's offset. Decompresses a wrapper, and raises as `records`."""
        if self.codec == Codec.NONE:
            return self.last_offset
        return int(next(self.records()).offset)

    def is_crc_valid(self) -> bool:
        return zlib.crc32(self.buffer[_COVERED_AT:]) == self.crc

    def records(self, limit_bytes: int = MAX_INFLATED_BYTES) -> Iterator[Record]:
        """Iterate the message, or those inside it. Raises `InvalidRecord`, `UnsupportedCompressionType`."""
        outer = _parse_message(self.buffer)
        if self.codec == Codec.NONE:
            return iter((Record(outer.offset, outer.timestamp, outer.key, outer.value),))
        return iter(_unwrap(outer, self.codec, limit_bytes))


def _unwrap(outer: _Message, codec: Codec, limit_bytes: int) -> list[Record]:
    inner = _inner_messages(outer, codec, limit_bytes)
    shift = _offset_shift(outer, inner[-1].offset) if outer.magic == 1 else 0
    is_append_time = outer.magic == 1 and outer.attributes & TIMESTAMP_TYPE_BIT != 0
    return [
        Record(
            message.offset + shift,
            outer.timestamp if is_append_time else message.timestamp,
            message.key,
            message.value,
        )
        for message in inner
    ]


def _offset_shift(outer: _Message, last_inner_offset: int) -> int:
    """Return the base of relative inner offsets; 0 for a wrapper at offset 0, as early librdkafka wrote them."""
    if outer.offset == 0:
        return 0
    if outer.offset < last_inner_offset:
        raise InvalidRecord(f"a wrapper at offset {outer.offset} holds a message at offset {last_inner_offset}")
    return outer.offset - last_inner_offset


def _inner_messages(outer: _Message, codec: Codec, limit_bytes: int) -> list[_Message]:
    if codec == Codec.ZSTD:
        raise InvalidRecord("zstd is not supported with magic 0 or 1")
    if outer.value is None:
        raise InvalidRecord("compressed message has a null value")
    packed = memoryview(outer.value)
    if codec == Codec.LZ4 and outer.magic == 0:
        from ottla.common.records.lz4_frame import inflate_lz4  # loads the codec library

        data = inflate_lz4(packed, limit_bytes, check_header=False)
    else:
        data = inflate(codec, packed, limit_bytes)
    inner = [_parse_message(bytes(piece)) for piece in _split(memoryview(data))]
    if not inner:
        raise InvalidRecord("compressed message has no inner messages")
    for message in inner:
        if message.magic != outer.magic:
            raise InvalidRecord(f"a wrapper of magic {outer.magic} holds a message of magic {message.magic}")
        if message.attributes & CODEC_BITS:
            raise InvalidRecord("nested compression is not allowed")
    return inner


def _parse_message(data: bytes) -> _Message:
    magic = data[MAGIC_AT]
    if magic >= CURRENT_MAGIC:
        raise InvalidRecord(f"invalid magic {magic} in a message set (expected 0 or 1)")
    if len(data) < LOG_OVERHEAD_BYTES + _KEY_AT[magic] - 4:
        raise InvalidRecord("a message is truncated")
    key, position = _read_field(data, _KEY_AT[magic])
    value, _ = _read_field(data, position)
    timestamp = read_i64_be(data, _TIMESTAMP_AT) if magic == 1 else i64(NO_TIMESTAMP_MS)
    return _Message(read_i64_be(data, 0), magic, data[_ATTRIBUTES_AT], timestamp, key, value)


def _read_field(data: bytes, position: int) -> tuple[bytes | None, int]:
    if len(data) - position < 4:
        raise InvalidRecord("a message is truncated")
    size = int(read_i32_be(data, position))
    position += 4
    if size < 0:
        return None, position
    if size > len(data) - position:
        raise InvalidRecord("a message is truncated")
    return data[position : position + size], position + size


def _split(view: memoryview) -> Iterator[memoryview]:
    position: i64 = 0
    while True:
        size = next_batch_size(view, position)
        if size < 0:
            return
        yield view[position : position + size]
        position += size


def split_any(buffer: bytes | bytearray | memoryview) -> Iterator[RecordBatch | LegacyBatch]:
    """Yield the batches of any format in `buffer`, ignoring a truncated last one.

    Raises `CorruptMessage` for an invalid length or magic.
    """
    for piece in _split(memoryview(buffer)):
        yield RecordBatch(piece) if piece[MAGIC_AT] == CURRENT_MAGIC else LegacyBatch(piece)


def convert(batches: Iterable[LegacyBatch], *, codec: Codec = Codec.NONE, level: int | None = None) -> bytes:
    """Convert ordered messages to a v2 batch, keeping offsets and timestamps. Raises `InvalidRecord` if empty."""
    builder: BatchBuilder | None = None
    base_offset = 0
    for batch in batches:
        for record in batch.records():
            if builder is None:
                base_offset = int(record.offset)
                builder = BatchBuilder(codec=codec, level=level, base_offset=base_offset)
            builder.append_at(record.offset - base_offset, record.timestamp, record.key, record.value)
    if builder is None:
        raise InvalidRecord("no messages to convert")
    return builder.build()
