"""Decides which leases have been silent for long enough to be fenced. It does no I/O and reads no clock.

A broker counts only the time in which it could commit itself, so an outage of the database fences nobody.

Brokers do not all notice the end of an outage at once. One may connect in the first moment, while another has just
begun an attempt that hangs until its limit, which is longer than a short lease. So the first grants the others a grace.
"""

import math
from collections.abc import Iterable
from typing import NamedTuple
from uuid import UUID

from ottla.server.cluster.limits import Limits


class Beat(NamedTuple):
    """The renewal counter of an unfenced lease."""

    lease_id: UUID
    number: int
    timeout_ms: int


class Silence:
    """What one broker has seen of all leases. Times are in seconds on its own clock."""

    def __init__(self, limits: Limits) -> None:
        self.seconds: dict[Beat, float] = {}
        """For how long each lease has had its current beat."""
        self._limits = limits
        self._renewed_at = -math.inf
        self._looked_at = -math.inf
        self._grace_seconds = 0.0
        """What remains of the grace after the latest outage."""

    def note_own_renewal(self, now: float) -> None:
        self._renewed_at = now

    def note_outage(self) -> None:
        self.seconds = dict.fromkeys(self.seconds, 0.0)
        self._grace_seconds = self._limits.grace_seconds

    def find_overdue(self, beats: Iterable[Beat], now: float) -> list[Beat]:
        """Take a look at all unfenced leases, and return those to fence if their beat is still the same."""
        # After a longer gap, or without a recent beat, this broker or the database stalled, and so may have the others.
        can_commit = now - self._renewed_at <= self._limits.counting_seconds
        elapsed = min(now - self._looked_at, self._limits.renewal_seconds) if can_commit else 0.0
        self._looked_at = now
        self.seconds = {beat: self.seconds[beat] + elapsed if beat in self.seconds else 0.0 for beat in beats}
        self._grace_seconds -= elapsed
        if self._grace_seconds > 0:
            return []
        return [beat for beat, seconds in self.seconds.items() if seconds * 1000 >= beat.timeout_ms]
