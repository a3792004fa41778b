"""The leader epochs of the records that a consumer has fetched from one partition. No I/O.

An offset alone does not identify a record, because a new leader may lack the end of the old leader's log and reuse its
offsets. The offset and the leader epoch together do (KIP-320).
"""

from typing import NamedTuple

from ottla.model import NO_LEADER_EPOCH


class EpochStart(NamedTuple):
    """The first fetched offset of a leader epoch."""

    offset: int
    leader_epoch: int


class EpochEnd(NamedTuple):
    """A leader's highest epoch up to the requested one, and the offset after its last record; -1 if unknown."""

    leader_epoch: int
    end_offset: int


class EpochHistory:
    """Where each epoch begins, oldest first. The history is empty while no epoch is known.

    The first entry is the position at which reading began. Its epoch is only an upper bound: no record before that
    position has a higher one.
    """

    __slots__ = ("_starts",)

    def __init__(self) -> None:
        self._starts: list[EpochStart] = []
        """Replaced instead of changed, because a producer on another thread may call `before`."""

    @property
    def latest(self) -> int:
        """The epoch of the last fetched record, or -1."""
        return self._starts[-1].leader_epoch if self._starts else NO_LEADER_EPOCH

    def before(self, offset: int) -> int:
        """Return the epoch of the record that precedes `offset`, or -1."""
        starts = self._starts
        for start in reversed(starts):
            if start.offset < offset:
                return start.leader_epoch
        return starts[0].leader_epoch if starts else NO_LEADER_EPOCH

    def add(self, offset: int, leader_epoch: int) -> None:
        """Note that the records from `offset` on have this epoch.

        Epochs never decrease along a log. An earlier entry with a higher epoch was therefore only an upper bound, and
        gets this epoch instead. Records in old formats have the epoch -1 and cannot be validated, so they clear the
        history.
        """
        if leader_epoch < 0:
            self.clear()
        elif leader_epoch != self.latest:
            starts = list(self._starts)
            while starts and starts[-1].leader_epoch >= leader_epoch:
                offset = starts.pop().offset
            self._starts = [*starts, EpochStart(offset, leader_epoch)]

    def forget_from(self, offset: int) -> None:
        """Forget the records from `offset` on."""
        if self._starts:
            kept = [start for start in self._starts if start.offset < offset]
            self._starts = kept or [self._starts[0]._replace(offset=offset)]

    def clear(self) -> None:
        self._starts = []

    def divergence(self, end: EpochEnd) -> int:
        """Return the first offset at which a leader's log differs, given its response about the latest epoch.

        A leader that lacks that epoch altogether names an earlier one. The logs then differ from the first record of
        the missing epochs, even if the leader's earlier epoch is longer (KIP-279).
        """
        missing = (start.offset for start in self._starts if start.leader_epoch > end.leader_epoch)
        return min(end.end_offset, next(missing, end.end_offset))

    def may_differ_earlier(self, end: EpochEnd) -> bool:
        """Return whether a leader's log may also differ before the position at which reading began."""
        first = self._starts[0]
        return first.leader_epoch > end.leader_epoch and first.offset < end.end_offset
