"""The definition of consumer lag, shared by the clients, the command line, the console and the metrics."""

from collections.abc import Iterable


def partition_lag(position: int, log_start: int, high_watermark: int, unfinished: int | None = None) -> int:
    """Return the number of retained offsets from `position` on.

    `unfinished` is a share coordinator's count. It omits the records finished out of order, but still includes deleted
    ones until the group's next fetch, so the smaller number applies.
    """
    retained = max(0, high_watermark - max(position, log_start))
    return retained if unfinished is None else min(retained, unfinished)


def sum_lags(lags: Iterable[int | None]) -> int | None:
    """Return the sum, or None if there is no lag to add or one is unknown: a partial sum would look like progress."""
    parts = list(lags)
    return None if not parts or None in parts else sum(filter(None, parts))
