"""`TrimReview`: counts the records that a trim (DeleteRecords) takes from groups that have not read them.

A trim deletes the requested records, even if a required group still needs them. Its review only reports the loss.

Only the log can tell a record from a transaction marker, so the review should end before the trim begins. But a trim
is also how an operator frees a full disk, when a coordinator may not respond. So the trim waits only briefly. If the
review ends later, the deleted offsets are counted then, and the warning says "up to".

The request's handler calls `prepare`, then `note_deleted` for each partition that it has trimmed, and then `finish`.
"""

from collections.abc import Mapping
from typing import Final

from ottla.common.clock import Timers
from ottla.model import TopicPartition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.broker.unread.losses import TRIM, Losses
from ottla.server.storage_interface import DeletionReview, FixedDeletion, RetentionGuard

WAIT_SECONDS: Final = 1.0
"""How long a trim waits for its review."""


class TrimReview:
    """The review of one request."""

    def __init__(self, guard: RetentionGuard, losses: Losses) -> None:
        self._guard = guard
        self._losses = losses
        self._review: DeletionReview | None = None
        """None until the review has ended, which can be after the trim, and even after `finish`."""
        self._has_review: Promise[None] = Promise()
        self._is_finished = False
        self._has_counted = False
        """False while the request has deleted nothing, so that it need not look for losses to log."""
        self._uncounted: list[tuple[TopicPartition, range]] = []
        """What was deleted before the review ended."""

    def prepare(self, before_offsets: Mapping[TopicPartition, int], timers: Timers, deadline: float) -> Steps[None]:
        """Start the review of these trims, and wait for it until `deadline` (monotonic seconds)."""
        deletions = {name: FixedDeletion(offset) for name, offset in before_offsets.items()}
        self._guard.review(deletions, self._on_review)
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

    def _on_review(self, review: DeletionReview) -> None:
        self._review = review
        for name, offsets in self._uncounted:
            review.note_deleted(name, offsets, TRIM)
            self._has_counted = True
        self._log_if_finished()
        self._has_review.resolve(None)

    def _log_if_finished(self) -> None:
        if self._is_finished and self._has_counted:
            self._losses.report()
