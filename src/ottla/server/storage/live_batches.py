"""Finds the batches of a compacted state log that a load must decode.

Between compactions such a log grows by up to a segment, nearly all of it obsolete. This scan reads only the keys, and
keeps the batches with a key's last value, last tombstone or last aborted value, with their transactions' markers, and
all open transactions. Replaying those gives the same state as replaying the whole log.
"""

from typing import Final, final

from librt.strings import read_i16_be, read_i32_be, read_i64_be
from mypy_extensions import i64

from ottla.common.records.batch import (
    ATTRIBUTES_AT,
    BATCH_LENGTH_AT,
    CODEC_BITS,
    CONTROL_BIT,
    CRC_AT,
    CURRENT_MAGIC,
    HEADER_BYTES,
    LOG_OVERHEAD_BYTES,
    MAGIC_AT,
    PRODUCER_ID_AT,
    RECORD_COUNT_AT,
    TRANSACTIONAL_BIT,
    RecordBatch,
)
from ottla.common.records.control import ControlType, control_key
from ottla.common.records.crc32c import crc32c
from ottla.common.records.varint import VarintError, read_varint, read_varlong
from ottla.errors import KafkaError

_COMMIT_KEY: Final = control_key(ControlType.COMMIT)
_ABORT_KEY: Final = control_key(ControlType.ABORT)


@final
class _Batch:
    """A batch's place in the log, in bytes."""

    __slots__ = ("end", "marker", "start")

    def __init__(self, start: i64, end: i64) -> None:
        self.start = start
        self.end = end
        self.marker: _Batch | None = None


@final
class LiveBatches:
    """Takes a log's bytes in order. A position counts all bytes taken before it, across segments."""

    __slots__ = ("_aborted", "_open", "_position", "_tombstones", "_values")

    def __init__(self) -> None:
        self._position: i64 = 0
        self._values: dict[bytes, _Batch] = {}
        self._tombstones: dict[bytes, _Batch] = {}
        self._aborted: dict[bytes, _Batch] = {}
        self._open: dict[int, list[tuple[_Batch, list[bytes]]]] = {}  # batches and their keys, by producer id

    def take(self, data: bytes) -> int:
        """Scan the complete batches at the start of `data`, and return their size.

        Returns -1 at corruption or at anything unusual. The whole log must then be decoded, which explains the error.
        """
        size: i64 = len(data)
        start: i64 = 0
        try:
            while start + LOG_OVERHEAD_BYTES <= size:
                end: i64 = start + LOG_OVERHEAD_BYTES + i64(read_i32_be(data, start + BATCH_LENGTH_AT))
                if end > size:
                    break
                if end < start + HEADER_BYTES or data[start + MAGIC_AT] != CURRENT_MAGIC:
                    return -1
                if crc32c(data[start + ATTRIBUTES_AT : end]) != i64(read_i32_be(data, start + CRC_AT)) & 0xFFFFFFFF:
                    return -1
                if not self._take_batch(data, start, end):
                    return -1
                start = end
        except IndexError, VarintError, KafkaError:
            return -1
        self._position += start
        return int(start)

    def _take_batch(self, data: bytes, start: i64, end: i64) -> bool:
        batch = _Batch(self._position + start, self._position + end)
        attributes = i64(read_i16_be(data, start + ATTRIBUTES_AT))
        producer_id = i64(read_i64_be(data, start + PRODUCER_ID_AT))
        count = i64(read_i32_be(data, start + RECORD_COUNT_AT))
        position: i64 = start + HEADER_BYTES
        if attributes & CODEC_BITS:
            data = RecordBatch(data[start:end]).payload()
            position, end = 0, len(data)
        is_plain = attributes & (TRANSACTIONAL_BIT | CONTROL_BIT) == 0
        keys: list[bytes] | None = None if is_plain else []
        while count > 0:
            count -= 1
            size, position = read_varint(data, position)
            record_end: i64 = position + size
            _timestamp_delta, position = read_varlong(data, position + 1)
            _offset_delta, position = read_varint(data, position)
            key_size, position = read_varint(data, position)
            if key_size < 0:
                return False
            key = data[position : position + key_size]
            value_size, position = read_varint(data, position + key_size)
            if position >= record_end or record_end > end or (value_size < 0 and not is_plain):
                return False
            position = record_end
            if keys is not None:
                keys.append(key)
            elif value_size < 0:
                self._tombstones[key] = batch
            else:
                self._values[key] = batch
        if keys:
            is_marker = attributes & CONTROL_BIT != 0
            if producer_id < 0 or (is_marker and keys[0] != _COMMIT_KEY and keys[0] != _ABORT_KEY):
                return False
            if is_marker:
                self._end_transaction(producer_id, batch, is_commit=keys[0] == _COMMIT_KEY)
            else:
                self._open.setdefault(producer_id, []).append((batch, keys))
        return position == end

    def _end_transaction(self, producer_id: i64, marker: _Batch, *, is_commit: bool) -> None:
        newest = self._values if is_commit else self._aborted
        for batch, keys in self._open.pop(producer_id, []):
            batch.marker = marker
            for key in keys:
                known = newest.get(key)
                if known is None or known.start < batch.start:  # the position of the record decides, not the marker's
                    newest[key] = batch

    def ranges(self) -> list[tuple[int, int]]:
        """Return the start and end of each run of batches that must be decoded, in order."""
        batches = {*self._values.values(), *self._tombstones.values(), *self._aborted.values()}
        batches.update([batch for pending in self._open.values() for batch, _ in pending])
        ends: dict[int, int] = {}
        for batch in batches:
            ends[batch.start] = batch.end
            if batch.marker is not None:
                ends[batch.marker.start] = batch.marker.end
        runs: list[tuple[int, int]] = []
        for start in sorted(ends):
            first = runs.pop()[0] if runs and runs[-1][1] == start else start
            runs.append((first, ends[start]))
        return runs
