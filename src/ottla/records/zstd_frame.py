"""Size-limited zstd.

A stream may consist of several frames. Python's decompressor stops after one, and raises no error if its input ends
early, so this module starts one for each frame and checks that each frame is complete.
"""

from compression import zstd
from typing import Final

from ottla.errors import DecompressionLimitExceeded, InvalidRecord

_PIECE_BYTES: Final = 4096


def deflate_zstd(data: bytes | bytearray | memoryview, level: int) -> bytes:
    """Compress `data` as one frame. Flushing before the end makes the bytes identical to Kafka's."""
    compressor = zstd.ZstdCompressor(level)
    return compressor.compress(data, zstd.ZstdCompressor.FLUSH_BLOCK) + compressor.flush()


def inflate_zstd(data: memoryview, limit_bytes: int) -> bytes:
    """Decompress all frames. Raises `InvalidRecord` if they are corrupt or exceed `limit_bytes`."""
    parts: list[bytes] = []
    left = limit_bytes
    position = 0
    while True:
        # A decompressor copies the input that follows its frame. Nearly all streams have one frame, which gets all
        # input at once. Further frames get pieces, or a stream of tiny frames would take quadratic time.
        piece_bytes = _PIECE_BYTES if position else len(data)
        frame = zstd.ZstdDecompressor()
        while not frame.eof:
            piece = data[position : position + piece_bytes]
            if not piece:
                raise InvalidRecord("zstd data is corrupt: it ends within a frame")
            try:
                part = frame.decompress(piece, left + 1)
            except zstd.ZstdError as error:
                raise InvalidRecord(f"zstd data is corrupt: {error}") from error
            parts.append(part)
            position += len(piece)
            left -= len(part)
            if left < 0:
                raise DecompressionLimitExceeded(f"decompressed records exceed the limit of {limit_bytes} bytes")
        position -= len(frame.unused_data)
        if position == len(data):
            return b"".join(parts)
