"""Record contents are shown faithfully."""

import pytest

from ottla.server.console.formats import PREVIEW_BYTES, content, number, preview, size


def test_json_view_changes_only_whitespace():
    shown = content(rb'{"a":1.10,"a":[9007199254740993,{}],"b":"x\",{ "}', "auto")
    assert shown.text == '{\n  "a": 1.10,\n  "a": [\n    9007199254740993,\n    {}\n  ],\n  "b": "x\\",{ "\n}'


def test_only_escapes_of_visible_characters_are_resolved():
    data = rb'["M\u00fcller \uD83D\uDE00", "\\u00fc \u0022 \u202e \ud83d"]'
    expected = ["Müller 😀", r"\\u00fc \u0022 \u202e \ud83d"]
    assert preview(data).text.split('"')[1::2] == content(data, "auto").text.split('"')[1::2] == expected
    assert content(data, "text").text == data.decode()


@pytest.mark.parametrize(("data", "view"), [(None, "null"), (b"", "text"), (b"\0a", "hex"), (b"caf\xe9", "hex")])
def test_view_is_detected(data, view):
    assert content(data, "auto").view == preview(data).view == view


def test_deep_nesting_is_text():
    assert content(b"[" * 200_000, "json").view == "text"


def test_preview_may_end_inside_a_character():
    assert preview(b"a" + "é".encode() * PREVIEW_BYTES).view == "text"


def test_numbers_are_exact_and_unknown_is_not_zero():
    assert [number(None), number(0), number(2**53 + 1), size(1536)] == ["–", "0", "9,007,199,254,740,993", "1.5 KiB"]
