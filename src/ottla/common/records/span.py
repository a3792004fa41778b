"""Measures a run of fetched batches from their headers alone, for a mirror that passes them on undecoded."""

import struct
from typing import Final, NamedTuple

from ottla.common.records.batch import CURRENT_MAGIC, HEADER_BYTES, LOG_OVERHEAD_BYTES, MAGIC_AT
from ottla.errors import CorruptMessage

_read_header: Final = struct.Struct(">qiib6xi30xi").unpack_from
"""Base offset, length, leader epoch, magic, last offset delta and record count."""


class CompleteBatches(NamedTuple):
    """The complete batches at the start of a buffer. Without any, the offsets are those that were asked for.

    Attributes:
        size_bytes: Their size.
        base_offset: The first batch's base offset.
        next_offset: The offset after the last batch.
        leader_epoch: The last batch's leader epoch.
        has_gaps: Whether an offset has no record, between the batches or within one.
        ends_at_old_format: Whether a message of magic 0 or 1 follows.
    """

    size_bytes: int
    base_offset: int
    next_offset: int
    leader_epoch: int
    has_gaps: bool
    ends_at_old_format: bool


def measure_batches(records: memoryview, offset: int, leader_epoch: int) -> CompleteBatches:
    """Measure the batches that a fetch from `offset` returned. Raises `CorruptMessage` for an invalid length."""
    position, total = 0, len(records)
    first_offset, has_gaps = offset, False
    while total - position >= HEADER_BYTES:
        header: tuple[int, int, int, int, int, int] = _read_header(records, position)
        base_offset, length, epoch, magic, offset_delta, count = header
        size_bytes = LOG_OVERHEAD_BYTES + length
        if magic < CURRENT_MAGIC or size_bytes > total - position:
            break
        if size_bytes < HEADER_BYTES:
            raise CorruptMessage(f"the batch after offset {offset} has the invalid length {length}")
        if not position:
            first_offset = base_offset
        if base_offset > offset or count <= offset_delta:
            has_gaps = True
        offset, leader_epoch = base_offset + offset_delta + 1, epoch
        position += size_bytes
    is_old = total - position > MAGIC_AT and records[position + MAGIC_AT] < CURRENT_MAGIC
    return CompleteBatches(position, first_offset, offset, leader_epoch, has_gaps, is_old)
