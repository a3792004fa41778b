"""`Lease`: a cluster broker's time-limited right to serve its partitions."""

import math
import time

from ottla.server.broker.runtime.interruptions import Interruptions


class Lease:
    """Expires before any peer may fence this broker, so that a paused broker serves no stale data when it resumes.

    It runs on real time even if the broker's clock is simulated, because other processes rely on it.

    Attributes:
        incarnation_id: Of the current registration; None while the broker is not a member of the cluster.
        expires_at: A value of `time.monotonic`. An expired lease can still be renewed.
    """

    __slots__ = ("_lapses", "expires_at", "incarnation_id")

    def __init__(self) -> None:
        self.incarnation_id: bytes | None = None
        self.expires_at = -math.inf
        self._lapses = Interruptions()

    def is_valid(self) -> bool:
        return self.incarnation_id is not None and time.monotonic() < self.expires_at

    def renew(self, expires_at: float) -> None:
        self._lapses.add(self.expires_at, time.monotonic())
        self.expires_at = expires_at

    def seconds_since_lapse(self, min_seconds: float) -> float:
        """Return 0 while the lease is not valid, and otherwise the time since it last was not for `min_seconds`."""
        return time.monotonic() - self._lapses.last_end(min_seconds) if self.is_valid() else 0.0
