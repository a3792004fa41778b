"""Size-limited zstd.

A stream may consist of several frames, although Kafka's clients write only one. Python's decompressor reads the first.
It stops there, and a new decompressor for each further frame would let a megabyte of tiny frames block the broker for
seconds. So cramjam reads all further frames in one call.
"""

from compression import zstd
from mmap import ACCESS_COPY, mmap
from typing import Final

from ottla.errors import DecompressionLimitExceeded, InvalidRecord

_BUFFER_FULL: Final = "failed to write whole buffer"
"""cramjam has one exception class, so only its message tells a full buffer from corrupt data."""


def deflate_zstd(data: bytes | bytearray | memoryview, level: int) -> bytes:
    """Compress `data` as one frame that states its size, unlike those of Kafka's Java client.

    Without the size, zstd sets up its largest tables even for a tiny batch, and some readers cannot size their buffer.
    """
    return zstd.compress(data, level)


def inflate_zstd(data: memoryview, limit_bytes: int) -> bytes:
    """Decompress all frames. Raises `InvalidRecord` if they are corrupt or exceed `limit_bytes`."""
    frame = zstd.ZstdDecompressor()
    try:
        content = frame.decompress(data, limit_bytes + 1)
    except zstd.ZstdError as error:
        raise InvalidRecord(f"zstd data is corrupt: {error}") from error
    if len(content) <= limit_bytes:
        if not frame.eof:  # the decompressor would wait for more input
            raise InvalidRecord("zstd data is corrupt: incomplete frame")
        if frame.unused_data:
            content += _inflate_start(frame.unused_data, limit_bytes + 1 - len(content))
    if len(content) > limit_bytes:
        raise DecompressionLimitExceeded(f"decompressed records exceed the limit of {limit_bytes} bytes")
    return content


def _inflate_start(frames: bytes, max_bytes: int) -> bytes:
    """Return the content of all frames, cut off after `max_bytes`."""
    import cramjam  # most processes never need it

    with mmap(-1, max_bytes, access=ACCESS_COPY) as content:  # only written pages take memory
        try:
            size_bytes = cramjam.zstd.decompress_into(frames, content)
        except cramjam.DecompressionError as error:
            if _BUFFER_FULL not in str(error):
                raise InvalidRecord(f"zstd data is corrupt: {error}") from error
            size_bytes = max_bytes
        return content[:size_bytes]
