"""The Produce fast path: parse a single-batch request in place and encode its response without message objects.

For small batches the general codec is the main cost. This handles versions 3 to 13 with one partition, acks of 1 or
all, a non-transactional batch that is uncompressed or small, and no transactional id, tagged fields or trailing bytes.
Anything else takes the general path; a test checks that both give identical responses.
"""

from __future__ import annotations

from typing import Final, final

from librt.strings import BytesWriter, read_i16_be, read_i32_be, write_i16_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64, mypyc_attr

from ottla.model import TopicId
from ottla.protocol.connection import FrameReader

PRODUCE: Final = 0
MIN_VERSION: Final = 3
MAX_VERSION: Final = 13
FLEXIBLE_FROM: Final = 9
TOPIC_ID_FROM: Final = 13
"""The first version that identifies topics by id."""
TOPIC_ID_BYTES: Final = 16
LOG_START_FROM: Final = 5
RECORD_ERRORS_FROM: Final = 8

LEAST_BYTES: Final = 100
"""The minimum size of such a request, including its size prefix."""
API_KEY_AT: Final = 4
API_VERSION_AT: Final = 6
CORRELATION_ID_AT: Final = 8
CLIENT_ID_AT: Final = 12
ATTRIBUTES_END: Final = 23
CODEC_BITS: Final = 0x07
TRANSACTIONAL_BIT: Final = 0x10
ALL_CODECS_FROM: Final = 7
MAX_COMPRESSED_BYTES: Final = 64 * 1024
"""Above this, decompression costs far more than the general codec."""

PLAIN_BYTES: Final = 34
"""The fixed part of a response: correlation id, counts, partition, error, offset and timestamp."""
THROTTLE_TAIL: Final = bytes(4)
RECORD_ERRORS_TAIL: Final = b"\0\0\0\0\xff\xff\0\0\0\0"
"""No record errors, no error message, no throttle time."""
TAGLESS_ONE: Final = 0x0002
COMPACT_ONE: Final = 2
FLEXIBLE_TAIL: Final = b"\1\0\0\0\0\0\0\0\0"
"""No record errors, error message or throttle time, and no tagged fields at any level."""
FLEXIBLE_BYTES: Final = 46
NO_TAGS: Final = b"\0\0\0"
"""The end of a flexible request: no tagged fields for the partition, topic or request."""


@final
@mypyc_attr(acyclic=True)
class OneBatch:
    """A fast-path request's fields and the position of its batch for `FrameReader.view`.

    `frame_bytes` includes the size prefix.
    """

    __slots__ = (
        "_correlation_id",
        "_text_at",
        "_topic_field",
        "acks",
        "api_version",
        "frame_bytes",
        "is_compressed",
        "partition",
        "records_at",
        "records_end",
    )

    def __init__(
        self,
        api_version: i64,
        correlation_id: i64,
        acks: i64,
        topic_field: bytes,
        text_at: i64,
        partition: i64,
        frame_bytes: i64,
        records_at: i64,
        records_end: i64,
        is_compressed: bool,
    ) -> None:
        self.is_compressed = is_compressed
        self.api_version = api_version
        self.acks = acks
        self.partition = partition
        self.frame_bytes = frame_bytes
        self.records_at = records_at
        self.records_end = records_end
        self._correlation_id = correlation_id
        self._topic_field = topic_field
        self._text_at = text_at

    @property
    def topic_id(self) -> TopicId | None:
        """The topic id, or None if the request uses a name."""
        return TopicId(self._topic_field) if self.api_version >= TOPIC_ID_FROM else None

    @property
    def topic(self) -> str | None:
        """The topic name, or None if the request uses an id or the name is not UTF-8."""
        if self.api_version >= TOPIC_ID_FROM:
            return None
        try:
            return self._topic_field[self._text_at :].decode("utf-8")
        except UnicodeDecodeError:
            return None

    def is_like(self, other: OneBatch) -> bool:
        """Return whether both requests have the same partition and acks."""
        return (
            self.partition == other.partition
            and self.is_compressed == other.is_compressed
            and self.acks == other.acks
            and self.api_version == other.api_version
            and self._topic_field == other._topic_field
        )

    def write_response(
        self, out: BytesWriter, base_offset: i64, log_append_time_ms: i64, log_start_offset: i64, error_code: int = 0
    ) -> None:
        """Append the response frame."""
        version = self.api_version
        is_flexible = version >= FLEXIBLE_FROM
        write_i32_be(out, i32(self._response_bytes()))
        write_i32_be(out, i32(self._correlation_id))
        if is_flexible:
            write_i16_be(out, TAGLESS_ONE)
        else:
            write_i32_be(out, 1)
        out.write(self._topic_field)
        if is_flexible:
            out.append(COMPACT_ONE)
        else:
            write_i32_be(out, 1)
        write_i32_be(out, i32(self.partition))
        write_i16_be(out, error_code)
        write_i64_be(out, base_offset)
        write_i64_be(out, log_append_time_ms)
        if version >= LOG_START_FROM:
            write_i64_be(out, log_start_offset)
        if is_flexible:
            out.write(FLEXIBLE_TAIL)
        else:
            out.write(RECORD_ERRORS_TAIL if version >= RECORD_ERRORS_FROM else THROTTLE_TAIL)

    def _response_bytes(self) -> i64:
        """Return the value of the response's size prefix."""
        name_bytes: i64 = len(self._topic_field)
        if self.api_version >= FLEXIBLE_FROM:
            return name_bytes + FLEXIBLE_BYTES
        if self.api_version >= RECORD_ERRORS_FROM:
            return name_bytes + PLAIN_BYTES + 8 + len(RECORD_ERRORS_TAIL)
        return name_bytes + PLAIN_BYTES + len(THROTTLE_TAIL) + (8 if self.api_version >= LOG_START_FROM else 0)


def read_one_batch(reader: FrameReader, behind_bytes: i64 = 0) -> OneBatch | None:
    """Parse the reader's next frame, or one at an offset after it.

    Returns None if the frame is incomplete or not eligible for the fast path.
    """
    front = reader.front(behind_bytes)
    if len(front) < LEAST_BYTES or read_i16_be(front, API_KEY_AT) != PRODUCE:
        return None
    version = i64(read_i16_be(front, API_VERSION_AT))
    if not MIN_VERSION <= version <= MAX_VERSION:
        return None
    body_at: i64 = CLIENT_ID_AT + 2 + max(i64(read_i16_be(front, CLIENT_ID_AT)), 0)
    if body_at > len(front) - LEAST_BYTES // 2:
        return None
    if version < FLEXIBLE_FROM:
        return _read_plain(front, version, body_at, behind_bytes)
    parsed = _read_flexible(front, version, body_at, behind_bytes)
    if parsed is None or reader.view(parsed.records_end, parsed.records_end + len(NO_TAGS)).tobytes() != NO_TAGS:
        return None
    return parsed


def read_timeout_ms(reader: FrameReader) -> int:
    """Return the timeout of the reader's next frame, which `read_one_batch` has accepted."""
    front = reader.front(0)
    body_at: i64 = CLIENT_ID_AT + 2 + max(i64(read_i16_be(front, CLIENT_ID_AT)), 0)
    return int(read_i32_be(front, body_at + 4))  # at the same position in plain and flexible versions


def _read_plain(front: bytes, version: i64, body_at: i64, behind_bytes: i64) -> OneBatch | None:
    if read_i16_be(front, body_at) != -1 or read_i32_be(front, body_at + 8) != 1:
        return None
    name_at = body_at + 12
    name_size = i64(read_i16_be(front, name_at))
    name_end = name_at + 2 + name_size
    records_at = name_end + 12
    if name_size < 1 or records_at + ATTRIBUTES_END > len(front) or read_i32_be(front, name_end) != 1:
        return None
    records_end = records_at + i64(read_i32_be(front, name_end + 8))
    if records_end != _frame_bytes(front):
        return None
    acks = i64(read_i16_be(front, body_at + 2))
    return _if_eligible(
        front, version, acks, front[name_at:name_end], 2, name_end + 4, records_at, records_end, behind_bytes
    )


def _read_flexible(front: bytes, version: i64, body_at: i64, behind_bytes: i64) -> OneBatch | None:
    if front[body_at] != 0 or front[body_at + 1] != 0 or front[body_at + 8] != 2:  # no tags, no id, one topic
        return None
    topic_at = body_at + 9
    topic_bytes: i64 = TOPIC_ID_BYTES if version >= TOPIC_ID_FROM else i64(front[topic_at])
    topic_end = topic_at + topic_bytes
    if not 2 <= topic_bytes <= 0x7F or topic_end + 10 + ATTRIBUTES_END > len(front) or front[topic_end] != 2:
        return None
    size: i64 = 0
    shift: i64 = 0
    records_at = topic_end + 5
    while True:
        byte = i64(front[records_at])
        records_at += 1
        size |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
        shift += 7
        if shift > 28:
            return None
    records_end = records_at + size - 1
    if size < ATTRIBUTES_END or records_end + len(NO_TAGS) != _frame_bytes(front):
        return None
    acks = i64(read_i16_be(front, body_at + 2))
    return _if_eligible(
        front, version, acks, front[topic_at:topic_end], 1, topic_end + 1, records_at, records_end, behind_bytes
    )


def _frame_bytes(front: bytes) -> i64:
    """The size of a frame, with the size field."""
    return i64(read_i32_be(front, 0)) + 4


def _if_eligible(
    front: bytes,
    version: i64,
    acks: i64,
    topic_field: bytes,
    text_at: i64,
    partition_at: i64,
    records_at: i64,
    records_end: i64,
    behind_bytes: i64,
) -> OneBatch | None:
    """Return the request if its acks and batch are eligible."""
    if acks not in (-1, 1) or records_end - records_at < ATTRIBUTES_END:
        return None
    attributes = front[records_at + ATTRIBUTES_END - 1]
    if attributes & TRANSACTIONAL_BIT:
        return None
    is_compressed = attributes & CODEC_BITS != 0
    if is_compressed and (version < ALL_CODECS_FROM or records_end - records_at > MAX_COMPRESSED_BYTES):
        return None
    return OneBatch(
        version,
        i64(read_i32_be(front, CORRELATION_ID_AT)),
        acks,
        topic_field,
        text_at,
        i64(read_i32_be(front, partition_at)),
        _frame_bytes(front),
        behind_bytes + records_at,
        behind_bytes + records_end,
        is_compressed,
    )
