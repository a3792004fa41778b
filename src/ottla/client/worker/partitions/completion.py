"""What a worker on partitions needs of the part that makes its finished records permanent."""

from collections.abc import Collection
from typing import Protocol

from ottla.client.consumer.subscription import PartitionState
from ottla.client.worker.jobs import JobWindow


class Completion(Protocol):
    """`OffsetCommits` for `process`, and `TransactionCommits` for `transform`."""

    is_transform: bool
    """Whether transactions commit the offsets, so that no other commit may."""

    async def start(self) -> None:
        """Prepare for the first record. This runs in the task that reads."""

    def inherit(self, state: PartitionState, window: JobWindow) -> None:
        """Tell a window which records beyond its partition's new position are finished already."""

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        """Return the offset below which all records are finished, and the metadata for its commit."""

    def list_at(self, state: PartitionState, offset: int) -> str:
        """Return the metadata for a commit of the offset after the first unfinished record."""

    def wake(self) -> None:
        """Look for records that have finished."""

    async def flush(self, states: Collection[PartitionState]) -> None:
        """Complete what only this worker can, before it gives these partitions up. No handler of theirs runs."""

    def note_dropped(self, states: Collection[PartitionState]) -> None:
        """Note that these partitions are about to leave the assignment."""

    def stop(self) -> None:
        """Change no window any more."""

    async def close(self) -> None:
        """Clean up after the last commit."""

    def describe_registry_outage(self) -> str | None:
        """Return why finished work waits for the schema registry, if it does."""
