"""`TrimReview`: counts the records that DeleteRecords takes from groups that have not read them.

Only the log can tell a record from a transaction marker, so the review should end before the trim begins. But a trim
is also how an operator frees a full disk, when a coordinator may not respond. So the trim waits only briefly. If the
review ends later, the deleted offsets are counted then, and the warning says "up to".
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

from ottla.broker.runtime.time_slices import Steps
from ottla.broker.runtime.waiting import Promise
from ottla.broker.unread.losses import TRIM
from ottla.broker.unread.readers import GroupReaders
from ottla.clock import Timers
from ottla.engine import Review
from ottla.model import TopicPartition

WAIT_SECONDS: Final = 1.0


class TrimReview:
    """The review of one request."""

    def __init__(self, readers: GroupReaders) -> None:
        self._readers = readers
        self._review: Review | None = None
        self._has_review: Promise[None] = Promise()
        self._is_finished = False
        self._has_counted = False
        self._uncounted: list[tuple[TopicPartition, range]] = []
        """What was deleted before the review ended."""

    def prepare(self, before_offsets: Mapping[TopicPartition, int], timers: Timers, deadline: float) -> Steps[None]:
        """Start the review of these trims, and wait for it until `deadline` (monotonic seconds)."""
        plans = {name: partial(_fixed_plan, offset) for name, offset in before_offsets.items()}
        self._readers.review(plans, self._on_review)
        return self._has_review.wait_until(timers, deadline, None)

    def note_deleted(self, name: TopicPartition, offsets: range) -> None:
        """Count the losses at once, without waiting until the trim is durable.

        The records are already gone, so a group can start after them and commit. It would then seem to have read them.
        """
        if self._review is None:
            self._uncounted.append((name, offsets))
            return
        self._review.note_deleted(name, offsets, TRIM)
        self._has_counted = True
        self._log_if_finished()

    def finish(self) -> None:
        """End the request. Its losses are logged only now, so that one warning sums up all its partitions."""
        self._is_finished = True
        self._log_if_finished()

    def _on_review(self, review: Review) -> None:
        self._review = review
        for name, offsets in self._uncounted:
            review.note_deleted(name, offsets, TRIM)
            self._has_counted = True
        self._log_if_finished()
        self._has_review.resolve(None)

    def _log_if_finished(self) -> None:
        if self._is_finished and self._has_counted:
            self._readers.losses.report()


def _fixed_plan(before_offset: int, finished_offset: int) -> int:
    """A trim deletes the same records whatever the required groups have finished."""
    return before_offset
