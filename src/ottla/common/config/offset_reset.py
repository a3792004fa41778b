"""The auto.offset.reset policies of consumers and share groups."""

import re
from collections.abc import Callable
from typing import Final

from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP

NO_RESET: Final = "none"
BY_DURATION: Final = "by_duration:"
WORDS: Final = {"earliest": EARLIEST_TIMESTAMP, "latest": LATEST_TIMESTAMP}

_DURATION: Final = re.compile(
    r"P(?=.)(?:(?P<days>\d+)D)?(?:T(?=.)(?:(?P<hours>\d+)H)?(?:(?P<minutes>\d+)M)?(?:(?P<seconds>\d+(?:\.\d{0,9})?)S)?)?",
    re.IGNORECASE,
)
_UNITS_MS: Final = {"days": 86_400_000, "hours": 3_600_000, "minutes": 60_000, "seconds": 1_000}


class OffsetReset:
    """A parsed auto.offset.reset policy: earliest, latest, none or by_duration (KIP-1106)."""

    __slots__ = ("_duration_ms", "_policy", "_wall_ms")

    def __init__(self, text: str, wall_ms: Callable[[], int]) -> None:
        """`wall_ms` returns Unix time in milliseconds. Raises `ValueError` for an invalid policy."""
        self._policy = text
        self._wall_ms = wall_ms
        self._duration_ms: int | None = None
        if text.startswith(BY_DURATION):
            self._duration_ms = parse_duration_ms(text.removeprefix(BY_DURATION))
        elif text not in WORDS and text != NO_RESET:
            raise ValueError(
                f"auto_offset_reset {text!r} is invalid; expected earliest, latest, none or by_duration:P7D"
            )

    def timestamp_ms(self) -> int | None:
        """Return the timestamp for ListOffsets, or None if the policy is `none`."""
        if self._duration_ms is not None:
            return max(0, self._wall_ms() - self._duration_ms)
        return WORDS.get(self._policy)


def parse_duration_ms(text: str) -> int:
    """Return the milliseconds of an ISO 8601 duration in days, hours, minutes and seconds. Raises `ValueError`."""
    found = _DURATION.fullmatch(text.replace(",", "."))
    if found is None:
        raise ValueError(f"{text!r} is not an ISO 8601 duration such as P7D, PT1H30M or P1DT0.5S")
    return round(min(2**63, sum(float(found[unit] or 0) * unit_ms for unit, unit_ms in _UNITS_MS.items())))
