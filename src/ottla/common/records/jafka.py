"""Validate, read and build the message sets of Kafka 0.7 and Jafka.

Each entry is a 4-byte size and a message: 1 byte of magic (1), 1 of attributes (low two bits: 0 plain, 1 gzip), the
4-byte CRC-32 of the payload, and the payload. A gzip payload is a nested set. There are no keys, timestamps or offsets:
a message is addressed by its byte position.
"""

import struct
import zlib
from collections.abc import Iterable
from typing import Final, NamedTuple, final

from ottla.common.records.batch import RecordBatch
from ottla.common.records.compression import MAX_INFLATED_BYTES, Codec, inflate
from ottla.errors import CorruptMessage, InvalidRecord, MessageTooLarge, UnsupportedForMessageFormat

_SIZE: Final = struct.Struct(">i")
_ENTRY: Final = struct.Struct(">ibBI")
SIZE_BYTES: Final = 4
FRONT_BYTES: Final = 6
ENTRY_BYTES: Final = SIZE_BYTES + FRONT_BYTES
MAGIC: Final = 1
GZIP: Final = 1
CODEC_BITS: Final = 3
_DEEPEST: Final = 8
MESSAGE_COST_BYTES: Final = 256
"""Charged against the size limit per inner message: empty ones compress well but take the most time."""
MAX_PAYLOAD_BYTES: Final = (1 << 31) - 1
STEP_MESSAGES: Final = 256
STEP_BYTES: Final = 256 * 1024
PIECE_BYTES: Final = 4 * 1024 * 1024
"""How much of a set is written at a time."""


class Piece(NamedTuple):
    """The end position and payload count of a run of complete messages."""

    end: int
    payload_count: int


@final
class SetWalk:
    """Validates a produced set incrementally, including nested messages. A truncated last entry is ignored.

    Raises `MessageTooLarge` for an oversized outer payload. Raises `CorruptMessage` or `InvalidRecord` for corrupt or
    unsupported data, a set without a complete message, or one that exceeds the decompression limit.
    """

    __slots__ = ("_count", "_left_bytes", "_levels", "_max_payload_bytes", "_piece_start", "is_over", "pieces")

    def __init__(
        self, data: bytes | memoryview, max_payload_bytes: int, *, max_inflated_bytes: int = MAX_INFLATED_BYTES
    ) -> None:
        self._levels = [_Level(data, is_inner=False)]  # the stack of nested sets being read
        self._max_payload_bytes = max_payload_bytes
        self._left_bytes = max_inflated_bytes
        self._count = 0  # payloads since the last piece
        self._piece_start = 0
        self.is_over = False
        self.pieces: list[Piece] = []
        """The validated part of the outer set, in pieces of `PIECE_BYTES` or one message."""

    @property
    def end(self) -> int:
        """Where the pieces end."""
        return self.pieces[-1].end if self.pieces else 0

    def take(self) -> list[bytes]:
        """Return the decompressed payloads of the next step, in order."""
        payloads: list[bytes] = []
        left_messages = STEP_MESSAGES
        while left_messages > 0 and not self.is_over:
            left_messages -= self._take_from(self._levels[-1], left_messages, payloads)
        return payloads

    def _take_from(self, level: _Level, most: int, payloads: list[bytes]) -> int:
        """Read one set until the step is full or the nesting level changes; return the message count."""
        data, start = level.window()
        position = level.position - start
        for taken in range(most):
            end = _entry_end(data, position)
            if not end:
                if position and start + len(data) < len(level.data):
                    return most  # the end of the window ends the step
                self._leave(level)
                return taken + 1
            payload = data[position + ENTRY_BYTES : end]
            _, magic, attributes, crc = _ENTRY.unpack_from(data, position)
            if level.is_inner:
                self._count_inner()
            elif len(payload) > self._max_payload_bytes:
                raise MessageTooLarge(f"the payload exceeds the limit of {self._max_payload_bytes} bytes")
            if magic != MAGIC:
                raise CorruptMessage(f"unsupported message magic {magic} (expected 1)")
            if zlib.crc32(payload) != crc:
                raise CorruptMessage("a message fails its checksum")
            position = end
            level.position = start + end
            if attributes & CODEC_BITS:
                self._enter(payload, attributes & CODEC_BITS)
                return taken + 1
            payloads.append(payload)
            self._count += 1
            if not level.is_inner and level.position - self._piece_start >= PIECE_BYTES:
                self._end_piece(level.position)
        return most

    def _count_inner(self) -> None:
        self._left_bytes -= MESSAGE_COST_BYTES
        if self._left_bytes < 0:
            raise InvalidRecord("a compressed set has too many messages")

    def _enter(self, payload: bytes, codec: int) -> None:
        """Descend into the set in a compressed payload."""
        if codec != GZIP or len(self._levels) > _DEEPEST:
            raise CorruptMessage(f"unsupported codec {codec} at nesting depth {len(self._levels) - 1}")
        inner = inflate(Codec.GZIP, memoryview(payload), self._left_bytes)
        self._left_bytes -= len(inner)
        self._levels.append(_Level(inner, is_inner=True))

    def _leave(self, level: _Level) -> None:
        """Finish the current set, which has no further complete message."""
        if len(self._levels) > 1:
            if level.position != len(level.data):
                raise CorruptMessage("a compressed set ends within a message")
            self._levels.pop()
            outer = self._levels[-1]
            if not outer.is_inner and outer.position - self._piece_start >= PIECE_BYTES:
                self._end_piece(outer.position)
            return
        self.is_over = True
        if level.position > self.end:
            self._end_piece(level.position)
        elif level.data and not level.position:
            raise CorruptMessage("the message set has no complete message")

    def _end_piece(self, end: int) -> None:
        self.pieces.append(Piece(end, self._count))
        self._count = 0
        self._piece_start = end


@final
class _Level:
    """A set and the read position in it."""

    __slots__ = ("data", "is_inner", "position")

    def __init__(self, data: bytes | memoryview, *, is_inner: bool) -> None:
        self.data = data
        self.is_inner = is_inner
        self.position = 0

    def window(self) -> tuple[bytes, int]:
        """Return a window of at least one message, and its position in the set. Raises `CorruptMessage`.

        Windows are copied to `bytes`, which is faster to index.
        """
        if isinstance(self.data, bytes):
            return self.data, 0
        size = STEP_BYTES
        front = bytes(self.data[self.position : self.position + SIZE_BYTES])
        if len(front) == SIZE_BYTES:
            size = max(size, entry_size(front))
        return bytes(self.data[self.position : self.position + size]), self.position


def payloads_of(data: bytes, max_payload_bytes: int = MAX_PAYLOAD_BYTES) -> list[bytes]:
    """Return the payloads of all complete messages in a set. Raises as `SetWalk`."""
    payloads: list[bytes] = []
    walk = SetWalk(data, max_payload_bytes)
    while not walk.is_over:
        payloads += walk.take()
    return payloads


def entry_size(front: bytes) -> int:
    """Return the size of an entry from its first four bytes. Raises `CorruptMessage`."""
    (size,) = _SIZE.unpack_from(front)
    if size < FRONT_BYTES:
        raise CorruptMessage(f"invalid message size {size}")
    return SIZE_BYTES + int(size)


def _entry_end(data: bytes, position: int) -> int:
    """Return the end of the entry at `position`, or 0 if it is truncated."""
    if position + SIZE_BYTES > len(data):
        return 0
    end = position + entry_size(data[position : position + SIZE_BYTES])
    return end if end <= len(data) else 0


def build_set(payloads: Iterable[bytes]) -> bytes:
    """Return plain messages with these payloads."""
    parts: list[bytes] = []
    for payload in payloads:
        parts += (_ENTRY.pack(FRONT_BYTES + len(payload), MAGIC, 0, zlib.crc32(payload)), payload)
    return b"".join(parts)


def values_of(batch: RecordBatch) -> list[bytes]:
    """Return a batch's values, dropping timestamps.

    Raises `UnsupportedForMessageFormat` if the batch holds anything else that Jafka's format cannot store.
    """
    if batch.has_producer_id or batch.is_control:
        raise UnsupportedForMessageFormat(
            "the topic is in Jafka's format, which cannot store the sequence numbers of idempotent producers; "
            "set acks=1 or enable.idempotence=false"
        )
    values: list[bytes] = []
    for record in batch.decode():
        if record.key is not None or record.headers or record.value is None:
            raise UnsupportedForMessageFormat(
                "the topic is in Jafka's format, which stores no key, no headers and no null value"
            )
        values.append(record.value)
    return values
