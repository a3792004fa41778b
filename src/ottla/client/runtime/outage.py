"""A run of failures, from which `Consumer.status` tells a lasting problem from a passing one. No I/O.

Only failures count, and never a wait. One lost connection that is followed by a long poll, or by a slow response, is
therefore no problem however long that takes.
"""

import asyncio
from typing import Final, NamedTuple

from ottla.client.errors import ClientClosed, silent_seconds_before
from ottla.errors import CorruptMessage, KafkaError

LASTING_SECONDS: Final = 10.0
"""Failures must span this time. A restart of a broker or a change of leader is usually over sooner."""


class Outage(NamedTuple):
    """The failures of one operation since its last success, with loop times."""

    began_at: float
    failed_at: float
    reason: str
    """The latest error."""
    is_permanent: bool = False
    """Whether no retry will cure that error."""

    @property
    def is_lasting(self) -> bool:
        return self.is_permanent or self.failed_at - self.began_at >= LASTING_SECONDS

    def after(self, earlier: Outage | None) -> Outage:
        """Return this failure as the continuation of earlier ones."""
        return self if earlier is None else self._replace(began_at=earlier.began_at)


def outage_from(error: KafkaError) -> Outage:
    """Return the failure of a request that has just ended. After a timeout, it began when the broker fell silent."""
    now = asyncio.get_running_loop().time()
    return Outage(now - silent_seconds_before(error), now, str(error), is_permanent=not error.retriable)


def is_outage(error: KafkaError) -> bool:
    """Return whether waiting may cure an error of a poll. Kafka also counts corruption as retriable."""
    return error.retriable and not isinstance(error, CorruptMessage | ClientClosed)
