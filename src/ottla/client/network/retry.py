"""Retry policy: which errors are retried, and exponential backoff with 20% jitter (KIP-580)."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Final

from ottla.errors import (
    IllegalSaslState,
    InvalidMetadataError,
    KafkaError,
    SaslAuthenticationFailed,
    UnknownLeaderEpoch,
    UnknownTopicId,
    UnsupportedSaslMechanism,
)

JITTER: Final = 0.2
REFUSED_LOGIN: Final = (SaslAuthenticationFailed, UnsupportedSaslMechanism, IllegalSaslState)
"""These fail the call that needed the connection, but never the client: credentials and identity providers recover."""


@dataclass(frozen=True, slots=True)
class Backoff:
    """Delays that double from `initial_ms` up to `maximum_ms`."""

    initial_ms: int
    maximum_ms: int

    def delay_seconds(self, failures: int, random: Callable[[], float]) -> float:
        """Return the delay after `failures` consecutive failures (at least 1). `random` returns values in [0, 1)."""
        planned_ms = min(self.initial_ms * 2.0 ** min(failures - 1, 30), float(self.maximum_ms))
        spread = 1.0 + JITTER * (2.0 * random() - 1.0)
        return min(planned_ms * spread, float(self.maximum_ms)) / 1000.0


class Reaction(Enum):
    """What a client does about an error."""

    RETRY = "retry"
    REFRESH = "refresh metadata, then retry"
    GIVE_UP = "give up"


def reaction_to(error: KafkaError) -> Reaction:
    """Classify a broker or connection error.

    An unknown leader epoch usually means that the broker lags, but the cached epoch may also be a deleted topic's.
    """
    if isinstance(error, InvalidMetadataError | UnknownTopicId | UnknownLeaderEpoch):
        return Reaction.REFRESH
    return Reaction.RETRY if error.retriable else Reaction.GIVE_UP
