"""Decides in which rounds a link gets a large probe. It does no I/O and reads no clock.

A large probe in every round would be most of an idle broker's traffic, which providers charge for between zones.
"""

import math

from ottla.server.cluster.limits import Limits


class ProbeSchedule:
    """A probe is due at the start, in each round with a sign of trouble, and otherwise rarely."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._probed_at = -math.inf

    def begin_round(self, now: float, *, is_suspect: bool) -> bool:
        """Return whether this round has a large probe."""
        is_due = is_suspect or now - self._probed_at >= self._limits.quiet_probe_seconds
        if is_due:
            self._probed_at = now
        return is_due
