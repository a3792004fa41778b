"""`Lease`: a cluster broker's time-limited right to serve its partitions."""

from __future__ import annotations

import math
import time


class Lease:
    """Expires before any peer may fence this broker, so that a paused broker serves no stale data when it resumes.

    It runs on real time even if the broker's clock is simulated, because other processes rely on it.

    Attributes:
        incarnation_id: Of the current registration; None while the broker is not a member of the cluster.
        expires_at: A value of `time.monotonic`. An expired lease can still be renewed.
    """

    __slots__ = ("expires_at", "incarnation_id")

    def __init__(self) -> None:
        self.incarnation_id: bytes | None = None
        self.expires_at = -math.inf

    def is_valid(self) -> bool:
        return self.incarnation_id is not None and time.monotonic() < self.expires_at
