"""Logs that records are refused for their timestamps, which clients often show only as an error code.

If the broker's clock is wrong, every batch is refused, so each topic is named once a minute, and only a few of them.
"""

import logging
from typing import Final

from ottla.common.clock import Clock
from ottla.errors import InvalidTimestamp, RecordValidationFailed
from ottla.model import TopicPartition

INTERVAL_SECONDS: Final = 60.0
MAX_TOPICS: Final = 10

_log = logging.getLogger(__name__)


class RefusedTimes:
    """The topics that were named in the current interval."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._topics: set[str] = set()
        self._interval_ends = float("-inf")

    def note(self, partition: TopicPartition, error: RecordValidationFailed) -> None:
        if error.code != InvalidTimestamp.code:
            return
        now = self._clock.monotonic()
        if now >= self._interval_ends:
            self._topics.clear()
            self._interval_ends = now + INTERVAL_SECONDS
        if partition.topic in self._topics or len(self._topics) == MAX_TOPICS:
            return
        self._topics.add(partition.topic)
        _log.warning(
            "%s refuses records for their timestamps (%s); compare the clocks of this broker and the producer, or see "
            "the topic's message.timestamp.after.max.ms and message.timestamp.before.max.ms",
            partition,
            "; ".join(str(reason) for _, reason in error.record_errors[:1]),
        )
