"""`Deadline`: a timeout that is extended often, such as a member's session.

Extending it is one assignment: the timer stays in the heap and reschedules itself if it fires early. Event-loop lag
extends the deadline, because the heartbeat may be waiting in a socket. That grace is limited to the timeout's length,
so an overloaded broker still detects dead members.

A coordinator can also be unable to read heartbeats while the event loop runs, as during an outage of a cluster's
database. A member's deadline does not pass during such an *interruption*, and starts again when it ends. Only an
interruption of at least half the timeout counts. After a shorter one, the member's next heartbeat is still in time, and
if each slow commit counted, a dead member would keep its partitions for as long as the database is slow.
"""

from collections.abc import Callable
from typing import Final

from ottla.common.clock import Clock, Timer, Timers
from ottla.server.broker.runtime.interruptions import MIN_INTERRUPTION_SECONDS

TOLERATED_LAG_SECONDS: Final = 0.05
"""Lag up to this is ordinary timer jitter."""
RECHECK_SECONDS: Final = 0.5
"""How often an overdue deadline looks whether an interruption has ended."""


class Deadline:
    """Calls `expire` once when the deadline passes, unless it is cancelled."""

    __slots__ = (
        "__weakref__",
        "_at",
        "_clock",
        "_expire",
        "_grace",
        "_seconds",
        "_since_interruption",
        "_timer",
        "_timers",
    )

    def __init__(
        self,
        timers: Timers,
        clock: Clock,
        expire: Callable[[], None],
        since_interruption: Callable[[float], float] | None = None,
    ) -> None:
        """`since_interruption` takes a length, and returns the seconds since the last interruption that long ended."""
        self._since_interruption = since_interruption
        self._timers = timers
        self._clock = clock
        self._expire = expire
        self._timer: Timer | None = None
        self._at = 0.0
        self._seconds = 0.0
        self._grace = 0.0

    @property
    def is_set(self) -> bool:
        return self._timer is not None

    def set(self, milliseconds: int) -> None:
        """Expire `milliseconds` from now, replacing the previous deadline."""
        self._seconds = self._grace = milliseconds / 1000
        self._at = self._clock.monotonic() + self._seconds
        if self._timer is not None:
            if self._timer.deadline <= self._at:
                return
            self._timer.cancel()
        self._timer = self._timers.call_at(self._at, self._on_timer)

    def cancel(self) -> None:
        """Disarm the deadline until it is set again."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        now = self._clock.monotonic()
        lost = min(self._timers.lag_seconds, self._grace)
        if self._at <= now and lost > TOLERATED_LAG_SECONDS:
            self._grace -= lost
            self._at = now + lost
        if self._at <= now and self._since_interruption is not None:
            seconds_ago = self._since_interruption(max(self._seconds / 2, MIN_INTERRUPTION_SECONDS))
            is_interrupted = seconds_ago == 0
            self._at = now + (RECHECK_SECONDS if is_interrupted else self._seconds - seconds_ago)
        if self._at > now:
            self._timer = self._timers.call_at(self._at, self._on_timer)
        else:
            self._timer = None
            self._expire()
