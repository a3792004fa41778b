"""The Produce fast path: parse a request in place and encode its response without message objects.

For small batches the general codec is the main cost. This handles versions 3 to 13 with one topic, acks of 1 or all,
and no transactional id, tagged fields or trailing bytes. Each partition is listed once, with exactly one
non-transactional batch, which may be compressed only if it is small and the request's only one. Anything else takes the
general path; a test checks that both give identical responses.
"""

from typing import Final, final

from librt.strings import BytesWriter, read_i16_be, read_i32_be, write_i16_be, write_i32_be, write_i64_be
from mypy_extensions import i32, i64, mypyc_attr

from ottla.common.protocol.connection import FrameReader
from ottla.common.records.batch import (
    ATTRIBUTES_AT,
    BATCH_LENGTH_AT,
    CODEC_BITS,
    CURRENT_MAGIC,
    HEADER_BYTES,
    LOG_OVERHEAD_BYTES,
    MAGIC_AT,
    TRANSACTIONAL_BIT,
)
from ottla.model import TopicId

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
MAX_VARINT_BYTES: Final = 5
NO_TAGS: Final = b"\0\0\0"
"""The end of a flexible request: no tagged fields for the partition, topic or request."""

ATTRIBUTES_END: Final = ATTRIBUTES_AT + 2
ENTRY_HEAD_BYTES: Final = 4 + MAX_VARINT_BYTES + ATTRIBUTES_END
"""What is read of a partition's entry: the index, the size of the records, and the batch up to its attributes."""

ALL_CODECS_FROM: Final = 7
MAX_COMPRESSED_BYTES: Final = 64 * 1024
"""Above this, decompression costs far more than the general codec."""
MAX_PARTITIONS: Final = 255
MAX_SHARED_BYTES: Final = 1024 * 1024
"""A request for several partitions that exceeds either limit needs the general path's time slices."""

PLAIN_BYTES: Final = 16
"""A response without its topic name and partitions: the correlation id, two counts and the throttle time."""
FLEXIBLE_BYTES: Final = 12
"""The same with three empty tag sections, and without the partition count."""
PARTITION_BYTES: Final = 22
"""A partition's index, error, offset and timestamp."""
TAGLESS_ONE: Final = 0x0002
NO_RECORD_ERRORS: Final = b"\0\0\0\0\xff\xff"
FLEXIBLE_NO_RECORD_ERRORS: Final = b"\1\0\0"
"""No record errors and no error message; the flexible form adds that there are no tagged fields."""
PLAIN_END: Final = bytes(4)
FLEXIBLE_END: Final = bytes(6)
"""No throttle time, and in the flexible form no tagged fields before and after it."""


@final
@mypyc_attr(acyclic=True)
class BatchRange:
    """One partition's batch, with its position for `FrameReader.view`."""

    __slots__ = ("end", "is_compressed", "partition", "start")

    def __init__(self, partition: i64, start: i64, end: i64, is_compressed: bool) -> None:
        self.partition = partition
        self.start = start
        self.end = end
        self.is_compressed = is_compressed


@final
@mypyc_attr(acyclic=True)
class ProduceFrame:
    """A fast-path request. `frame_bytes` includes the size prefix.

    Its response is `begin_response`, `write_partition` for each batch, and `end_response`.
    """

    __slots__ = ("_correlation_id", "_topic_field", "acks", "api_version", "batches", "frame_bytes")

    def __init__(self, front: bytes, acks: i64, topic_field: bytes, batches: list[BatchRange]) -> None:
        self.api_version = i64(read_i16_be(front, API_VERSION_AT))
        self.acks = acks
        self.batches = batches
        self.frame_bytes = _frame_bytes(front)
        self._correlation_id = read_i32_be(front, CORRELATION_ID_AT)
        self._topic_field = topic_field

    @property
    def topic_id(self) -> TopicId | None:
        """The topic id, or None if the request uses a name."""
        return TopicId(self._topic_field) if self.api_version >= TOPIC_ID_FROM else None

    @property
    def topic(self) -> str | None:
        """The topic name, or None if the request uses an id or the name is not UTF-8."""
        if self.api_version >= TOPIC_ID_FROM:
            return None
        text_at = 1 if self.api_version >= FLEXIBLE_FROM else 2
        try:
            return self._topic_field[text_at:].decode("utf-8")
        except UnicodeDecodeError:
            return None

    def is_like(self, other: ProduceFrame) -> bool:
        """Return whether both requests have one batch, for the same partition and with the same acks."""
        return (
            len(self.batches) == len(other.batches) == 1
            and self.batches[0].partition == other.batches[0].partition
            and self.batches[0].is_compressed == other.batches[0].is_compressed
            and self.acks == other.acks
            and self.api_version == other.api_version
            and self._topic_field == other._topic_field
        )

    def begin_response(self, out: BytesWriter) -> None:
        version = self.api_version
        count: i64 = len(self.batches)
        size: i64 = len(self._topic_field) + count * (PARTITION_BYTES + (8 if version >= LOG_START_FROM else 0))
        if version >= FLEXIBLE_FROM:
            size += FLEXIBLE_BYTES + count * len(FLEXIBLE_NO_RECORD_ERRORS) + (2 if count + 1 > 0x7F else 1)
        else:
            size += PLAIN_BYTES + (count * len(NO_RECORD_ERRORS) if version >= RECORD_ERRORS_FROM else 0)
        write_i32_be(out, i32(size))
        write_i32_be(out, self._correlation_id)
        if version < FLEXIBLE_FROM:
            write_i32_be(out, 1)
            out.write(self._topic_field)
            write_i32_be(out, i32(count))
            return
        write_i16_be(out, TAGLESS_ONE)
        out.write(self._topic_field)
        length = int(count + 1)
        if length > 0x7F:
            out.append(length & 0x7F | 0x80)
            length >>= 7
        out.append(length)

    def write_partition(
        self,
        out: BytesWriter,
        partition: i64,
        error_code: int,
        base_offset: i64,
        log_append_time_ms: i64,
        log_start_offset: i64,
    ) -> None:
        version = self.api_version
        write_i32_be(out, i32(partition))
        write_i16_be(out, error_code)
        write_i64_be(out, base_offset)
        write_i64_be(out, log_append_time_ms)
        if version >= LOG_START_FROM:
            write_i64_be(out, log_start_offset)
        if version >= RECORD_ERRORS_FROM:
            out.write(FLEXIBLE_NO_RECORD_ERRORS if version >= FLEXIBLE_FROM else NO_RECORD_ERRORS)

    def end_response(self, out: BytesWriter) -> None:
        out.write(FLEXIBLE_END if self.api_version >= FLEXIBLE_FROM else PLAIN_END)


def read_produce_frame(reader: FrameReader, behind_bytes: i64 = 0) -> ProduceFrame | None:
    """Parse the reader's next frame, or one at an offset after it.

    Returns None if the frame is incomplete or not eligible for the fast path.
    """
    front = reader.front(behind_bytes)
    if len(front) < LEAST_BYTES or read_i16_be(front, API_KEY_AT) != PRODUCE:
        return None
    version = i64(read_i16_be(front, API_VERSION_AT))
    body_at = _body_at(front)
    if not MIN_VERSION <= version <= MAX_VERSION or body_at > len(front) - LEAST_BYTES // 2:
        return None
    is_flexible: bool = version >= FLEXIBLE_FROM
    topic_at, topic_end = _flexible_topic(front, body_at, version) if is_flexible else _plain_topic(front, body_at)
    acks = i64(read_i16_be(front, body_at + 2))
    if topic_at == topic_end or topic_end + MAX_VARINT_BYTES > len(front) or acks not in (-1, 1):
        return None
    batches = _read_batches(reader, front, topic_end, behind_bytes, is_flexible)
    if batches is None or not _is_eligible(batches, version):
        return None
    return ProduceFrame(front, acks, front[topic_at:topic_end], batches)


def read_timeout_ms(reader: FrameReader) -> int:
    """Return the timeout of the reader's next frame, which `read_produce_frame` has accepted."""
    front = reader.front(0)
    return int(read_i32_be(front, _body_at(front) + 4))  # at the same position in plain and flexible versions


def _frame_bytes(front: bytes) -> i64:
    return i64(read_i32_be(front, 0)) + 4


def _body_at(front: bytes) -> i64:
    return CLIENT_ID_AT + 2 + max(i64(read_i16_be(front, CLIENT_ID_AT)), 0)


def _plain_topic(front: bytes, body_at: i64) -> tuple[i64, i64]:
    """Return where the only topic's name is, with its length. The range is empty if the request is not eligible."""
    topic_at = body_at + 12
    name_bytes = i64(read_i16_be(front, topic_at))
    if read_i16_be(front, body_at) != -1 or read_i32_be(front, body_at + 8) != 1 or name_bytes < 1:
        return topic_at, topic_at
    return topic_at, topic_at + 2 + name_bytes


def _flexible_topic(front: bytes, body_at: i64, version: i64) -> tuple[i64, i64]:
    """Like `_plain_topic`, for a name or an id."""
    topic_at = body_at + 9
    topic_bytes: i64 = TOPIC_ID_BYTES if version >= TOPIC_ID_FROM else i64(front[topic_at])
    is_usual = front[body_at] == 0 and front[body_at + 1] == 0 and front[body_at + 8] == 2  # no tags, no id, one topic
    return topic_at, (topic_at + topic_bytes if is_usual and 2 <= topic_bytes <= 0x7F else topic_at)


def _read_length(data: bytes, at: i64, is_flexible: bool) -> tuple[i64, i64]:
    """Return the length of an array or of records, negative if it is null or invalid, and where the field ends."""
    if not is_flexible:
        return i64(read_i32_be(data, at)), at + 4
    value: i64 = 0
    for index in range(i64(MAX_VARINT_BYTES)):
        byte = i64(data[at + index])
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return value - 1, at + index + 1
    return -1, at


def _read_batches(
    reader: FrameReader, front: bytes, count_at: i64, frame_at: i64, is_flexible: bool
) -> list[BatchRange] | None:
    """Read the topic's partitions, which must reach to the end of the frame."""
    count, at = _read_length(front, count_at, is_flexible)
    if not 1 <= count <= MAX_PARTITIONS:
        return None
    tag_bytes: i64 = 1 if is_flexible else 0
    end = frame_at + _frame_bytes(front) - tag_bytes * len(NO_TAGS)
    batch = _read_batch(front, at, frame_at, is_flexible)
    batches: list[BatchRange] = []
    while batch is not None:
        batches.append(batch)
        if len(batches) == count:
            is_whole = batch.end == end and (not is_flexible or reader.view(end, end + 3).tobytes() == NO_TAGS)
            return batches if is_whole else None
        if batch.end + tag_bytes + ENTRY_HEAD_BYTES > end:
            return None
        head = reader.view(batch.end, batch.end + tag_bytes + ENTRY_HEAD_BYTES).tobytes()
        batch = None if is_flexible and head[0] else _read_batch(head, tag_bytes, batch.end, is_flexible)
    return None


def _read_batch(head: bytes, entry_at: i64, head_at: i64, is_flexible: bool) -> BatchRange | None:
    """Read a partition's entry from `head`, which is a copy of the received bytes from `head_at` on."""
    if entry_at + ENTRY_HEAD_BYTES > len(head):
        return None
    size, at = _read_length(head, entry_at + 4, is_flexible)
    attributes = head[at + ATTRIBUTES_END - 1]
    if size < HEADER_BYTES or size != LOG_OVERHEAD_BYTES + i64(read_i32_be(head, at + BATCH_LENGTH_AT)):
        return None
    if head[at + MAGIC_AT] != CURRENT_MAGIC or attributes & TRANSACTIONAL_BIT:
        return None
    return BatchRange(i64(read_i32_be(head, entry_at)), head_at + at, head_at + at + size, attributes & CODEC_BITS != 0)


def _is_eligible(batches: list[BatchRange], version: i64) -> bool:
    first = batches[0]
    if len(batches) == 1:
        return not first.is_compressed or (
            version >= ALL_CODECS_FROM and first.end - first.start <= MAX_COMPRESSED_BYTES
        )
    partitions: set[int] = set()
    for batch in batches:
        if batch.is_compressed:
            return False
        partitions.add(batch.partition)
    return len(partitions) == len(batches) and batches[-1].end - first.start <= MAX_SHARED_BYTES
