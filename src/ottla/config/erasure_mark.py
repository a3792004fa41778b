"""The temporary topic settings of `ottla topics erase`, which an unusual `max.compaction.lag.ms` marks as such."""

from __future__ import annotations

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
ROLL_MS: Final = 1000
"""Under either, a record starts a new segment if it is this much later than the active segment's first one."""
GROUP_PREFIX: Final = "ottla-erase-"
"""With the topic's name, the id of the group that has the saved values."""


def is_temporary(overrides: Mapping[str, str | None]) -> bool:
    """Whether an erasure has set these overrides of a topic."""
    has_all = all(name in overrides for name in NAMES)
    return has_all and overrides[MAX_LAG] in (NOTHING_SAVED[MAX_LAG], OWN_SAVED[MAX_LAG])
