"""Reads record values from a partition, by the consumer's rules (`records.reading`).

Decoding costs time per record, so it is done in chunks.
"""

from typing import Final, NamedTuple

from ottla.common.records.reading import PIECE_BYTES, RecordReader, split_readable
from ottla.errors import KafkaError
from ottla.model import IsolationLevel
from ottla.server.broker.partition import Partition, take_bytes

CHUNK_BYTES: Final = 256 * 1024
"""About ten milliseconds of decoding."""


class ValueChunk(NamedTuple):
    """Consecutive values (empty for null), the next offset and the number of bytes read.

    `problem` is set if the next batch is corrupt.
    """

    values: list[bytes]
    next_offset: int
    size_bytes: int
    problem: KafkaError | None


def read_values(partition: Partition, offset: int) -> ValueChunk:
    """Read one chunk below the high watermark, blocking if it is not in the page cache.

    Raises `OffsetOutOfRange` or `KafkaStorageError`.
    """
    read = partition.read(offset, CHUNK_BYTES, IsolationLevel.READ_UNCOMMITTED, at_least_one_batch=True)
    batches, end = split_readable(take_bytes(read), with_legacy=True)
    reader = RecordReader(batches, offset, end=end, limit=read.offsets.high_watermark, piece_bytes=PIECE_BYTES)
    values: list[bytes] = []
    while reader.decoded_bytes < PIECE_BYTES and (records := reader.next_records()):
        values += [record.value or b"" for record in records]
    problem = None if reader.problem is None else reader.problem.error
    return ValueChunk(values, reader.next_fetch_offset, read.size_bytes, problem)
