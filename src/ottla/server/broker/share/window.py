"""`Window`: the in-flight records of a share partition, from the first unfinished one to the last one delivered.

It is a gapless list of spans, so its size and the cost of an operation depend on how fragmented the acknowledgements
are, not on the number of records. It has no clock and does no I/O.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby, islice
from operator import attrgetter
from typing import Final, NamedTuple

from ottla.errors import InvalidRecordState, InvalidRequest
from ottla.model import AcknowledgeType
from ottla.server.broker.runtime.share_state import (
    ACKNOWLEDGED,
    ACQUIRED,
    ARCHIVED,
    ARCHIVING,
    AVAILABLE,
    StateRun,
    append_run,
)
from ottla.server.broker.share.settings import Rules

FINISHED: Final = (ACKNOWLEDGED, ARCHIVED)
NO_LOT: Final = range(0)
_START: Final = attrgetter("start")


@dataclass(slots=True)
class OffsetSpan:
    """The offsets from `start` up to `stop`. A lot was first delivered together, and is redelivered together."""

    start: int
    stop: int
    lot: range
    state: int = AVAILABLE
    delivery_count: int = 0
    owner: str = ""
    expires_at: float = 0.0


class Acknowledgement(NamedTuple):
    """`types` has one `AcknowledgeType` for all offsets, or one for each."""

    first_offset: int
    last_offset: int
    types: Sequence[int]

    def pieces(self) -> Iterator[tuple[int, int, int]]:
        """Yield the start, stop and type of each stretch of one type."""
        start = self.first_offset
        for kind, same in groupby(self.types):
            stop = self.last_offset + 1 if len(self.types) == 1 else start + len(list(same))
            yield start, stop, kind
            start = stop


class Window:
    """Every change except a lock is added to `changes`, which the owner takes and stores."""

    __slots__ = (
        "_search_from",
        "_spans",
        "changes",
        "complete_count",
        "end_offset",
        "exhausted",
        "has_dead_letters",
        "start_offset",
    )

    def __init__(self, start_offset: int, stored: Sequence[StateRun] = ()) -> None:
        self.start_offset = self.end_offset = self._search_from = start_offset
        self.complete_count = 0
        self.changes: list[StateRun] = []
        self.exhausted: list[StateRun] = []
        """The records that have reached the delivery limit, which the owner takes and reports."""
        self.has_dead_letters = any(run.delivery_state == ARCHIVING for run in stored)
        """Set whenever records become `ARCHIVING`."""
        self._spans: list[OffsetSpan] = []
        for first, last, state, count in stored:
            self.extend(first, is_lot=False)
            if self.extend(last + 1, is_lot=False):
                span = self._spans[-1]
                span.state, span.delivery_count = state if state in (*FINISHED, ARCHIVING) else AVAILABLE, count
                self.complete_count += span.stop - span.start if state in FINISHED else 0
        self._advance()

    @property
    def first_span(self) -> OffsetSpan:
        """The first unfinished offsets. The window must not be empty."""
        return self._spans[0]

    def next_offset(self) -> int:
        """Return the first available offset, or `end_offset`."""
        if self._search_from < self.end_offset:
            self._search_from = next((span.start for span in self.available()), self.end_offset)
        return self._search_from

    def available(self) -> Iterator[OffsetSpan]:
        return (span for span in islice(self._spans, self._index(self._search_from), None) if span.state == AVAILABLE)

    def in_state(self, state: int) -> Iterator[OffsetSpan]:
        return (span for span in self._spans if span.state == state)

    def extend(self, stop: int, *, is_lot: bool = True) -> bool:
        """Add available offsets up to `stop`, and return whether there were any."""
        start = self.end_offset
        if stop > start:
            self._spans.append(OffsetSpan(start, stop, range(start, stop) if is_lot else NO_LOT))
            self.end_offset = stop
        return stop > start

    def lock(self, start: int, stop: int, owner: str, expires_at: float) -> list[StateRun]:
        """Acquire the available offsets in a range."""
        acquired: list[StateRun] = []
        for span in self._cut(start, stop):
            if span.state == AVAILABLE:
                span.state, span.owner, span.expires_at = ACQUIRED, owner, expires_at
                span.delivery_count += 1
                append_run(acquired, span.start, span.stop - 1, ACQUIRED, span.delivery_count)
        return acquired

    def acknowledge(self, owner: str, batches: Sequence[Acknowledgement], rules: Rules, now: float) -> None:
        """Apply all of the ordered batches or none. Raises as `check`."""
        for span, kind in self.check(owner, batches, rules):
            if kind == AcknowledgeType.RENEW:
                span.expires_at = now + rules.lock_ms / 1000
            else:
                self._unlock(span, kind, rules)
        self._advance()

    def check(self, owner: str, batches: Sequence[Acknowledgement], rules: Rules) -> list[tuple[OffsetSpan, int]]:
        """Return the acknowledged spans, each with its type. Offsets below the start are ignored, as in Kafka.

        Raises:
            InvalidRecordState: The member does not hold a record, or may not renew it.
            InvalidRequest: An offset was never delivered.
        """
        decided: list[tuple[OffsetSpan, int]] = []
        for batch in batches:
            if batch.last_offset < self.start_offset:
                continue
            if batch.last_offset >= self.end_offset:
                error = InvalidRequest if self._spans else InvalidRecordState
                raise error(f"offset {batch.last_offset} has not been delivered")
            if decided and batch.first_offset < decided[-1][0].stop:
                raise InvalidRecordState(f"offset {batch.first_offset} is acknowledged twice")
            decided += self._held_spans(owner, batch, rules)
        return decided

    def _held_spans(self, owner: str, batch: Acknowledgement, rules: Rules) -> Iterator[tuple[OffsetSpan, int]]:
        for start, stop, kind in batch.pieces():
            for span in self._cut(start, stop):
                if span.state != ACQUIRED or span.owner != owner:
                    raise InvalidRecordState(f"offset {span.start} is not locked by this member")
                if kind == AcknowledgeType.RENEW and not rules.may_renew:
                    raise InvalidRecordState("the group's share.renew.acknowledge.enable is false")
                yield span, kind

    def release(self, is_released: Callable[[OffsetSpan], bool], rules: Rules) -> None:
        """End locks that have expired or whose owner is gone."""
        for span in filter(is_released, self.in_state(ACQUIRED)):
            self._unlock(span, AcknowledgeType.RELEASE, rules)
        self._advance()

    def archive(self, start: int, stop: int, state: int = AVAILABLE) -> None:
        """Finish the offsets of a range that are in `state`."""
        for span in self._cut(start, stop):
            if span.state == state:
                self._settle(span, ARCHIVED)
        self._advance()

    def skip_to(self, offset: int) -> None:
        """Finish all offsets below `offset`, because their records were deleted."""
        self.extend(offset)
        for span in self._cut(self.start_offset, offset):
            if span.state not in FINISHED:
                self._settle(span, ARCHIVED)
        self._advance()

    def _unlock(self, span: OffsetSpan, kind: int, rules: Rules) -> None:
        state = _state_after(kind, span, rules)
        if state != AVAILABLE and kind == AcknowledgeType.RELEASE:
            append_run(self.exhausted, span.start, span.stop - 1, state, span.delivery_count)
        self._settle(span, state)

    def _settle(self, span: OffsetSpan, state: int) -> None:
        span.state = state
        append_run(self.changes, span.start, span.stop - 1, state, span.delivery_count)
        if state == AVAILABLE:
            self._search_from = min(self._search_from, span.start)
        elif state == ARCHIVING:
            self.has_dead_letters = True
        else:
            self.complete_count += span.stop - span.start

    def _advance(self) -> None:
        count = 0
        for span in self._spans:
            if span.state not in FINISHED:
                break
            count += 1
            self.complete_count -= span.stop - span.start
            self.start_offset = span.stop
        del self._spans[:count]
        self._search_from = max(self._search_from, self.start_offset)

    def _index(self, offset: int) -> int:
        return max(0, bisect_right(self._spans, offset, key=_START) - 1)

    def _cut(self, start: int, stop: int) -> list[OffsetSpan]:
        """Return the spans of a range, splitting those that cross its ends."""
        return self._spans[self._split(start) : self._split(stop)] if start < stop else []

    def _split(self, offset: int) -> int:
        if offset <= self.start_offset:
            return 0
        if offset >= self.end_offset:
            return len(self._spans)
        index = self._index(offset)
        span = self._spans[index]
        if span.start == offset:
            return index
        self._spans.insert(index + 1, replace(span, start=offset))
        span.stop = offset
        return index + 1


def _state_after(kind: int, span: OffsetSpan, rules: Rules) -> int:
    if kind == AcknowledgeType.ACCEPT:
        return ACKNOWLEDGED
    if kind == AcknowledgeType.RELEASE and span.delivery_count < rules.delivery_limit:
        return AVAILABLE
    return ARCHIVING if rules.dead_letter_topic and kind != AcknowledgeType.GAP else ARCHIVED
