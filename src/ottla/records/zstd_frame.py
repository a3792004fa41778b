"""Size-limited zstd.

Block headers bound the output: 128 KiB for a compressed block, the stated size for a raw or run-length block. A stream
whose bound exceeds the limit is decompressed into a fixed buffer of that limit.
"""

from mmap import ACCESS_COPY, mmap
from typing import Final

from cramjam import DecompressionError, zstd
from mypy_extensions import i64

from ottla.errors import DecompressionLimitExceeded, InvalidRecord

_MAGIC: Final = 0xFD2FB528
_SKIPPABLE_MAGIC: Final = 0x184D2A5
_MAX_BLOCK_BYTES: Final = 128 * 1024
_DICTIONARY_ID_BYTES: Final = (0, 1, 2, 4)
_CONTENT_SIZE_BYTES: Final = (0, 2, 4, 8)
_RAW: Final = 0
_RUN_LENGTH: Final = 1
_BUFFER_FULL: Final = "failed to write whole buffer"
"""cramjam has one exception class, so only its message tells a full buffer from corrupt data."""


def deflate_zstd(data: bytes | bytearray | memoryview, level: int) -> bytes:
    """Compress `data` as one frame. Flushing before the end makes the bytes identical to Kafka's."""
    compressor = zstd.Compressor(level)
    compressor.compress(data)
    return bytes(compressor.flush()) + bytes(compressor.finish())


def inflate_zstd(data: memoryview, limit_bytes: int) -> bytes:
    """Decompress all frames. Raises `InvalidRecord` if they are corrupt or exceed `limit_bytes`."""
    packed = data.tobytes()
    try:
        if inflated_bound(packed, limit_bytes) <= limit_bytes:
            return bytes(zstd.decompress(packed))
        scratch = memoryview(mmap(-1, limit_bytes + 1, access=ACCESS_COPY))  # only written pages take memory
        inflated_bytes = zstd.decompress_into(packed, scratch)
        if inflated_bytes <= limit_bytes:
            return bytes(scratch[:inflated_bytes])
    except DecompressionError as error:
        if _BUFFER_FULL not in str(error):
            raise InvalidRecord(f"zstd data is corrupt: {error}") from error
    raise DecompressionLimitExceeded(f"decompressed records exceed the limit of {limit_bytes} bytes")


def inflated_bound(data: bytes, enough: i64) -> int:
    """Return an upper bound on the decompressed size of `data`.

    Counting stops above `enough`, and at malformed data, which the decompressor rejects.
    """
    total: i64 = 0
    position: i64 = 0
    end: i64 = len(data)
    while end - position >= 8 and total <= enough:
        magic = _read_little(data, position, 4)
        if magic >> 4 == _SKIPPABLE_MAGIC:
            position += 8 + _read_little(data, position + 4, 4)
            continue
        if magic != _MAGIC:
            break
        descriptor: i64 = data[position + 4]
        position += 5 + _header_rest(descriptor)
        is_last = False
        while not is_last and end - position >= 3 and total <= enough:
            header = _read_little(data, position, 3)
            size: i64 = header >> 3
            kind: i64 = header >> 1 & 3
            total += size if kind in (_RAW, _RUN_LENGTH) else _MAX_BLOCK_BYTES
            position += 3 + (1 if kind == _RUN_LENGTH else size)
            is_last = header & 1 != 0
        position += 4 if descriptor & 0x04 else 0
    return int(total)


def _header_rest(descriptor: i64) -> i64:
    """Bytes between a frame's descriptor and its first block: window, dictionary id, content size."""
    is_single_segment: bool = descriptor & 0x20 != 0
    content_size: i64 = _CONTENT_SIZE_BYTES[descriptor >> 6]
    if is_single_segment:
        content_size = max(content_size, 1)
    return (0 if is_single_segment else 1) + _DICTIONARY_ID_BYTES[descriptor & 3] + content_size


def _read_little(data: bytes, position: i64, size: i64) -> i64:
    value: i64 = 0
    for index in range(size):
        value |= i64(data[position + index]) << 8 * index
    return value
