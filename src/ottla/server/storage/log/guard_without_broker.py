"""`GuardWithoutBroker`: the `RetentionGuard` and `DeletionReview` of logs that no broker serves."""

from collections.abc import Callable, Mapping, Sequence

from ottla.model import TopicPartition
from ottla.server.storage_interface import DeletionReview, PlannedDeletion


class GuardWithoutBroker:
    """No position is known, so required groups have finished nothing."""

    def review(
        self, deletions: Mapping[TopicPartition, PlannedDeletion], done: Callable[[DeletionReview], None]
    ) -> None:
        done(self)

    def finished_offset(self, name: TopicPartition) -> int:
        return 0

    def slowest_groups(self, name: TopicPartition) -> Sequence[str]:
        return ()

    def note_deleted(self, name: TopicPartition, offsets: range, cause: str) -> None:
        """There is no group to count a loss for."""

    def report(self) -> None:
        """There is nothing to report."""
