"""`GroupGuard`: the broker's `RetentionGuard`. It starts a review of the deletions that an engine plans.

The engine waits for the review, and a full disk may be waiting for the engine. So a review has a deadline and never
fails. The engine gets whatever the review has found out by then, and the rest counts as unfinished.
"""

from collections.abc import Callable, Mapping
from typing import Final

from ottla.model import TopicPartition
from ottla.server.broker.runtime.peer_calls import PeerCalls
from ottla.server.broker.unread.backlogs import Backlogs
from ottla.server.broker.unread.losses import Losses
from ottla.server.broker.unread.positions import LocalPositions
from ottla.server.broker.unread.review import GroupReview
from ottla.server.broker.unread.searches import Searches
from ottla.server.broker.view import BrokerView
from ottla.server.storage_interface import DeletionReview, PlannedDeletion

REVIEW_SECONDS: Final = 10.0
"""A review begins no call after this time. It still waits up to `CALL_TIMEOUT_MS` for a call that it has begun."""


class GroupGuard:
    def __init__(
        self, broker: BrokerView, searches: Searches, positions: LocalPositions, backlogs: Backlogs, losses: Losses
    ) -> None:
        self._broker = broker
        self._searches = searches
        self._positions = positions
        self._backlogs = backlogs
        self._losses = losses

    def review(
        self, deletions: Mapping[TopicPartition, PlannedDeletion], done: Callable[[DeletionReview], None]
    ) -> None:
        review = GroupReview(self._calls_with_deadline(), self._positions, self._backlogs, self._losses)
        if not deletions:
            done(review)
            return
        by_partition = self._searches.bind_to_partitions(deletions)
        search = review.prepare(by_partition, self._broker.config.node_id)
        self._searches.run(search, lambda: done(review))

    def report(self) -> None:
        # A deletion can end after the broker has begun to close. No later report would log its losses.
        self._losses.report(is_final=self._searches.is_closed)
        self._backlogs.report()

    def _calls_with_deadline(self) -> PeerCalls:
        clock = self._broker.clock
        deadline = clock.monotonic() + REVIEW_SECONDS

        def is_wanted() -> bool:
            return not self._searches.is_closed and clock.monotonic() < deadline

        return self._searches.calls._replace(is_wanted=is_wanted)
