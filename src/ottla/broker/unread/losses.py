"""`Losses`: counts and logs the records that groups have missed, since their lag no longer shows them."""

from __future__ import annotations

import logging
import math
from dataclasses import dataclass
from typing import Final, NamedTuple

from ottla.broker.runtime.record_gaps import RecordGaps
from ottla.clock import Clock
from ottla.config.topic_settings import REQUIRED_GROUPS

OFFSET_EXPIRY: Final = "offsets.retention.minutes"
TRIM: Final = "DeleteRecords"
PAUSES_SECONDS: Final = (60, 3_600, 86_400)
"""The least time until a loss is logged again, after its first, its second and each later warning.

The pauses grow because an abandoned group misses more records at every retention check.
"""
KEPT_SECONDS: Final = 86_400
"""How long a tally is kept after a missed record was last added to it."""
UNKNOWN_PAUSE_SECONDS: Final = 3_600

_log = logging.getLogger(__name__)


class Loss(NamedTuple):
    group_id: str
    topic: str
    cause: str
    """The name of the setting whose limit was reached, or `TRIM`."""


@dataclass(slots=True)
class LossTally:
    records: int = 0
    unlogged: int = 0
    is_exact: bool = True
    """False if `unlogged` includes offsets that were not inspected."""
    warnings: int = 0
    quiet_until: float = -math.inf
    kept_until: float = math.inf


class Losses:
    def __init__(self, clock: Clock) -> None:
        self.tallies: dict[Loss, LossTally] = {}
        self._clock = clock
        self._unknown_quiet_until = -math.inf

    def add(self, loss: Loss, offsets: range, gaps: RecordGaps) -> None:
        """Count the records among these offsets of one partition. The warning follows in `report`."""
        if count := gaps.count_records(offsets):
            tally = self.tallies.setdefault(loss, LossTally())
            tally.records += count
            tally.unlogged += count
            tally.is_exact &= gaps.covers(offsets)
            tally.kept_until = self._clock.monotonic() + KEPT_SECONDS

    def note_unknown(self, topic: str, cause: str) -> None:
        """Warn that a loss can be neither counted nor ruled out."""
        if self._clock.monotonic() >= self._unknown_quiet_until:
            self._unknown_quiet_until = self._clock.monotonic() + UNKNOWN_PAUSE_SECONDS
            _log.warning(
                "cannot tell whether a group has missed records of %s due to %s, because a coordinator or leader is "
                "unavailable or runs an earlier release; other topics may be affected too",
                *(topic, cause),
            )

    def report(self, *, is_final: bool = False) -> None:
        """Log the sums whose pause is over, or all of them at shutdown, and drop old tallies."""
        now = self._clock.monotonic()
        for loss, tally in list(self.tallies.items()):
            if tally.unlogged and (is_final or now >= tally.quiet_until):
                _warn(loss, str(tally.unlogged) if tally.is_exact else f"up to {tally.unlogged}")
                tally.quiet_until = now + PAUSES_SECONDS[min(tally.warnings, len(PAUSES_SECONDS) - 1)]
                tally.warnings += 1
                tally.unlogged, tally.is_exact = 0, True
            elif now >= tally.kept_until:
                del self.tallies[loss]


def _warn(loss: Loss, count: str) -> None:
    event = "its offsets have expired" if loss.cause == OFFSET_EXPIRY else "they were deleted"
    if loss.cause in (OFFSET_EXPIRY, "retention.ms"):
        remedy = f"add the group to the topic's {REQUIRED_GROUPS}"
    elif loss.cause == TRIM:
        remedy = "trim only the records that the group has read"
    else:
        remedy = "raise that limit"
    _log.warning(
        "group %r has not read %s record(s) of %s, and %s due to %s; to prevent this, %s",
        *(loss.group_id, count, loss.topic, event, loss.cause, remedy),
    )
