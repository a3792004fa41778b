"""LZ4 frames, with the rules of Kafka's reader and writer.

Kafka accepts a subset of the format: one frame of version 1 with independent blocks and no dictionary. It verifies
header and block checksums, but not the content size or content checksum. The header checksum of magic 0 message sets
wrongly covers the magic number (KAFKA-3160) and is ignored.

Decompressing block by block bounds memory: no block exceeds 4 MiB.
"""

import struct
from typing import Final

import cramjam
from xxhash import xxh32_intdigest

from ottla.errors import DecompressionLimitExceeded, InvalidRecord

_MAGIC: Final = b"\x04\x22\x4d\x18"
_BLOCK_BYTES: Final = 64 * 1024
_STORED_BIT: Final = 0x80000000
_INT: Final = struct.Struct("<I")

_DESCRIPTOR: Final = b"\x60\x40"  # version 1, independent blocks, no checksums; blocks of up to 64 KiB
_HEADER: Final = _MAGIC + _DESCRIPTOR + bytes([xxh32_intdigest(_DESCRIPTOR) >> 8 & 0xFF])
_END_MARK: Final = bytes(4)

_CONTENT_CHECKSUM_BIT: Final = 0x04
_CONTENT_SIZE_BIT: Final = 0x08
_BLOCK_CHECKSUM_BIT: Final = 0x10
_INDEPENDENT_BIT: Final = 0x20

FAST_LEVEL: Final = 9
"""Kafka's default level, which selects the fast compressor; all others select high compression."""


def deflate_lz4(data: bytes | bytearray | memoryview, level: int = FAST_LEVEL) -> bytes:
    """Return `data` as one frame of independent 64 KiB blocks, as Kafka's producers write it."""
    view = memoryview(data)
    parts: list[bytes] = [_HEADER]
    for position in range(0, len(view), _BLOCK_BYTES):
        block = view[position : position + _BLOCK_BYTES]
        packed = _deflate_block(block, level)
        if len(packed) < len(block):
            parts += (_INT.pack(len(packed)), packed)
        else:
            parts += (_INT.pack(len(block) | _STORED_BIT), bytes(block))
    parts.append(_END_MARK)
    return b"".join(parts)


def _deflate_block(block: memoryview, level: int) -> bytes:
    if level == FAST_LEVEL:
        return bytes(cramjam.lz4.compress_block(block, store_size=False))
    return bytes(cramjam.lz4.compress_block(block, mode="high_compression", compression=level, store_size=False))


def inflate_lz4(data: memoryview, limit_bytes: int, *, check_header: bool = True) -> bytes:
    """Decompress the frame at the start of `data`, ignoring anything after it.

    Raises `InvalidRecord` if Kafka would reject the frame or the output exceeds `limit_bytes`.
    """
    flags, max_block_bytes, position = _read_header(data, check_header)
    parts: list[bytes] = []
    total = 0
    while True:
        word = _read_int(data, position)
        position += 4
        size = word & ~_STORED_BIT
        if size == 0:
            break
        if size > max_block_bytes:
            raise InvalidRecord(f"LZ4 block of {size} bytes exceeds the frame's maximum of {max_block_bytes}")
        block = data[position : position + size]
        if len(block) < size:
            raise InvalidRecord("truncated LZ4 frame")
        position += size
        if flags & _BLOCK_CHECKSUM_BIT:
            if xxh32_intdigest(block) != _read_int(data, position):
                raise InvalidRecord("LZ4 block checksum mismatch")
            position += 4
        part = bytes(block) if word & _STORED_BIT else _inflate_block(block, max_block_bytes)
        total += len(part)
        if total > limit_bytes:
            raise DecompressionLimitExceeded(f"decompressed records exceed the limit of {limit_bytes} bytes")
        parts.append(part)
    if flags & _CONTENT_CHECKSUM_BIT:
        _read_int(data, position)
    return parts[0] if len(parts) == 1 else b"".join(parts)


def _read_header(data: memoryview, check_header: bool) -> tuple[int, int, int]:
    """Return the flags, the maximum block size and the position of the first block."""
    if data[: len(_HEADER)].tobytes() == _HEADER:  # what the Java client and librdkafka write
        return _DESCRIPTOR[0], _BLOCK_BYTES, len(_HEADER)
    if bytes(data[:4]) != _MAGIC:
        raise InvalidRecord("not an LZ4 frame")
    if len(data) < 7:
        raise InvalidRecord("truncated LZ4 frame")
    flags, size_code = data[4], data[5]
    if flags >> 6 != 1 or flags & 0x03 or not flags & _INDEPENDENT_BIT:
        raise InvalidRecord(f"unsupported LZ4 frame flags {flags:#04x} (expected version 1, independent blocks)")
    if size_code & 0x8F or size_code >> 4 < 4:
        raise InvalidRecord(f"invalid LZ4 block size code {size_code:#04x}")
    end = 14 if flags & _CONTENT_SIZE_BIT else 6
    if len(data) <= end:
        raise InvalidRecord("truncated LZ4 frame")
    if check_header and xxh32_intdigest(bytes(data[4:end])) >> 8 & 0xFF != data[end]:
        raise InvalidRecord("LZ4 frame header checksum mismatch")
    return flags, 1 << (8 + 2 * (size_code >> 4)), end + 1


def _read_int(data: memoryview, position: int) -> int:
    if len(data) - position < 4:
        raise InvalidRecord("truncated LZ4 frame")
    value: int = _INT.unpack_from(data, position)[0]
    return value


def _inflate_block(block: memoryview, max_block_bytes: int) -> bytes:
    # cramjam tries a block with and without a size prefix, and returns wrong bytes if the wrong reading succeeds.
    # So the block gets a prefix. No maximum block size is a valid start of a block: it refers to earlier output.
    size_bytes = _BLOCK_BYTES
    while True:
        try:
            return bytes(cramjam.lz4.decompress_block(b"".join((_INT.pack(size_bytes), block))))
        except cramjam.DecompressionError as error:
            if size_bytes >= max_block_bytes:
                raise InvalidRecord(f"LZ4 block is corrupt or exceeds {max_block_bytes} bytes decompressed") from error
            size_bytes *= 4  # the smaller sizes come first, because cramjam clears that much memory
