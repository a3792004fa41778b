"""The record filter finds what a person knows or sees."""

import pytest

from ottla.toolkit.search.matching import TextFilter

RECORD = rb'{"id":7, "name":"M\u00fcller \ud83d\ude00","url":"a\/b","tags":[1,2],"path":"C:\\new"}'


@pytest.mark.parametrize(
    "text", ["MÜLLER 😀", "Mu\u0308ller", r"M\u00fc", '"id": 7,"name": "Mü', "a/b", "[ 1,  2 ]", r"C:\new"]
)
def test_json_matches_in_every_spelling(text):
    assert TextFilter(text).matches(RECORD)


@pytest.mark.parametrize("text", ["Muller", '"id": 8', "na me", "69 64"])
def test_other_text_does_not_match(text):
    assert not TextFilter(text).matches(RECORD)


def test_binary_data_matches_as_displayed():
    assert TextFilter("ff 00").matches(b"\x01\xff\x00")
