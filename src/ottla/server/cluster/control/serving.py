"""Decides until when a broker may serve, and when it renews its lease. It does no I/O and reads no clock.

A peer fences a lease after watching one beat for the lease's timeout (`silence.py`). So a broker serves for 80% of that
timeout, from the last moment at which it knows that no peer could see its latest beat yet. Counting from the database's
response would be wrong: a broker that paused before it read the response would serve after it had been replaced.
"""

import math
from typing import NamedTuple

from ottla.server.cluster.limits import Limits


class Moment(NamedTuple):
    """A time, and how many of this broker's commits the database had confirmed by then."""

    at: float
    confirmed_commits: int


class Serving:
    """What one broker knows of its own beats. Times are in seconds on its own clock."""

    def __init__(self, limits: Limits) -> None:
        self.until = -math.inf
        self.renew_at = -math.inf
        self._limits = limits
        self._beat = 0
        self._unchanged = Moment(-math.inf, 0)
        """The beginning of the latest look that found no later beat than `_beat`."""

    def note_renewal(self, beat: int, sent_at: float, working_at: float) -> None:
        """Take a confirmed statement that created or renewed the lease.

        The server was still working on it at `working_at`, so a slow renewal does not use up the time that it gains.
        """
        self.renew_at = sent_at + self._limits.renewal_seconds
        self._extend(beat, unseen_at=max(sent_at, working_at))

    def note_look(self, beat: int, asked: Moment, answered: Moment) -> bool:
        """Take the beat that a read found, and return whether a commit has renewed the lease in passing.

        A new beat counts only once a commit is confirmed. After a restart, a former primary shows beats that its
        successor never received.
        """
        is_confirmed = answered.confirmed_commits > self._unchanged.confirmed_commits
        is_renewed = beat > self._beat and is_confirmed
        if is_renewed:
            self.renew_at = answered.at + self._limits.renewal_seconds
            self._extend(beat, unseen_at=self._unchanged.at)
        if beat <= self._beat:
            self._unchanged = asked
        return is_renewed

    def _extend(self, beat: int, unseen_at: float) -> None:
        self._beat = beat
        self.until = max(self.until, unseen_at + self._limits.serving_seconds)
