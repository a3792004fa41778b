"""Notices a commit that hangs, so that the broker can stop accepting records behind it.

A producer that gets no response sends its records again on a new connection. If the broker accepted each attempt, it
would store them all once the commit ends. A database that is steadily slow must not pause producers, because their
records would then miss the next commit. So the limit grows with the duration of the previous commit.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ottla.server.cluster.data.tasks import new_ticket
from ottla.server.cluster.leased_log import LateCommit
from ottla.server.cluster.limits import Limits
from ottla.server.storage_interface import Offload, Ticket


class CommitWatch:
    """Times the commits of one lease."""

    def __init__(self, limits: Limits, offload: Offload, monotonic: Callable[[], float]) -> None:
        self._limits = limits
        self._offload = offload
        self._monotonic = monotonic
        self._start_times: list[float] = []
        """When each running block of `timing` began, oldest first."""
        self._limit_seconds = limits.late_commit_seconds
        self._next_end: Ticket | None = None

    @contextmanager
    def timing(self) -> Iterator[None]:
        """Surround a commit with all its retries. Blocks may overlap."""
        started_at = self._monotonic()
        self._start_times.append(started_at)
        try:
            yield
        finally:
            self._start_times.remove(started_at)
            seconds = min(self._monotonic() - started_at, self._limits.statement_seconds)
            self._limit_seconds = self._limits.late_commit_seconds + 2 * seconds
            if self._next_end is not None:
                self._offload.call_soon(self._next_end.settle)
                self._next_end = None

    def late_commit(self) -> LateCommit | None:
        """Return the oldest running commit if it has exceeded the limit."""
        if not self._start_times:
            return None
        seconds = self._monotonic() - self._start_times[0]
        if seconds < self._limit_seconds:
            return None
        if self._next_end is None:
            self._next_end = new_ticket(self._offload)
        return LateCommit(seconds, self._next_end)
