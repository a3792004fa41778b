"""How long a member can be sure that it still owns its partitions. No I/O.

A member that is cut off or paused does not hear of its removal, while the group gives its partitions to another. So it
counts for itself. The coordinator removes a member one session after its last heartbeat, or one rebalance timeout
after a rebalance has begun. Both times count here from the sending of a request, so they end no later than the
coordinator's.

The count does not cover every removal. A member notices only later if a hypervisor has paused its virtual machine
together with its clock, or if a second instance has taken over its static id.
"""

import asyncio
import math
import sys
import time
from collections.abc import Callable
from functools import partial

from ottla.common.clock import real_monotonic

_now: Callable[[], float] = real_monotonic
if sys.platform == "linux":  # its monotonic clock stops while the machine is suspended, but the session runs on
    _now = partial(time.clock_gettime, time.CLOCK_BOOTTIME)


class MemberLease:
    """One consumer's lease, across its subscriptions."""

    def __init__(self) -> None:
        self.is_needed = False
        """Whether the consumer is subscribed. Partitions that it assigns itself cannot be taken away."""
        self.is_watched = asyncio.Event()
        """Set while work depends on the lease. Only then does the member send extra requests for it."""
        self._on_renewal: Callable[[], object] | None = None
        self._session_seconds = self._rebalance_seconds = 0.0
        self._until = -math.inf
        self._sent_at = -math.inf
        """When the latest request that the coordinator has accepted was sent."""
        self._settled_at = -math.inf
        """The same for the latest one outside a rebalance. A rebalance that waits for this member began after it."""
        self._confirmed_at: float | None = None

    @staticmethod
    def now() -> float:
        """Return the time for `renew`. The loop's clock will not do, since uvloop reads it once per iteration."""
        return _now()

    def is_valid(self) -> bool:
        """Any thread may call this. It reads the clock, because no timer has run yet when a paused process resumes."""
        return not self.is_needed or _now() < self._until

    @property
    def seconds_since_renewal(self) -> float | None:
        return None if self._confirmed_at is None else _now() - self._confirmed_at

    def watch(self, on_renewal: Callable[[], object] | None) -> None:
        """Have a function called after each renewal, or end that with None."""
        self._on_renewal = on_renewal
        if on_renewal is None:
            self.is_watched.clear()
        else:
            self.is_watched.set()

    def set_timeouts(self, session_ms: int, rebalance_ms: int) -> None:
        self._session_seconds, self._rebalance_seconds = session_ms / 1000, rebalance_ms / 1000
        self._update()

    def renew(self, sent_at: float, *, is_rebalancing: bool = False) -> None:
        """Note that the coordinator has accepted a request. `is_rebalancing` means that it waits for this member."""
        self._confirmed_at = _now()
        self._sent_at = max(sent_at, self._sent_at)
        if not is_rebalancing:
            self._settled_at = self._sent_at
        self._update()

    def end(self) -> None:
        """Note that the consumer is no member."""
        self._until = self._sent_at = self._settled_at = -math.inf

    def _update(self) -> None:
        session_end = self._sent_at + self._session_seconds
        rebalance_end = self._settled_at + self._rebalance_seconds
        self._until = min(session_end, rebalance_end)
        if self._on_renewal is not None:
            self._on_renewal()
