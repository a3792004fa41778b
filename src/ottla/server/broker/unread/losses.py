"""`Losses`: counts and logs the records that groups have missed.

Once unread records are deleted, or a group's offsets expire, the group's lag no longer shows those records. Without a
report, nobody would learn that they were never processed.

A loss is counted at once with `add`, and the metric shows it from then on. It is logged later, by `report`, so that one
warning sums up all partitions of a topic. An abandoned group misses more records in every pass of retention, so the
pauses between its warnings grow. Each warning gives the count since the previous one, and no record is left out.
"""

import logging
import math
from dataclasses import dataclass
from typing import Final, NamedTuple

from ottla.common.clock import Clock
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.server.broker.runtime.empty_offsets import EmptyOffsets

OFFSET_EXPIRY: Final = "offsets.retention.minutes"
TRIM: Final = "DeleteRecords"
PAUSES_SECONDS: Final = (60, 3_600, 86_400)
"""The least time until a loss is logged again, after its first, its second and each later warning."""
KEPT_SECONDS: Final = 86_400
"""How long a tally is kept after its last record. No pause is longer, so a tally is logged before it is dropped."""
UNKNOWN_PAUSE_SECONDS: Final = 3_600
"""The least time between two warnings that a loss could not be counted."""

_log = logging.getLogger(__name__)


class Loss(NamedTuple):
    """Who has missed records, and why. These are also the labels of the metric."""

    group_id: str
    topic: str
    cause: str
    """The name of the setting whose limit was reached, or `TRIM`."""


@dataclass(slots=True)
class LossTally:
    """The count of one `Loss`. Its deadlines are monotonic seconds."""

    since_ms: int
    """When the first record was counted."""
    records: int = 0
    unlogged_records: int = 0
    """The records that were added since the last warning."""
    is_exact: bool = True
    """False if `unlogged_records` includes offsets that were not inspected, and so may hold no record."""
    warning_count: int = 0
    quiet_until: float = -math.inf
    kept_until: float = math.inf


class Losses:
    def __init__(self, clock: Clock) -> None:
        self.tallies: dict[Loss, LossTally] = {}
        self._clock = clock
        self._unknown_quiet_until = -math.inf

    def add(self, loss: Loss, missed: range, inspection: EmptyOffsets) -> None:
        """Count the records among the `missed` offsets of one partition. The warning follows in `report`."""
        count = inspection.count_records(missed)
        if count == 0:
            return
        tally = self.tallies.setdefault(loss, LossTally(self._clock.wall_ms()))
        tally.records += count
        tally.unlogged_records += count
        if not inspection.has_inspected(missed):
            tally.is_exact = False
        tally.kept_until = self._clock.monotonic() + KEPT_SECONDS

    def note_unknown(self, topic: str, cause: str) -> None:
        """Warn that a loss can be neither counted nor ruled out."""
        if self._clock.monotonic() >= self._unknown_quiet_until:
            self._unknown_quiet_until = self._clock.monotonic() + UNKNOWN_PAUSE_SECONDS
            _log.warning(
                "cannot tell whether a group has missed records of %s due to %s, because a coordinator or leader is "
                "unavailable; other topics may be affected too",
                topic,
                cause,
            )

    def report(self, *, is_final: bool = False) -> None:
        """Log the sums whose pause is over, or all of them at shutdown, and drop old tallies."""
        now = self._clock.monotonic()
        for loss, tally in list(self.tallies.items()):
            may_log = is_final or now >= tally.quiet_until
            if tally.unlogged_records and may_log:
                _warn(loss, tally)
                _begin_pause(tally, now)
            elif now >= tally.kept_until:
                del self.tallies[loss]


def _begin_pause(tally: LossTally, now: float) -> None:
    """Note that a tally has just been logged."""
    pause_index = min(tally.warning_count, len(PAUSES_SECONDS) - 1)
    tally.quiet_until = now + PAUSES_SECONDS[pause_index]
    tally.warning_count += 1
    tally.unlogged_records = 0
    tally.is_exact = True


def _warn(loss: Loss, tally: LossTally) -> None:
    count = str(tally.unlogged_records) if tally.is_exact else f"up to {tally.unlogged_records}"
    event = "its offsets have expired" if loss.cause == OFFSET_EXPIRY else "they were deleted"
    if loss.cause in (OFFSET_EXPIRY, "retention.ms"):
        remedy = f"add the group to the topic's {REQUIRED_GROUPS}"
    elif loss.cause == TRIM:
        remedy = "trim only the records that the group has read"
    else:
        remedy = "raise that limit"
    _log.warning(
        "group %r has not read %s record(s) of %s, and %s due to %s; to prevent this, %s",
        loss.group_id,
        count,
        loss.topic,
        event,
        loss.cause,
        remedy,
    )
