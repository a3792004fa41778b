"""Times, settings and headers as people give them."""

import click
import pytest

from ottla.cli.common.options import format_time, parse_headers, parse_settings

NOW_MS = 1_777_896_000_000


def test_times_are_written_in_utc() -> None:
    assert format_time(NOW_MS) == "2026-05-04T12:00:00.000Z"
    assert format_time(2**62) == str(2**62)


def test_settings_and_headers() -> None:
    assert parse_settings(["a=1", "b=x=y"]) == {"a": "1", "b": "x=y"}
    assert parse_headers(["a=1", "b", "a="]) == (("a", b"1"), ("b", None), ("a", b""))
    with pytest.raises(click.BadParameter):
        parse_settings(["a"])
    with pytest.raises(click.BadParameter):
        parse_headers(["=1"])
