"""Decides whether a broker leads, gives way, stays out or returns. It does no I/O and reads no clock.

**The way out.** A broker gives way when one of its checks keeps failing while a peer keeps reporting that it can lead.
A peer that shared the fault would have noticed by then, so a shared fault moves nothing: that would only stop the
requests that still work.

**The way back** is the same however the lease ended. The broker stays out for a time that grows with each repetition,
because a fault that shows only under load, or a host that stalls now and then, passes every check in between. It then
returns if its checks pass. Both conditions lapse when no peer can lead, since staying out then helps nobody.
"""

import math
from enum import Enum, auto
from typing import Final, NamedTuple

from ottla.server.cluster.limits import Limits

MIN_FAILURES: Final = 3
"""In a row, before partitions move. Two are common in a store that refuses some requests of every broker."""


class Check(Enum):
    DATABASE_PROBE = auto()
    STORE_PROBE = auto()
    CACHE_PROBE = auto()
    COMMITS = auto()
    """Fails while a write to the database that clients wait for is being repeated."""
    UPLOADS = auto()
    """The same for an object store. It moves nothing, because it may be a different upload each time."""
    DISCARDS = auto()
    """Fails when an upload is given up. That takes several attempts, so one such failure is enough."""


class Failure(NamedTuple):
    reason: str
    is_refusal: bool = False
    """The service works but refuses the write, as when it is full. It would refuse a peer too, once that wrote."""


class Verdict(Enum):
    LEAD = auto()
    GIVE_WAY = auto()
    STAY_OUT = auto()
    PROBE_ENTRY = auto()
    """Return if a probe of the size of real work passes."""
    RETURN = auto()


class _Fault(NamedTuple):
    """The failures of one check since it last passed."""

    latest: Failure
    failures: int
    """Counts only those since the peers' state last changed."""
    began_at: float
    failed_at: float


class Fitness:
    """One broker's facts. Times are in seconds on any one clock."""

    def __init__(self, limits: Limits) -> None:
        self.absence_seconds = 0.0
        """The length of the current or latest absence, if a peer can lead meanwhile."""
        self._limits = limits
        self._faults: dict[Check, _Fault] = {}
        self._can_peer_lead: bool | None = None
        self._peers_unchanged_since = -math.inf
        self._is_member = False
        self._joined_at = -math.inf
        self._absent_since = -math.inf
        self._repetitions = 0

    @property
    def has_fault(self) -> bool:
        return bool(self._faults)

    def is_failing(self, check: Check) -> bool:
        return check in self._faults

    def note_pass(self, check: Check) -> None:
        self._faults.pop(check, None)

    def note_failure(self, check: Check, failure: Failure, now: float) -> None:
        if check is Check.DISCARDS:
            self._faults[check] = _Fault(failure, MIN_FAILURES, now - self._limits.upload_seconds, now)
        elif (earlier := self._faults.get(check)) is None:
            self._faults[check] = _Fault(failure, 1, now, now)
        else:
            self._faults[check] = _Fault(failure, earlier.failures + 1, earlier.began_at, now)

    def note_peers(self, can_lead: bool | None, now: float) -> None:
        """Take whether any peer reports that it can lead, or None if the database did not say.

        A change resets the count of failures. A probe can hang throughout a short pause of a shared fault, and a
        peer whose probe passed in that pause needs time to notice the fault again.
        """
        if can_lead is not self._can_peer_lead:
            self._can_peer_lead, self._peers_unchanged_since = can_lead, now
            self._faults = {check: fault._replace(failures=0) for check, fault in self._faults.items()}

    def note_joined(self, now: float) -> None:
        self._is_member, self._joined_at = True, now

    def note_lease_ended(self, now: float) -> None:
        """A broker may learn of the same end several times."""
        if not self._is_member:
            return
        absences = self._limits.absences_seconds
        if now - self._joined_at >= absences[-1]:
            self._repetitions = 0
        self.absence_seconds = absences[min(self._repetitions, len(absences) - 1)]
        self._repetitions += 1
        self._is_member, self._absent_since = False, now

    def note_failed_entry(self, now: float) -> None:
        self._absent_since = now

    def verdict(self, now: float) -> Verdict:
        if self._is_member:
            faults = (fault for check, fault in self._faults.items() if check is not Check.UPLOADS)
            return Verdict.GIVE_WAY if any(map(self._is_own, faults)) else Verdict.LEAD
        is_alone = self._can_peer_lead is False
        absence_seconds = self._limits.absences_seconds[0] if is_alone else self.absence_seconds
        if now - self._absent_since < absence_seconds:
            return Verdict.STAY_OUT
        # As the last resort it can still serve reads and small writes, or delete old records from a store that is
        # nearly full. Only without a cache can it do nothing.
        is_last_resort = is_alone and now - self._peers_unchanged_since >= self._limits.tolerated_seconds
        if is_last_resort and not self.is_failing(Check.CACHE_PROBE):
            return Verdict.RETURN
        return Verdict.STAY_OUT if self._faults else Verdict.PROBE_ENTRY

    def _is_own(self, fault: _Fault) -> bool:
        """Return whether a peer that shared the fault would have said so by its latest failure.

        The time since that failure does not count, because a slow check may be about to pass.
        """
        if not self._can_peer_lead or fault.latest.is_refusal or fault.failures < MIN_FAILURES:
            return False
        return fault.failed_at - max(fault.began_at, self._peers_unchanged_since) >= self._limits.tolerated_seconds
