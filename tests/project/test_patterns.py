"""The source's regular expressions mean the same on every supported Python."""

import re

import pytest

from tests.support.pages import ROOT

POSSESSIVE_GROUP = re.compile(r"(?<!\\)\)(?:[*+?]|\{[\d,]+\})\+")


@pytest.mark.slow
def test_only_atomic_groups_are_repeated_possessively():
    """Python 3.11.2 continues where the last attempt of `(?:...)++` has failed. `(?>...)++` restores the position."""
    lines = [line for file in (ROOT / "src/ottla").rglob("*.py") for line in file.read_text("utf-8").splitlines()]
    assert [line for line in lines if len(POSSESSIVE_GROUP.findall(line)) > line.count("(?>")] == []
