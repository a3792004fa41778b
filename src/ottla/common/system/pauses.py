"""The times between a backup and its restore, during which stored records do not age.

Suppose that a topic keeps records for seven days, and a backup is restored after a month. By the clock, all its records
have expired, although nobody could read them meanwhile. So that month is a *pause*, and does not count: a record that
was two days old at the backup still has five days left.
"""

from collections.abc import Sequence
from typing import NamedTuple


class Pause(NamedTuple):
    """From a backup to the first start after its restore, in epoch milliseconds."""

    start_ms: int
    end_ms: int


def extend_retention(retention_ms: int, now_ms: int, pauses: Sequence[Pause]) -> int:
    """Return the age by the clock that a record may have, so that it gets `retention_ms` outside the `pauses`.

    The pauses must be in order. A negative retention is unlimited, and stays so.
    """
    if retention_ms < 0:
        return retention_ms
    for pause in reversed(pauses):
        if now_ms - retention_ms <= pause.end_ms:  # the retention reaches back into this pause
            retention_ms += pause.end_ms - pause.start_ms
    return retention_ms
