"""The choice of a partition for records without a key (KIP-794). `ottla.client.partitioner` exports it."""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from itertools import accumulate

from mypy_extensions import mypyc_attr


def choose_partition(partitions: Sequence[int], waiting: Sequence[int], random: Callable[[], float]) -> int:
    """Pick a random partition, weighted by the longest queue plus one minus its own queue (KIP-794).

    Args:
        partitions: The candidates; not empty.
        waiting: The number of queued batches of each candidate.
        random: Returns values in [0, 1).

    Returns:
        One of `partitions`.
    """
    longest = max(waiting) + 1
    heights = list(accumulate(longest - queue for queue in waiting))
    return partitions[bisect_right(heights, int(random() * heights[-1]))]


@mypyc_attr(allow_interpreted_subclasses=True)
class StickyChoice:
    """The current partition for a topic's keyless records.

    Args:
        stick_bytes: How much to send before switching partitions.
        random: Returns values in [0, 1).
    """

    __slots__ = ("_given_bytes", "_random", "_stick_bytes", "partition")

    def __init__(self, stick_bytes: int, random: Callable[[], float]) -> None:
        self.partition = -1
        self._given_bytes = 0
        self._stick_bytes = stick_bytes
        self._random = random

    def draw(self, partitions: Sequence[int], waiting: Sequence[int]) -> int:
        """Pick a new partition.

        Args:
            partitions: The candidates; not empty.
            waiting: The number of queued batches of each candidate.

        Returns:
            The new partition.
        """
        self._given_bytes = 0
        self.partition = choose_partition(partitions, waiting, self._random)
        return self.partition

    def count(self, size_bytes: int, *, batch_is_full: bool) -> bool:
        """Count bytes sent to the current partition.

        Args:
            size_bytes: The record's size.
            batch_is_full: If False, the switch is postponed up to twice `stick_bytes` to avoid small batches.

        Returns:
            True if it is time to call `draw`.
        """
        self._given_bytes += size_bytes
        given = self._given_bytes
        return given >= self._stick_bytes and (batch_is_full or given >= 2 * self._stick_bytes)
