"""Which records a fetch acquires, by Kafka's rules. `plan` selects offsets; `acquire` locks those that were read.

Released records come before new ones. The record limit is rounded up to a whole lot or batch, unless it is strict
(KIP-1206). Once records have used half their attempts, each redelivery has half as many, and the last attempt is made
alone. So a record that crashes its consumer does not take its neighbours to the delivery limit.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from ottla.server.broker.runtime.share_state import StateRun
from ottla.server.broker.share.log_reader import BASE_OFFSET, ShareChunk
from ottla.server.broker.share.settings import Rules
from ottla.server.broker.share.window import OffsetSpan, Window

MIN_SUSPECT_COUNT: Final = 2
UNLIMITED: Final = 1 << 62


class Demand(NamedTuple):
    member_id: str
    max_records: int
    max_bytes: int
    lot_size: int
    is_strict: bool


class Plan(NamedTuple):
    """Ranges of the window whose available offsets to acquire, and how many offsets to add to it."""

    ranges: list[range]
    new_count: int


def plan(window: Window, demand: Demand, rules: Rules) -> Plan:
    free = rules.max_locks - (window.end_offset - window.start_offset)
    budget = min(demand.max_records, free) if free > 0 else demand.max_records
    suspect_count = max(MIN_SUSPECT_COUNT, (rules.delivery_limit + 1) // 2)
    ranges: list[range] = []
    for lot, members in groupby(window.available(), attrgetter("lot")):
        spans = list(members)
        is_suspect = any(span.delivery_count >= suspect_count for span in spans)
        if is_suspect and ranges:
            return Plan(ranges, 0)
        limit = budget if demand.is_strict or not lot else UNLIMITED
        if is_suspect:
            limit = min(limit, _throttled_limit(spans, suspect_count, rules.delivery_limit))
        taken = stop = 0
        for span in spans:
            if taken < limit:
                stop = min(span.stop, span.start + limit - taken)
                taken += stop - span.start
        ranges.append(range(spans[0].start, stop))
        budget -= taken
        if is_suspect or budget <= 0:
            return Plan(ranges, 0)
    return Plan(ranges, budget if free > 0 else 0)


def _throttled_limit(spans: Sequence[OffsetSpan], suspect_count: int, delivery_limit: int) -> int:
    """Return how many of a lot's available records may be delivered together."""
    before = limit = 0
    for span in spans:
        if span.delivery_count >= delivery_limit - 1:
            return min(limit or UNLIMITED, max(1, before))
        if span.delivery_count >= suspect_count and not limit:
            share = max(1, len(span.lot) >> (span.delivery_count - suspect_count + 1))
            limit = share if share > before else UNLIMITED
        before += span.stop - span.start
    return limit


def acquire(window: Window, planned: Plan, chunk: ShareChunk, demand: Demand, expires_at: float) -> list[StateRun]:
    """Lock the planned offsets that `chunk` covers. Aborted records are archived instead."""
    ranges = [range(one.start, min(one.stop, chunk.stop)) for one in planned.ranges]
    if planned.new_count and chunk.stop > window.end_offset:
        ranges += _add_lots(window, min(window.end_offset + planned.new_count, chunk.stop), chunk, demand)
    for aborted in chunk.aborted:
        if aborted.start <= window.end_offset:
            window.extend(aborted.stop)
            window.archive(aborted.start, aborted.stop)
    return [run for one in ranges for run in window.lock(one.start, one.stop, demand.member_id, expires_at)]


def _add_lots(window: Window, wanted_stop: int, chunk: ShareChunk, demand: Demand) -> list[range]:
    """Extend the window to a batch boundary, and return the ranges to acquire."""
    batches = chunk.batches
    count = bisect_right(batches, wanted_stop - 1, key=BASE_OFFSET)
    start, stop = window.end_offset, max(wanted_stop, batches[count - 1].next_offset)
    if demand.is_strict:
        window.extend(stop)
        return [range(start, wanted_stop)]
    lots: list[range] = []
    while start < stop:
        index = bisect_left(batches, start + max(1, demand.lot_size), key=BASE_OFFSET)
        window.extend(batches[index].base_offset if index < count else stop)
        lots.append(range(start, window.end_offset))
        start = window.end_offset
    return lots
