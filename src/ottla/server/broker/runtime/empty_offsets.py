"""`EmptyOffsets`: the offsets of a log at which a consumer gets no record.

An offset is *empty* if it holds a transaction marker or an aborted record, or if compaction has removed its record.
So a group that stands before the end of a log may still have read everything:

    offset    0        1        2        3        4
    holds     record   marker   aborted  marker   record

A group that has committed the offset 1 has four offsets ahead of it, but only one record. To report four missed records
would be a false alarm. The headers of the batches are enough to find the empty offsets, so no record is decoded.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ottla.common.records.batch import RecordBatch
from ottla.common.records.reading import Batches


class EmptyOffsets(NamedTuple):
    """The result of inspecting a part of a log. An offset that was not inspected is assumed to hold a record."""

    inspected: range
    ranges: Sequence[range] = ()
    """The empty offsets among the `inspected` ones, in ascending order."""

    @classmethod
    def nothing_inspected(cls, start: int) -> EmptyOffsets:
        return cls(inspected=range(start, start))

    @property
    def first_record(self) -> int:
        """The first offset that is not known to be empty. If all inspected offsets are empty, it follows them."""
        offset = self.inspected.start
        for empty in self.ranges:
            if offset in empty:
                offset = empty.stop
        return offset

    def count_records(self, offsets: range) -> int:
        """Count the records among these offsets. The count is an upper bound unless all of them were inspected."""
        count = len(offsets)
        for empty in self.ranges:
            overlap = range(max(empty.start, offsets.start), min(empty.stop, offsets.stop))
            count -= len(overlap)
        return count

    def has_inspected(self, offsets: range) -> bool:
        return self.inspected.start <= offsets.start and offsets.stop <= self.inspected.stop

    def followed_by(self, following: EmptyOffsets) -> EmptyOffsets:
        """Join this result with that of the next read, which began where this one ended."""
        inspected = range(self.inspected.start, following.inspected.stop)
        return EmptyOffsets(inspected, [*self.ranges, *following.ranges])


def find_empty_offsets(start: int, batches: Batches, is_aborted: Callable[[RecordBatch], bool]) -> EmptyOffsets:
    """Inspect the batches that a read from the offset `start` has returned.

    The header of a compacted batch says how many records remain, but not at which offsets. They are assumed to be at
    the end of the batch. A group that stands within the batch may then be said to miss too many, but never too few.
    """
    ranges = []
    offset = start
    for batch in batches:
        if isinstance(batch, RecordBatch):  # all offsets of a batch in an older format count as records
            record_count = 0 if is_aborted(batch) or batch.is_control else batch.count
            first_record = batch.next_offset - record_count
            if offset < first_record:
                ranges.append(range(offset, first_record))
        offset = max(offset, batch.next_offset)
    return EmptyOffsets(range(start, offset), ranges)
