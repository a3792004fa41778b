"""`GivenUp`: counts and logs the records that share groups give up, since their lag no longer shows them.

A record is given up when its last delivery ends with a release, a lock timeout or a closed session. The first ones of a
group and topic are logged at once, and later ones in a sum once a minute.
"""

import logging
from dataclasses import dataclass
from functools import partial
from typing import Final

from ottla.common.clock import Clock, Timer, Timers
from ottla.common.config.group_settings import DEAD_LETTER_TOPIC
from ottla.model import TopicPartition
from ottla.server.broker.runtime.share_state import ARCHIVING, StateRun

INTERVAL_SECONDS: Final = 60.0
KEPT_SECONDS: Final = 86_400.0
"""How long a tally outlasts its last record. That bounds them, although groups and topics come and go."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Tally:
    """The numbers of records of one group and topic."""

    since_ms: int
    """When the first record was counted."""
    exhausted: int = 0
    """Those that have reached the delivery limit."""
    discarded: int = 0
    """Those that got no dead letter from the broker, although they reached the limit or one was due."""
    unlogged: int = 0
    unlogged_discarded: int = 0
    first_unlogged: str = ""
    is_quiet: bool = True
    """Whether a whole interval has passed without a line in the log."""
    timer: Timer | None = None


class GivenUp:
    def __init__(self, timers: Timers, clock: Clock) -> None:
        self.tallies: dict[tuple[str, str], Tally] = {}
        """By group and topic."""
        self._timers = timers
        self._clock = clock

    def note_exhausted(self, group_id: str, partition: TopicPartition, runs: list[StateRun]) -> None:
        """Note records that have just reached the delivery limit. Those that are `ARCHIVING` await a dead letter."""
        key = (group_id, partition.topic)
        tally = self.tallies.setdefault(key, Tally(self._clock.wall_ms()))
        if not tally.unlogged:
            tally.first_unlogged = f"{partition}@{runs[0].first_offset}"
        for run in runs:
            count = run.last_offset - run.first_offset + 1
            tally.exhausted += count
            tally.unlogged += count
            if run.delivery_state != ARCHIVING:
                tally.discarded += count
                tally.unlogged_discarded += count
        if tally.is_quiet:
            self._begin_interval(key)

    def note_without_letters(self, group_id: str, topic: str, count: int) -> None:
        """Count records that still awaited their dead letters when the group gave up its dead letter topic."""
        key = (group_id, topic)
        tally = self.tallies.setdefault(key, Tally(self._clock.wall_ms()))
        tally.discarded += count
        if tally.is_quiet:
            self._begin_interval(key)

    def close(self) -> None:
        for key, tally in self.tallies.items():
            self._log_sum(key)
            if tally.timer is not None:
                tally.timer.cancel()

    def _begin_interval(self, key: tuple[str, str]) -> None:
        """Log what has gathered. If there is nothing, the next record is logged at once."""
        tally = self.tallies[key]
        tally.is_quiet = not tally.unlogged
        self._log_sum(key)
        if tally.timer is not None:
            tally.timer.cancel()
        seconds, action = (KEPT_SECONDS, self._forget) if tally.is_quiet else (INTERVAL_SECONDS, self._begin_interval)
        tally.timer = self._timers.call_at(self._clock.monotonic() + seconds, partial(action, key))

    def _forget(self, key: tuple[str, str]) -> None:
        del self.tallies[key]

    def _log_sum(self, key: tuple[str, str]) -> None:
        (group_id, topic), tally = key, self.tallies[key]
        if not tally.unlogged:
            return
        fate = "they go to its dead letter topic"
        if tally.unlogged_discarded:
            fate = (
                f"the broker has saved no copy of {tally.unlogged_discarded} of them, because the group has no "
                f"{DEAD_LETTER_TOPIC}. Workers with Ottla's client save their own dead letters, which you can replay"
            )
        _log.warning(
            "share group %r has given up %d record(s) of %s at the delivery limit, starting with %s; %s",
            group_id,
            tally.unlogged,
            topic,
            tally.first_unlogged,
            fate,
        )
        tally.unlogged = tally.unlogged_discarded = 0
