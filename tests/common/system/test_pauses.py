"""The time between a backup and its restore does not count towards a retention."""

import pytest

from ottla.common.system.pauses import Pause, extend_retention

PAUSES = [Pause(100, 1000), Pause(1010, 2000)]


@pytest.mark.parametrize(
    ("written_ms", "expires_ms"),
    [(90, 2030), (60, 2000), (1005, 2045), (2100, 2150)],
    ids=["before both", "at its limit", "between them", "after them"],
)
def test_a_record_gets_its_whole_retention_outside_the_pauses(written_ms, expires_ms):
    first_expired = next(now for now in range(2000, 3000) if now - written_ms > extend_retention(50, now, PAUSES))
    assert first_expired == expires_ms + 1


def test_an_unlimited_retention_stays_unlimited():
    assert extend_retention(-1, 2000, PAUSES) == -1
