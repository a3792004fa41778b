"""The segments of one log in offset order."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence

from ottla.server.storage.log.index_cache import IndexCache
from ottla.server.storage.log.segment import Segment
from ottla.server.storage_interface import AbortedTransaction


class SegmentList:
    """A list that is never empty. The last segment is the active one."""

    __slots__ = ("_bases", "_cache", "_with_aborts", "all")

    def __init__(self, segments: list[Segment], cache: IndexCache) -> None:
        self.all = segments
        """Read-only for callers."""
        self._cache = cache
        self._bases: list[int] = []
        self._with_aborts: list[int] = []
        """The places in `all` of the inactive segments that have aborted transactions."""
        self._renumber()
        for segment in segments[:-1]:
            if segment.has_indexes:  # from recovery
                segment.page_out_indexes(cache)

    def _renumber(self) -> None:
        self._bases = [segment.base_offset for segment in self.all]
        self._with_aborts = [index for index in range(len(self.all) - 1) if len(self.all[index].txn_index)]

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
            self.open_indexes(segment)
            yield segment

    def at(self, offset: int) -> Segment:
        """Return the segment that contains `offset`."""
        return self.all[self._index_of(offset)]

    def _index_of(self, offset: int) -> int:
        return max(bisect_right(self._bases, offset) - 1, 0)

    def open_indexes(self, segment: Segment) -> None:
        """Prepare a segment for lookups, without keeping an inactive one's indexes in memory. Raises `OSError`."""
        if not segment.has_indexes and segment is not self.active:
            segment.load_indexes()
            segment.page_out_indexes(self._cache)

    def has_aborted_from(self, offset: int) -> bool:
        """True if the segment that contains `offset`, or a later one, has an aborted transaction."""
        if len(self.active.txn_index):
            return True
        return bool(self._with_aborts) and offset < self._bases[self._with_aborts[-1] + 1]

    def aborted_transactions(self, first_offset: int, up_to_offset: int) -> Sequence[AbortedTransaction]:
        """Return the aborted transactions that overlap [first_offset, up_to_offset), in marker order."""
        aborted: list[AbortedTransaction] = []
        places = self._with_aborts
        for at in range(bisect_left(places, self._index_of(first_offset)), len(places) + 1):
            segment = self.all[places[at]] if at < len(places) else self.active
            collected = segment.txn_index.collect(first_offset, up_to_offset)
            aborted += [AbortedTransaction(txn.producer_id, txn.first_offset) for txn in collected.aborted]
            if collected.is_complete:
                break
        return aborted

    def add(self, segment: Segment) -> None:
        """Add a new active segment."""
        if len(self.active.txn_index):
            self._with_aborts.append(len(self.all) - 1)
        self.active.page_out_indexes(self._cache)
        self.all.append(segment)
        self._bases.append(segment.base_offset)

    def replace(self, old: Sequence[Segment], new: Sequence[Segment]) -> None:
        """Replace consecutive segments with `new`, which may be empty."""
        first = self.all.index(old[0])
        self.all[first : first + len(old)] = new
        self._renumber()
        for segment in old:
            segment.retire()
