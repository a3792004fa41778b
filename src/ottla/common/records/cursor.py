"""Visit a batch's records one at a time. A small compressed batch can hold millions, too many to decode at once."""

from collections.abc import Iterator
from typing import final

from mypy_extensions import i64

from ottla.common.records.batch import TIMESTAMP_TYPE_BIT, RecordBatch
from ottla.common.records.record import Record, decode_records, wrapping_add
from ottla.common.records.varint import VarintError, read_varint, read_varlong
from ottla.errors import InvalidRecord


@final
class RecordCursor:
    """A position among the records, at first before them. Moving it creates no objects.

    Its methods raise `InvalidRecord`, but bytes that they skip are validated only by the batch checksum.
    """

    __slots__ = (
        "_base_offset",
        "_base_timestamp",
        "_has_one_time",
        "_key_at",
        "_left",
        "_payload",
        "_start",
        "end",
        "offset",
        "timestamp",
    )

    def __init__(self, batch: RecordBatch, payload: bytes) -> None:
        """`payload` is the batch's decompressed records."""
        self._payload = payload
        self._left: i64 = batch.count
        self._has_one_time = batch.attributes & TIMESTAMP_TYPE_BIT != 0
        self._base_offset: i64 = batch.base_offset
        self._base_timestamp: i64 = batch.max_timestamp if self._has_one_time else batch.base_timestamp
        self._start: i64 = 0
        self._key_at: i64 = 0
        self.end: i64 = 0
        """The position in the payload after the current record."""
        self.offset: i64 = -1
        self.timestamp: i64 = -1

    def advance(self) -> bool:
        """Move to the next record, and return whether there is one."""
        payload = self._payload
        if self._left <= 0:
            if self.end != len(payload):
                raise InvalidRecord(f"{len(payload) - self.end} bytes are left after the records of a batch")
            return False
        try:
            size, position = read_varint(payload, self.end)
            end: i64 = position + size
            timestamp_delta, position = read_varlong(payload, position + 1)
            offset_delta, position = read_varint(payload, position)
        except IndexError, VarintError:
            raise InvalidRecord("a record of the batch is truncated or malformed") from None
        if end < position or end > len(payload):
            raise InvalidRecord(f"a record of the batch has the invalid length {size}")
        self._left -= 1
        self._start = self.end
        self._key_at = position
        self.end = end
        self.offset = wrapping_add(self._base_offset, offset_delta)  # a corrupt base offset can overflow
        self.timestamp = wrapping_add(self._base_timestamp, 0 if self._has_one_time else timestamp_delta)
        return True

    def seek(self, offset: i64, timestamp: i64) -> bool:
        """Advance to the next record with at least this offset and timestamp, and return whether there is one."""
        while self.advance():
            if self.offset >= offset and self.timestamp >= timestamp:
                return True
        return False

    def find_newest(self, from_offset: i64) -> tuple[int, int] | None:
        """Return the timestamp and offset of the first newest record among the rest, from an offset on."""
        is_found = False
        timestamp: i64 = 0
        offset: i64 = 0
        while self.advance():
            if self.offset >= from_offset and (not is_found or self.timestamp > timestamp):
                is_found = True
                timestamp = self.timestamp
                offset = self.offset
        return (int(timestamp), int(offset)) if is_found else None

    def without_headers(self) -> Record:
        """Decode the current record, except for its headers, of which even one record can have millions."""
        key, position = self._field(self._key_at)
        value, _ = self._field(position)
        return Record(self.offset, self.timestamp, key, value)

    def outline(self) -> Record:
        """Decode the current record's key. The value is None for a tombstone, and empty otherwise."""
        key, position = self._field(self._key_at)
        size, _ = self._field_size(position)
        return Record(self.offset, self.timestamp, key, None if size < 0 else b"")

    def decode(self) -> Record:
        """Decode all of the current record."""
        return decode_records(
            self._payload[self._start : self.end],
            1,
            base_offset=self._base_offset,
            base_timestamp=self._base_timestamp,
            has_one_time=self._has_one_time,
        )[0]

    def _field(self, position: i64) -> tuple[bytes | None, i64]:
        size, position = self._field_size(position)
        if size < 0:
            return None, position
        return self._payload[position : position + size], position + size

    def _field_size(self, position: i64) -> tuple[i64, i64]:
        try:
            size, position = read_varint(self._payload, position)
        except IndexError, VarintError:
            raise InvalidRecord("a record of the batch is truncated or malformed") from None
        if position + size > self.end:
            raise InvalidRecord("a record of the batch has a key or value that is longer than the record")
        return size, position


def records_without_headers(cursor: RecordCursor) -> Iterator[Record]:
    """Decode the remaining records on demand."""
    while cursor.advance():
        yield cursor.without_headers()
