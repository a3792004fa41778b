"""The segments of one log in offset order, with a cache of their indexes."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence

from ottla.engine import AbortedTransaction
from ottla.storage.log.segment import Segment

_WARM_SEGMENTS = 4  # not `Final`: the simulation lowers it
"""How many inactive segments of a log keep their indexes in memory."""


class SegmentList:
    """A list that is never empty. The last segment is the active one."""

    __slots__ = ("_bases", "_warm", "all")

    def __init__(self, segments: list[Segment]) -> None:
        self.all = segments
        """Read-only for callers."""
        self._bases = [segment.base_offset for segment in segments]
        self._warm: list[Segment] = []

    @property
    def active(self) -> Segment:
        return self.all[-1]

    @property
    def size_bytes(self) -> int:
        return sum(segment.size_bytes for segment in self.all)

    def holding(self, offset: int) -> Iterator[Segment]:
        """Yield the segment that contains `offset` and all later ones."""
        if offset >= self._bases[-1]:
            yield self.active
            return
        for index in range(self._index_of(offset), len(self.all)):
            segment = self.all[index]
            self.keep_warm(segment)
            yield segment

    def _index_of(self, offset: int) -> int:
        return max(bisect_right(self._bases, offset) - 1, 0)

    def keep_warm(self, segment: Segment) -> None:
        """Register a segment whose indexes are about to be loaded, evicting the oldest loaded ones."""
        if not segment.has_indexes and segment is not self.active:
            self.add_warm(segment)

    def add_warm(self, segment: Segment) -> None:
        """Count an inactive segment among those whose indexes are in memory."""
        if len(self._warm) >= _WARM_SEGMENTS:
            coldest = self._warm.pop(0)
            if coldest is not self.active:
                coldest.unload_indexes()
        self._warm.append(segment)

    def has_aborted_from(self, offset: int) -> bool:
        """True if the segment that contains `offset`, or a later one, has an aborted transaction."""
        if offset >= self._bases[-1]:
            return len(self.active.txn_index) > 0
        return any(len(self.all[index].txn_index) for index in range(self._index_of(offset), len(self.all)))

    def aborted_transactions(self, first_offset: int, up_to_offset: int) -> Sequence[AbortedTransaction]:
        """Return the aborted transactions that overlap [first_offset, up_to_offset), in marker order."""
        aborted: list[AbortedTransaction] = []
        for index in range(self._index_of(first_offset), len(self.all)):
            collected = self.all[index].txn_index.collect(first_offset, up_to_offset)
            aborted += [AbortedTransaction(txn.producer_id, txn.first_offset) for txn in collected.aborted]
            if collected.is_complete:
                break
        return aborted

    def add(self, segment: Segment) -> None:
        """Add a new active segment."""
        self.all.append(segment)
        self._bases.append(segment.base_offset)

    def replace(self, old: Sequence[Segment], new: Sequence[Segment]) -> None:
        """Replace consecutive segments with `new`, which may be empty."""
        first = self.all.index(old[0])
        self.all[first : first + len(old)] = new
        self._bases[:] = [segment.base_offset for segment in self.all]
        for segment in old:
            self._retire(segment)

    def _retire(self, segment: Segment) -> Segment:
        while segment in self._warm:
            self._warm.remove(segment)
        segment.retire()
        return segment
