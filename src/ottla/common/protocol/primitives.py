"""`Reader` and `Writer` for the protocol's primitive types.

The reader is exactly as lenient as Kafka: varints of up to 5 bytes need not be minimal and lose bits above 32, any
negative length is null in a nullable field, non-zero is true, and invalid UTF-8 is replaced. Lengths and counts are
checked against the remaining bytes before allocating.

Reading past the end raises `IndexError`, which `codec` converts to `DecodeError`, so common reads need no bounds check.
"""

from collections.abc import Sequence
from typing import Any, Final

from librt.strings import (
    BytesWriter,
    read_f64_be,
    read_i16_be,
    read_i32_be,
    read_i64_be,
    write_f64_be,
    write_i16_be,
    write_i32_be,
    write_i64_be,
)
from mypy_extensions import i16, i32, i64, mypyc_attr

from ottla.common.protocol.schema import EncodedArray, Records, Span

MAX_STRING_BYTES: Final = 32767
MAX_ARRAY_COUNT: Final = 1_000_000
UNLIMITED: Final = 1 << 62
MAX_TAG_COUNT: Final = 10_000
MAX_VARINT_BYTES: Final = 5
UUID_BYTES: Final = 16

WINDOW_BYTES: Final = 4096
"""How much is copied at a time from a large buffer that consists mostly of records."""
LOW_WINDOW_BYTES: Final = 512
WIDE_WINDOW_BYTES: Final = 256 * 1024
"""The window for incremental decoding without records, so that no step copies an entire large message."""
LOW_WIDE_WINDOW_BYTES: Final = 2 * (MAX_STRING_BYTES + 1)


class DecodeError(ValueError):
    """The bytes are not a valid message."""


class TooManyElements(DecodeError):
    """A message's arrays together exceed the reader's element limit."""


class EncodeError(ValueError):
    """A message cannot be encoded, for example because a non-nullable field is null."""


@mypyc_attr(acyclic=True)
class Reader:
    """A cursor over one message.

    Values are read from `data`, the buffer as `bytes`. With a window, only part of the buffer is copied, so that the
    records of a large Produce request are not. The window advances when fewer than `low_bytes` remain after a records
    field, or at `keep_ahead`. Reading past it raises `IndexError`; if `is_partial`, the caller retries without a
    window.

    `most_elements` limits the elements of all arrays together, to bound time and memory.
    """

    def __init__(
        self,
        buffer: bytes | bytearray | memoryview,
        position: int,
        *,
        window_bytes: i64 = 0,
        low_bytes: i64 = LOW_WINDOW_BYTES,
        most_elements: i64 = UNLIMITED,
    ) -> None:
        """With `window_bytes` 0 there is no window."""
        self.buffer = buffer
        self.window_bytes = window_bytes
        self.low_bytes = low_bytes
        self.elements_left: i64 = most_elements
        self.origin: i64 = 0
        self.position: i64 = position
        self.end: i64 = len(buffer)
        self.is_partial = False
        if isinstance(buffer, bytes):
            self.data = buffer
        elif 0 < window_bytes < self.end - self.position:
            self.data = b""
            self.move_window()
        else:
            self.data = buffer.tobytes() if isinstance(buffer, memoryview) else bytes(buffer)

    def move_window(self) -> None:
        """Advance the window. `position` and `end` are relative to its `origin`."""
        self.origin += self.position
        self.end -= self.position
        self.position = 0
        self.is_partial = self.end > self.window_bytes
        self.data = self._whole()[self.origin : self.origin + self.window_bytes].tobytes()

    def _whole(self) -> memoryview:
        buffer = self.buffer
        return buffer if isinstance(buffer, memoryview) else memoryview(buffer)

    def keep_ahead(self) -> None:
        """Advance the window if it is nearly consumed and more data follows."""
        if self.is_partial and self.position + self.low_bytes > len(self.data):
            self.move_window()

    @property
    def absolute_position(self) -> int:
        return int(self.origin + self.position)

    def boolean(self) -> bool:
        value = self.data[self.position]
        self.position += 1
        return value != 0

    def int8(self) -> i64:
        value: i64 = self.data[self.position]
        self.position += 1
        return value - 0x100 if value >= 0x80 else value

    def int16(self) -> i16:
        value = read_i16_be(self.data, self.position)
        self.position += 2
        return value

    def uint16(self) -> int:
        return int(self.int16()) & 0xFFFF

    def int32(self) -> i32:
        value = read_i32_be(self.data, self.position)
        self.position += 4
        return value

    def uint32(self) -> int:
        return int(self.int32()) & 0xFFFFFFFF

    def int64(self) -> i64:
        value = read_i64_be(self.data, self.position)
        self.position += 8
        return value

    def float64(self) -> float:
        value = read_f64_be(self.data, self.position)
        self.position += 8
        return value

    def uuid(self) -> bytes:
        return self.take(UUID_BYTES)

    def unsigned_varint(self) -> i64:
        """Return the 32 bits as an unsigned number."""
        byte: i64 = self.data[self.position]
        self.position += 1
        value = byte & 0x7F
        shift: i64 = 7
        while byte >= 0x80:
            if shift >= 7 * MAX_VARINT_BYTES:
                raise DecodeError("a varint of more than 5 bytes")
            byte = self.data[self.position]
            self.position += 1
            value |= (byte & 0x7F) << shift
            shift += 7
        return value & 0xFFFFFFFF

    def varint_int32(self) -> i64:
        """Return the 32 bits of an unsigned varint as Kafka uses them: signed."""
        value = self.unsigned_varint()
        return value - 0x100000000 if value >= 0x80000000 else value

    def nullable_length(self, compact: bool) -> i64:
        """Return a length or count, negative for null. Compact ones are stored plus one."""
        if not compact:
            return i64(self.int32())
        value = self.unsigned_varint() - 1
        return value - 0x100000000 if value >= 0x80000000 else value

    def length(self, compact: bool) -> i64:
        """Return a length or count. Raises `DecodeError` for null."""
        value = self.nullable_length(compact)
        if value < 0:
            raise DecodeError("null, or a negative length, in a field that cannot be null")
        return value

    def take(self, size_bytes: i64) -> bytes:
        """Return a copy of the next bytes. Raises `DecodeError` if too few remain."""
        start = self.position
        if size_bytes < 0 or size_bytes > self.end - start:
            raise DecodeError(f"field length {size_bytes} exceeds the remaining {self.end - start} bytes")
        self.position = start + size_bytes
        if self.is_partial and self.position > len(self.data):
            raise IndexError("the window ends")
        return self.data[start : self.position]

    def nullable_string(self, compact: bool) -> str | None:
        length = self.nullable_length(True) if compact else i64(self.int16())
        if length < 0:
            return None
        if length > MAX_STRING_BYTES:
            raise DecodeError(f"a string of {length} bytes exceeds the limit of 32767")
        return self.take(length).decode("utf-8", "replace")

    def string(self, compact: bool) -> str:
        value = self.nullable_string(compact)
        if value is None:
            raise DecodeError("null, or a negative length, in a string that cannot be null")
        return value

    def nullable_octets(self, compact: bool) -> bytes | None:
        length = self.nullable_length(compact)
        return None if length < 0 else self.take(length)

    def octets(self, compact: bool) -> bytes:
        return self.take(self.length(compact))

    def nullable_records(self, compact: bool) -> memoryview | None:
        size_bytes = self.nullable_length(compact)
        return None if size_bytes < 0 else self.view(size_bytes)

    def records(self, compact: bool) -> memoryview:
        return self.view(self.length(compact))

    def view(self, size_bytes: i64) -> memoryview:
        """Return a view of the next bytes. Raises `DecodeError` if too few remain."""
        if size_bytes > self.end - self.position:
            raise DecodeError(f"records length {size_bytes} exceeds the remaining {self.end - self.position} bytes")
        start = self.origin + self.position
        self.position += size_bytes
        self.keep_ahead()
        return self._whole()[start : start + size_bytes]

    def nullable_count(self, compact: bool) -> i64:
        """Return an array's count, negative for null.

        Raises `DecodeError` if it exceeds the remaining bytes, and `TooManyElements` above the element limit.
        """
        count = self.nullable_length(compact)
        if count > self.end - self.position or count > MAX_ARRAY_COUNT:
            raise DecodeError(f"array of {count} elements exceeds the remaining {self.end - self.position} bytes")
        if count > self.elements_left:
            raise TooManyElements(f"array of {count} elements exceeds the message's element limit")
        self.elements_left -= max(count, 0)
        return count

    def count(self, compact: bool) -> i64:
        count = self.nullable_count(compact)
        if count < 0:
            raise DecodeError("null, or a negative count, in an array that cannot be null")
        return count

    def tag_count(self) -> i64:
        count = self.varint_int32()
        if count < 0 or count > MAX_TAG_COUNT:
            raise DecodeError(f"invalid number of tagged fields: {count}")
        return count

    def skip_tags(self) -> None:
        """Skip all tagged fields."""
        for _ in range(self.tag_count()):
            self.varint_int32()
            self.take(self.varint_int32())


class Writer:
    """Encodes fields into merged buffers, with uncopied records between them."""

    def __init__(self) -> None:
        self.merged = BytesWriter()
        self.parts: list[bytes | memoryview | Span] = []

    def finish(self) -> list[bytes | memoryview | Span]:
        """Return all parts in order."""
        if len(self.merged):
            self.parts.append(self.merged.getvalue())
        return self.parts

    def finish_array(self, count: int, source: object = None) -> list[Any]:
        """Return the `count` elements written so far as the value of an array field."""
        array = EncodedArray()
        array.encoded_count = count
        array.parts = self.finish()
        array.source = source
        return array

    def splice(self, parts: Sequence[bytes | memoryview | Span]) -> None:
        """Append parts without copying them."""
        self.parts.append(self.merged.getvalue())
        self.merged.truncate(0)
        self.parts.extend(parts)

    def boolean(self, value: object) -> None:
        self.merged.append(1 if value else 0)

    def int8(self, value: i64) -> None:
        if value < -0x80 or value > 0x7F:
            raise EncodeError(f"{value} is out of range for int8")
        self.merged.append(int(value & 0xFF))

    def int16(self, value: i16) -> None:
        write_i16_be(self.merged, value)

    def uint16(self, value: i32) -> None:
        if value < 0 or value > 0xFFFF:
            raise EncodeError(f"{value} is out of range for uint16")
        write_i16_be(self.merged, i16(value - 0x10000 if value > 0x7FFF else value))

    def int32(self, value: i32) -> None:
        write_i32_be(self.merged, value)

    def uint32(self, value: i64) -> None:
        if value < 0 or value > 0xFFFFFFFF:
            raise EncodeError(f"{value} is out of range for uint32")
        write_i32_be(self.merged, i32(value - 0x100000000 if value > 0x7FFFFFFF else value))

    def int64(self, value: i64) -> None:
        write_i64_be(self.merged, value)

    def float64(self, value: float) -> None:
        write_f64_be(self.merged, value)

    def uuid(self, value: bytes) -> None:
        if len(value) != UUID_BYTES:
            raise EncodeError(f"invalid uuid of {len(value)} bytes (expected 16)")
        self.merged.write(value)

    def unsigned_varint(self, value: i64) -> None:
        """Write the low 32 bits, so that a negative number takes 5 bytes."""
        rest = value & 0xFFFFFFFF
        while rest > 0x7F:
            self.merged.append(int(rest & 0x7F | 0x80))
            rest >>= 7
        self.merged.append(int(rest))

    def length(self, value: i64, compact: bool) -> None:
        """Write a length or a count; -1 is null."""
        if compact:
            self.unsigned_varint(value + 1)
        else:
            write_i32_be(self.merged, i32(value))

    def nullable_string(self, value: str | None, compact: bool) -> None:
        if value is not None:
            self.string(value, compact)
        elif compact:
            self.unsigned_varint(0)
        else:
            write_i16_be(self.merged, -1)

    def string(self, value: str | None, compact: bool) -> None:
        if value is None:
            raise EncodeError("null in a string that cannot be null")
        encoded = value.encode("utf-8")
        size_bytes: i64 = len(encoded)
        if size_bytes > MAX_STRING_BYTES:
            raise EncodeError(f"a string of {size_bytes} bytes exceeds the limit of 32767")
        if compact:
            self.unsigned_varint(size_bytes + 1)
        else:
            write_i16_be(self.merged, i16(size_bytes))
        self.merged.write(encoded)

    def nullable_octets(self, value: bytes | memoryview | None, compact: bool) -> None:
        if value is None:
            self.length(-1, compact)
        else:
            self.octets(value, compact)

    def octets(self, value: bytes | memoryview | None, compact: bool) -> None:
        if value is None:
            raise EncodeError("null in bytes that cannot be null")
        octets = value if isinstance(value, bytes) else bytes(value)
        self.length(len(octets), compact)
        self.merged.write(octets)

    def nullable_records(self, value: Records | None, compact: bool) -> None:
        if value is None:
            self.length(-1, compact)
        else:
            self.records(value, compact)

    def records(self, value: Records | None, compact: bool) -> None:
        """Put record batches between the merged parts, uncopied."""
        if value is None:
            raise EncodeError("null in records that cannot be null")
        self.length(records_size_bytes(value), compact)
        self.splice((value,) if isinstance(value, (bytes, memoryview)) else value)

    def nullable_count(self, value: list[Any] | None, compact: bool) -> None:
        self.length(-1 if value is None else len(value), compact)

    def count(self, value: list[Any] | None, compact: bool) -> None:
        if value is None:
            raise EncodeError("null in an array that cannot be null")
        if isinstance(value, EncodedArray):
            self.length(value.encoded_count + len(value), compact)
            self.splice(value.parts)
        else:
            self.length(len(value), compact)

    def tag(self, tag: int, content: bytes) -> None:
        """Write one tagged field: tag, size and content."""
        self.unsigned_varint(tag)
        self.unsigned_varint(len(content))
        self.merged.write(content)


def records_size_bytes(value: Records) -> int:
    """Return the total size of record batches in any representation."""
    if isinstance(value, (bytes, memoryview)):
        return part_size_bytes(value)
    size_bytes = 0
    for part in value:
        size_bytes += part_size_bytes(part)
    return size_bytes


def part_size_bytes(part: bytes | memoryview | Span) -> int:
    if isinstance(part, bytes):
        return len(part)
    if isinstance(part, memoryview):
        return part.nbytes
    return part.size_bytes
