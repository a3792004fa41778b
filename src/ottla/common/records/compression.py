"""Compression codecs and the limit on decompressed size.

A corrupt payload raises `InvalidRecord` (Kafka: UNKNOWN_SERVER_ERROR). The batch CRC was valid, so the retry that
`CorruptMessage` triggers would not help. Decompression stops at a size limit, which bounds the memory of a compression
bomb. Codec libraries are imported on first use to keep startup short.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Final

from ottla.common.records.gzip_stream import deflate_gzip, inflate_gzip
from ottla.errors import UnsupportedCompressionType

MAX_INFLATED_BYTES: Final = 256 * 1024 * 1024
"""The default limit on a batch's decompressed size, far above a producer's default buffer of 32 MiB."""


class Codec(IntEnum):
    """How a batch's records are compressed; the value is the low three bits of the attributes."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4

    @classmethod
    def of(cls, number: int) -> Codec:
        """Return the codec with this id. Raises `UnsupportedCompressionType`."""
        if number > Codec.ZSTD:
            raise UnsupportedCompressionType(f"unknown compression codec {number} (expected 0 to 4)")
        return _CODECS[number]

    @classmethod
    def named(cls, name: str) -> Codec:
        """Return the codec of a `compression.type` of a producer (`none`, `gzip`, ...). Raises `KeyError`."""
        return cls["NONE" if name in ("none", "uncompressed") else name.upper()]


_CODECS: Final = (Codec.NONE, Codec.GZIP, Codec.SNAPPY, Codec.LZ4, Codec.ZSTD)
_inflaters: Final[dict[int, Callable[[memoryview, int], bytes]]] = {}

DEFAULT_LEVELS: Final[dict[Codec, int]] = {Codec.GZIP: -1, Codec.LZ4: 9, Codec.ZSTD: 3}
"""Kafka's `compression.<codec>.level` defaults; none and snappy have no levels."""


def deflate(codec: Codec, data: bytes | bytearray | memoryview, level: int | None = None) -> bytes:
    """Compress records in the framing that Kafka's clients read. `level` None is Kafka's default."""
    if codec == Codec.NONE:
        return bytes(data)
    if codec == Codec.SNAPPY:
        from ottla.common.records.snappy_stream import deflate_snappy

        return deflate_snappy(data)
    level = DEFAULT_LEVELS[codec] if level is None else level
    if codec == Codec.LZ4:
        from ottla.common.records.lz4_frame import deflate_lz4

        return deflate_lz4(data, level)
    if codec == Codec.ZSTD:
        from ottla.common.records.zstd_frame import deflate_zstd

        return deflate_zstd(data, level)
    return deflate_gzip(data, level)


def inflate(codec: int, data: memoryview, limit_bytes: int = MAX_INFLATED_BYTES) -> bytes:
    """Decompress records. Raises as `Codec.of`, `InvalidRecord` and its subclass `DecompressionLimitExceeded`."""
    if not codec:
        return bytes(data)
    inflater = _inflaters.get(codec)
    if inflater is None:
        inflater = _inflaters[codec] = _import_inflater(Codec.of(codec))
    return inflater(data, limit_bytes)


def _import_inflater(codec: Codec) -> Callable[[memoryview, int], bytes]:
    if codec == Codec.SNAPPY:
        from ottla.common.records.snappy_stream import inflate_snappy

        return inflate_snappy
    if codec == Codec.LZ4:
        from ottla.common.records.lz4_frame import inflate_lz4

        return inflate_lz4
    if codec == Codec.ZSTD:
        from ottla.common.records.zstd_frame import inflate_zstd

        return inflate_zstd
    return inflate_gzip
