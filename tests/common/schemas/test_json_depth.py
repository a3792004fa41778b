"""`json` reads far deeper documents than our own code can walk, so depth needs a check of its own."""

import pytest

from ottla.client.registry import Schema
from ottla.common.schemas.json_text import InvalidJson, load_value
from ottla.toolkit.manage.schema_diff import readable_text


def nested(depth):
    return "[" * depth + "]" * depth


@pytest.mark.parametrize("depth", [1001, 20_000, 500_000])
@pytest.mark.parametrize("verbatim", [False, True])
def test_a_value_beyond_a_thousand_levels_is_refused(depth, verbatim):
    with pytest.raises(InvalidJson, match="nested too deeply"):
        load_value(nested(depth), verbatim=verbatim)


def test_a_wide_value_is_not_taken_for_a_deep_one():
    assert len(load_value(f"[{'[],' * 2000}{nested(999)}]")) == 2001


def test_a_very_deep_schema_is_not_indented():
    assert readable_text(Schema(nested(3000))) == nested(3000)
