"""Keeps the logs' files in place while a backup copies them.

During a hold, segments only grow and roll. Work that would delete, replace or move one asks `defers` first, and runs
when the hold ends. That keeps the backup going, but its correctness does not depend on every caller: the logs call
`note_removal` where they let go of their files, and a backup that needs those files then fails.
"""

import logging
from collections.abc import Callable

from ottla.model import TopicPartition
from ottla.server.storage_interface import Offload

_log = logging.getLogger(__name__)


class Hold:
    """Used on the event loop."""

    def __init__(self, offload: Offload) -> None:
        self.is_active = False
        self.failure: str | None = None
        """Why the last hold ended early."""
        self.deferred: dict[Callable[[], None], None] = {}
        """An ordered set of the work that waits."""
        self._offload = offload
        self._has_cut = False

    def begin(self) -> None:
        assert not self.is_active, "only one backup can hold the logs"
        self.is_active, self.failure = True, None
        _log.info("a backup has begun; retention, compaction and moves wait for it")

    def defers(self, resume: Callable[[], None]) -> bool:
        """Return True during a hold, and then call `resume` after it."""
        if self.is_active:
            self.deferred[resume] = None
        return self.is_active

    def note_cut(self) -> None:
        """The backup now relies on the files as they are. Until then, work that had already begun could finish."""
        self._has_cut = self.is_active

    def note_removal(self, partition: TopicPartition, what: str) -> None:
        """Call this before a log's records or files are deleted, replaced or moved, as in "segments were moved"."""
        if self._has_cut:
            self.end(f"in {partition}, {what}")

    def end(self, failure: str | None = None) -> None:
        """End the hold, if there is one. `failure` says why the backup could not finish."""
        if not self.is_active:
            return
        self.is_active = self._has_cut = False
        self.failure = failure
        if failure is None:
            _log.info("the backup has its files; retention, compaction and moves continue")
        else:
            _log.warning("the backup was abandoned, because %s", failure)
        deferred, self.deferred = self.deferred, {}
        for resume in deferred:
            self._offload.call_soon(resume)
