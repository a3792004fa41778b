"""From values to bytes and back; None stays a tombstone wherever a producer or a consumer uses these."""

import json

import pytest

from ottla.client.serializers import (
    as_bytes,
    deserialize_json,
    deserialize_text,
    serialize_json,
    serialize_text,
)


def test_text_and_json_round_trip() -> None:
    assert deserialize_text(serialize_text("grüße")) == "grüße"
    assert serialize_json({"b": ["ü", None]}) == '{"b":["ü",null]}'.encode()
    assert deserialize_json(serialize_json({"b": ["ü", None]})) == {"b": ["ü", None]}


def outcome(function, data):
    try:
        return repr(function(data))
    except ValueError as error:
        return type(error), str(error)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32-le", None])
def test_json_is_decoded_or_refused_as_by_the_standard_library(encoding):
    valid = ["1", "12", '"ü"', ' {"a": [1.5, null]}\r\n', "NaN", "1e999", '"\ud800"', str(2**70)]
    invalid = ["", " ", "1 2", "{}x", " [1,", "\f1", "1\N{NO-BREAK SPACE}", '"\n"', "1\0"]
    for text in valid + invalid:
        data = text.encode(encoding, "surrogatepass") if encoding else text
        assert outcome(deserialize_json, data) == outcome(json.loads, data)


def test_without_a_serializer_bytes_and_text_pass() -> None:
    assert [as_bytes(value) for value in (b"a", "ü", bytearray(b"c"), memoryview(b"d"))] == [
        b"a",
        "ü".encode(),
        b"c",
        b"d",
    ]
    with pytest.raises(TypeError, match="give the producer a serializer"):
        as_bytes(5)  # type: ignore[arg-type]


def test_invalid_text_and_json_raise() -> None:
    with pytest.raises(UnicodeDecodeError):
        deserialize_text(b"\xff")
    with pytest.raises(ValueError, match="Expecting value"):
        deserialize_json(b"no")


@pytest.mark.parametrize("value", [[float("nan")], {"a": float("inf")}, {"counts": {1: 2, "1": 3}}])
def test_json_refuses_what_a_reader_would_not_get(value):
    with pytest.raises(ValueError, match=r"not JSON compliant|duplicate field"):
        serialize_json(value)
    assert serialize_json({1: 2, "2": 3}) == b'{"1":2,"2":3}'
