"""A time in the wrong unit is refused on the command line, and draws a warning from the client."""

from datetime import UTC, datetime

import pytest

from ottla.client import TopicPartition, sync
from ottla.common.inputs.times import ExactTime, InvalidTime, as_instant, parse_time

NOW_MS = 1_777_896_000_000
SECONDS = NOW_MS // 1000


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (SECONDS, f"looks like seconds; use milliseconds, {NOW_MS}; write a date as 2026-05-04"),
        (SECONDS * 10**6, f"looks like microseconds; use milliseconds, {NOW_MS}"),
        (SECONDS * 10**9, f"looks like nanoseconds; use milliseconds, {NOW_MS}"),
        *((digits, "looks like a date") for digits in (2026, 202612, 20261226, 202612261200, 20261226120000)),
        *((digits, "looks like a date") for digits in (26122026, 12262026, "01022026", 261220261200, 261226, 122626)),
        ("04052026093000", "looks like a date"),
        *((digits, "looks like a date") for digits in (199912261200, 19991226120000)),
        ("yesterday", "is not a time"),
        ("2026-05-04T12:00[Europe/Paris]", "is not a time"),
        (NOW_MS * 10, "implausible"),
        (NOW_MS // 100, "implausible"),
    ],
)
def test_an_implausible_time_is_refused(text, reason):
    with pytest.raises(InvalidTime, match=reason):
        parse_time(str(text), NOW_MS)


@pytest.mark.parametrize(
    "number",
    [
        0,
        25,
        2000,
        60_000,
        120_000,
        250_000,
        10_102_000,
        10**12,
        NOW_MS,
        1_901_011_234_567,
        4_102_444_800_000,
        2**63 - 1,
    ],
)
def test_milliseconds_are_accepted(number):
    assert parse_time(str(number), NOW_MS) == number


@pytest.mark.parametrize(
    ("text", "expected_ms"),
    [("0001-01-01T00:00:00", 0), ("9999-12-31", 253_402_214_400_000), ("253402300800000", 253_402_300_800_000)],
)
def test_the_ends_of_the_calendar_mean_no_limit(text, expected_ms):
    assert parse_time(text, NOW_MS) == expected_ms


@pytest.mark.parametrize(
    "text",
    [
        "2026-05-04T12:00",
        "2026-05-04 12:00:00 UTC",
        "2026-05-04t12z",
        "20260504T120000.0001",
        "2026-05-04T14:00:00+02:00[Europe/Paris]",
    ],
)
def test_options_and_filters_read_a_time_alike(text):
    assert parse_time(text, 0) == as_instant(text)[0] * 1000 == NOW_MS


@pytest.mark.parametrize(
    ("text", "ago_ms"),
    [("-90s", 90_000), ("-1d", 86_400_000), ("2026-05-04", 43_200_000)],
)
def test_options_also_take_ages_and_dates(text, ago_ms):
    assert parse_time(text, NOW_MS) == NOW_MS - ago_ms


@pytest.mark.parametrize("year", [226, 1026, 3000])
def test_a_date_in_a_distant_year_is_accepted_with_a_warning(caplog, year):
    assert parse_time(f"{year:04}-12-26", NOW_MS) == max(datetime(year, 12, 26, tzinfo=UTC).timestamp() * 1000, 0)
    assert f"in the year {year}" in caplog.text


def test_a_lookup_by_a_doubtful_time_works_and_warns(ottla_broker, caplog):
    partition, stored = TopicPartition("t", 0), [20261226, SECONDS, 202612261200]
    for timestamp_ms in stored:
        ottla_broker.produce("t", b"v", timestamp_ms=timestamp_ms)
    with sync.Admin(ottla_broker.address) as admin, sync.Consumer(ottla_broker.address) as consumer:
        consumer.assign([partition])

        def look_up(timestamp_ms):
            caplog.clear()
            consumer.seek_to_time(timestamp_ms)
            found = (lookup({partition: timestamp_ms}) for lookup in (admin.list_offsets, consumer.offsets_for_times))
            offsets = {consumer.position(partition), *(one[partition].offset for one in found)}
            return offsets, caplog.text.count("pass it as ottla.times.ExactTime")

        for offset, timestamp_ms in enumerate(stored):
            assert look_up(timestamp_ms) == look_up(float(timestamp_ms)) == ({offset}, 3)
            assert look_up(ExactTime(timestamp_ms)) == ({offset}, 0)
        assert look_up(60_000) == ({0}, 0)
        assert look_up(parse_time("1970-01-21", NOW_MS)) == ({1}, 0)
