"""The temporary topic settings of `ottla topics erase`, which an unusual `max.compaction.lag.ms` marks as such."""

from collections.abc import Mapping
from typing import Final

MAX_LAG: Final = "max.compaction.lag.ms"
MIN_LAG: Final = "min.compaction.lag.ms"
DIRTY_RATIO: Final = "min.cleanable.dirty.ratio"
NAMES: Final = (MAX_LAG, MIN_LAG, DIRTY_RATIO)

NOTHING_SAVED: Final = {MAX_LAG: "997", MIN_LAG: "0", DIRTY_RATIO: "0.0"}
"""The temporary settings of a topic that had inherited all three."""
OWN_SAVED: Final = {**NOTHING_SAVED, MAX_LAG: "998"}
"""The temporary settings of a topic whose own values are saved."""
JITTER: Final = "segment.jitter.ms"
NO_JITTER: Final = "1"
"""Temporarily replaces a topic's jitter, which Kafka would subtract from the short lag, and then start a segment for
nearly every batch. It has the effect of 0, but can be told from a topic's own 0."""
ROLL_MS: Final = 1000
"""During an erasure, a record starts a new segment if it is this much later than the active segment's first one."""
GROUP_PREFIX: Final = "ottla-erase-"
"""With the topic's name, the id of the group that has the saved values."""


def is_temporary(overrides: Mapping[str, str | None]) -> bool:
    """Whether an erasure has set these overrides of a topic."""
    has_all = all(name in overrides for name in NAMES)
    return has_all and overrides[MAX_LAG] in (NOTHING_SAVED[MAX_LAG], OWN_SAVED[MAX_LAG])


def temporary_names(overrides: Mapping[str, str | None]) -> tuple[str, ...]:
    """Return the names of the overrides that an erasure has set."""
    if not is_temporary(overrides):
        return ()
    return (*NAMES, JITTER) if overrides.get(JITTER) == NO_JITTER else NAMES
