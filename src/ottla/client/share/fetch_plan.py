"""Divides a worker's free places among its sessions with several brokers. No I/O.

If each broker were asked for all of them, the worker would get more jobs than it can start, and keep them from idle
workers. So the fetches in flight together ask for no more than is free. With fewer places than brokers they take turns,
and each must be short, because a job may be waiting at another broker.
"""

import math
from collections.abc import Sequence
from typing import Final, NamedTuple

IDLE_WAIT_MS: Final = 500
BUSY_WAIT_MS: Final = 20
"""A fetch delays acknowledgements, so it waits only briefly while records are held."""


class FetchPlan(NamedTuple):
    max_records: int
    """With 0, there is no fetch now."""
    max_wait_ms: int


class SessionFacts(NamedTuple):
    """One session that has partitions to fetch. One that fails or hangs is left out, so that it stops no other."""

    reserved: int
    """The records that its fetch in flight asks for."""
    is_waiting: bool
    """Whether it would fetch now, if it got places."""
    fetched_at: float
    had_records: bool
    """Whether its last fetch has acquired any."""


def plan_fetch(places: int, fetched_at: float, others: Sequence[SessionFacts], max_wait_ms: int) -> FetchPlan:
    """Return the fetch of the session that last fetched at `fetched_at`. Those that waited longest come first."""
    free = places - sum(other.reserved for other in others)
    waiting = [other for other in others if other.is_waiting]
    ahead = sum(other.fetched_at < fetched_at for other in waiting)
    count = max(0, math.ceil((free - ahead) / (len(waiting) + 1)))
    without_fetch = [other for other in others if not other.reserved]
    if any(other.had_records for other in without_fetch):  # that broker probably has more
        return FetchPlan(count, 1)
    is_turn = free - count < len(without_fetch)
    return FetchPlan(count, BUSY_WAIT_MS if is_turn else max_wait_ms)
