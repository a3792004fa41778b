"""Extracts a few records from a large batch, at a cost that does not grow with the batch.

A queue's worker may take the 10,000 jobs of one batch in 10,000 fetches. So each reader's current batch is checked and
decompressed once, and is kept with the position that the reader has reached. An *excerpt* is an uncompressed batch with
only the wanted records. Like a compacted batch, it keeps the original's base offset, last offset and producer.
"""

from typing import Final, final

from ottla.common.records.batch import CODEC_BITS, CURRENT_MAGIC, HEADER_BYTES, RecordBatch
from ottla.common.records.builder import assemble
from ottla.common.records.compression import inflate
from ottla.common.records.cursor import RecordCursor
from ottla.errors import InvalidRecord, UnsupportedCompressionType

CAPACITY_BYTES: Final = 32 << 20
"""No further batch is kept once the kept ones have this size."""
MAX_PAYLOAD_BYTES: Final = 16 << 20
MAX_RECORDS: Final = 200_000
"""These two limit how long decompressing and searching one batch can occupy the event loop."""
MIN_PARTS: Final = 4
"""An excerpt is made only if the batch has this many times as many records as are wanted."""


@final
class _KeptBatch:
    """A batch's header and decompressed records. `payload` is empty if the batch is corrupt or too large."""

    __slots__ = ("_cursor", "header", "payload")

    def __init__(self, batch: RecordBatch) -> None:
        self.header = bytes(batch.buffer[:HEADER_BYTES])
        self.payload = _checked_payload(batch)
        self._cursor = RecordCursor(batch, self.payload)

    def find(self, first_offset: int, last_offset: int) -> tuple[bytes, int]:
        """Return the encoded records in a range of offsets, and their number. Raises `InvalidRecord`."""
        if self._cursor.offset >= first_offset:
            self._cursor = RecordCursor(RecordBatch(self.header), self.payload)
        cursor = self._cursor
        start = stop = cursor.end
        count = 0
        while cursor.offset < last_offset and cursor.advance():
            if cursor.offset < first_offset:
                start = stop = cursor.end
            elif cursor.offset <= last_offset:
                stop = cursor.end
                count += 1
        return self.payload[start:stop], count


@final
class Excerpts:
    """Keeps at most one batch for each reader, which is any hashable value.

    When it is full, further readers get no excerpts. Evicting instead would make readers that take turns decompress
    their batches for every fetch.
    """

    __slots__ = ("_capacity_bytes", "_kept", "size_bytes")

    def __init__(self, capacity_bytes: int = CAPACITY_BYTES) -> None:
        self.size_bytes = 0
        self._capacity_bytes = capacity_bytes
        self._kept: dict[object, _KeptBatch] = {}

    def extract(self, reader: object, data: memoryview, first_offset: int, last_offset: int) -> memoryview:
        """Return an excerpt with these offsets, if `data` is one batch of which they are a small part.

        Otherwise return `data`. A corrupt batch is also returned as it is, so that its consumer reports the damage.
        """
        batch = _single_batch(data)
        if batch is None or not MIN_PARTS * (last_offset - first_offset + 1) <= batch.count <= MAX_RECORDS:
            self.forget(reader)
            return data
        kept = self._keep(reader, batch)
        if last_offset >= batch.last_offset:
            self.forget(reader)
        if kept is None or not kept.payload:
            return data
        try:
            records, count = kept.find(first_offset, last_offset)
        except InvalidRecord:
            return data
        return memoryview(_with_records(batch, records, count)) if count else data

    def forget(self, reader: object) -> None:
        """Free the batch that is kept for a reader, if there is one."""
        kept = self._kept.pop(reader, None)
        if kept is not None:
            self.size_bytes -= len(kept.payload)

    def _keep(self, reader: object, batch: RecordBatch) -> _KeptBatch | None:
        """Make `batch` the reader's kept batch, or return None if there is no room."""
        kept = self._kept.get(reader)
        # The header includes the checksum and the record count, so it differs once compaction has changed the batch.
        if kept is not None and kept.header == bytes(batch.buffer[:HEADER_BYTES]):
            return kept
        self.forget(reader)
        if self.size_bytes >= self._capacity_bytes:
            return None
        kept = self._kept[reader] = _KeptBatch(batch)
        self.size_bytes += len(kept.payload)
        return kept


def _single_batch(data: memoryview) -> RecordBatch | None:
    """Return the batch if `data` is exactly one, in the current format."""
    if len(data) < HEADER_BYTES:
        return None
    batch = RecordBatch(data)
    return batch if batch.magic == CURRENT_MAGIC and batch.size_in_bytes == len(data) else None


def _checked_payload(batch: RecordBatch) -> bytes:
    """Return a batch's decompressed records, or no bytes if it is corrupt or too large."""
    if batch.size_in_bytes > MAX_PAYLOAD_BYTES or not batch.is_crc_valid():
        return b""
    try:
        return inflate(batch.attributes & CODEC_BITS, batch.buffer[HEADER_BYTES:], MAX_PAYLOAD_BYTES)
    except InvalidRecord, UnsupportedCompressionType:
        return b""


def _with_records(batch: RecordBatch, records: bytes, count: int) -> bytes:
    return assemble(
        records,
        base_offset=batch.base_offset,
        leader_epoch=batch.partition_leader_epoch,
        attributes=batch.attributes & ~CODEC_BITS,
        last_offset_delta=batch.last_offset_delta,
        base_timestamp=batch.base_timestamp,
        max_timestamp=batch.max_timestamp,
        producer_id=batch.producer_id,
        producer_epoch=batch.producer_epoch,
        base_sequence=batch.base_sequence,
        count=count,
    )
