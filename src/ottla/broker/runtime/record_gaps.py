"""Which offsets of a log hold no record for a consumer: transaction markers, aborted records and compacted ones."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ottla.records.batch import RecordBatch
from ottla.records.reading import Batches


class RecordGaps(NamedTuple):
    """The gaps among the `inspected` offsets, in order. Every other offset is taken to hold a record."""

    inspected: range
    gaps: Sequence[range] = ()

    @property
    def first_record(self) -> int:
        """The first offset that is in no gap."""
        offset = self.inspected.start
        for gap in self.gaps:
            if offset in gap:
                offset = gap.stop
        return offset

    def count_records(self, offsets: range) -> int:
        overlaps = (range(max(gap.start, offsets.start), min(gap.stop, offsets.stop)) for gap in self.gaps)
        return len(offsets) - sum(map(len, overlaps))

    def covers(self, offsets: range) -> bool:
        return self.inspected.start <= offsets.start and offsets.stop <= self.inspected.stop

    def followed_by(self, following: RecordGaps) -> RecordGaps:
        return RecordGaps(range(self.inspected.start, following.inspected.stop), [*self.gaps, *following.gaps])


def find_gaps(start: int, batches: Batches, is_aborted: Callable[[RecordBatch], bool]) -> RecordGaps:
    """Inspect the headers of the batches that a read from `start` has returned.

    The records of a compacted batch are assumed to be at its end, so a reader within the batch has not passed them.
    """
    gaps, offset = [], start
    for batch in batches:
        if isinstance(batch, RecordBatch):
            count = 0 if is_aborted(batch) or batch.is_control else batch.count
            if gap := range(offset, batch.next_offset - count):
                gaps.append(gap)
        offset = max(offset, batch.next_offset)
    return RecordGaps(range(start, offset), gaps)
