"""What `Consumer.status` and `ShareConsumer.status` return."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from ottla.model import TopicPartition

PROBLEM_KINDS: Final = ("stopped", "membership", "fetch", "commit", "registry", "handler", "dead_letters")


@dataclass(frozen=True, slots=True)
class ConsumerPartitionStatus:
    """The progress in one assigned partition.

    Attributes:
        lag: As `Consumer.lag` returns it, but None while the partition cannot be read, since its end is then unknown.
        pending_records: The records that `process` has read and not finished.
        oldest_pending_seconds: The time since the oldest of them was read, or 0 if there is none.
    """

    lag: int | None
    pending_records: int
    oldest_pending_seconds: float


@dataclass(frozen=True, slots=True)
class ConsumerStatus:
    """A consumer's state at one moment, for health checks and metrics.

    Attributes:
        membership: "member"; "joining" before it has joined or after a removal; "unconfirmed" if it has partitions that
            the group may have taken away, so that `process` starts no record; or "none" without a subscription.
        seconds_since_contact: The time since the coordinator last confirmed the membership, or without a subscription
            since a leader last responded. None before the first.
        seconds_since_commit: The time since the last successful commit, or None before the first. A consumer that makes
            no progress commits rarely or never. For a `ShareConsumer`, an acknowledgement counts as a commit.
        partitions: The assigned partitions.
        problems: What keeps the consumer from doing its job, as a sentence for each kind: it is "stopped", lacks its
            "membership", or keeps failing in a "fetch", a "commit", the schema "registry" or a "handler", or has
            stored a long run of "dead_letters". A slow handler or broker is no problem.
        dead_letters: How many records `DeadLetters` has stored for this consumer.
    """

    membership: str
    seconds_since_contact: float | None
    seconds_since_commit: float | None
    partitions: Mapping[TopicPartition, ConsumerPartitionStatus]
    problems: Mapping[str, str] = field(default_factory=dict)
    dead_letters: int = 0

    @property
    def is_healthy(self) -> bool:
        """Whether the consumer has no problem."""
        return not self.problems
