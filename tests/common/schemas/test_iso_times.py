"""Spellings that Python's `fromisoformat` would read as another time than was meant."""

from datetime import datetime, time

import pytest

from ottla.common.schemas.iso_times import parse_iso


@pytest.mark.parametrize(
    ("kind", "pattern"),
    [(time, "HH:00"), (time, "THH:00:00.0"), (time, "THH"), (time, "THH00"), (datetime, "2026-01-31THH:00:00Z")],
)
def test_the_last_hour_of_a_day_is_23(kind, pattern):
    assert parse_iso(kind, pattern.replace("HH", "23"))[0].hour == 23
    with pytest.raises(ValueError, match="24"):
        parse_iso(kind, pattern.replace("HH", "24"))
