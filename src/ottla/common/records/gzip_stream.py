"""Size-limited gzip, compatible with Java's streams.

Concatenated members are read in order and trailing garbage is ignored. zlib is fed in pieces, so that many tiny members
take linear time.
"""

import zlib
from typing import Final

from ottla.errors import DecompressionLimitExceeded, InvalidRecord

_MAGIC: Final = b"\x1f\x8b"
_WINDOW: Final = 31  # selects the gzip wrapper and the largest window
_PIECE_BYTES: Final = 16 * 1024
_FLAGS_AT: Final = 3
_RESERVED_FLAGS: Final = 0xE0


def deflate_gzip(data: bytes | bytearray | memoryview, level: int) -> bytes:
    """Compress `data` as one member; level -1 is zlib's default."""
    return zlib.compress(data, level, _WINDOW)


def inflate_gzip(data: memoryview, limit_bytes: int) -> bytes:
    """Decompress all members. Raises `InvalidRecord` if they are corrupt or exceed `limit_bytes`."""
    packed = bytes(data)
    parts: list[bytes] = []
    left = limit_bytes
    position = 0
    while True:
        try:
            position, left = _inflate_member(packed, position, left, parts)
        except zlib.error as error:
            raise InvalidRecord(f"gzip data is corrupt: {error}") from error
        if left < 0:
            raise DecompressionLimitExceeded(f"decompressed records exceed the limit of {limit_bytes} bytes")
        if packed[position : position + 2] != _MAGIC:
            return parts[0] if len(parts) == 1 else b"".join(parts)


def _inflate_member(packed: bytes, position: int, left: int, parts: list[bytes]) -> tuple[int, int]:
    """Decompress one member into `parts`; return its end position and the remaining byte budget."""
    stream = zlib.decompressobj(_WINDOW)
    piece = _without_reserved_flags(packed[position : position + _PIECE_BYTES])
    while True:
        if not piece:
            raise InvalidRecord("truncated gzip stream")
        part = stream.decompress(piece, left + 1)
        parts.append(part)
        position += len(piece)
        left -= len(part)
        if stream.eof or left < 0:
            return position - len(stream.unused_data), left
        piece = packed[position : position + _PIECE_BYTES]


def _without_reserved_flags(piece: bytes) -> bytes:
    """Clear the reserved flags, which Java ignores and zlib rejects."""
    if len(piece) <= _FLAGS_AT or not piece[_FLAGS_AT] & _RESERVED_FLAGS:
        return piece
    return piece[:_FLAGS_AT] + bytes([piece[_FLAGS_AT] & ~_RESERVED_FLAGS]) + piece[_FLAGS_AT + 1 :]
