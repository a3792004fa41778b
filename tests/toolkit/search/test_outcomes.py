"""A record matches, does not match, or could not be examined."""

import asyncio
import json

import msgpack
import pytest

from ottla.common.records.record import Record
from ottla.toolkit.search import connect_types, fields, wrappers
from ottla.toolkit.search.decoding import Decoder
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.fields import Fields
from ottla.toolkit.search.filtering import RecordFilter
from ottla.toolkit.search.parts import Part

DEEP = b"[" * 1_000_000 + b"]" * 1_000_000
DATES = {"type": "array", "items": {"name": "io.debezium.time.Date"}}
DECIMAL = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "5000"}}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    for module, name in ((fields, "PARSED_VALUES"), (wrappers, "PARSED_VALUES"), (wrappers, "PACKED_BYTES")):
        monkeypatch.setattr(module, f"MAX_{name}", 200)
    monkeypatch.setattr(connect_types, "MAX_VALUES", 50)


def envelope(payload, schema=None):
    return json.dumps({"schema": schema, "payload": payload}).encode()


def outcome(value, where="", text="", *, is_bounded=True):
    async def examine():
        parts = await Decoder(is_bounded=is_bounded).decode(Record(0, 0, b"k", value))
        return await RecordFilter(text, "", where).examine(Fields(*parts, (), is_bounded))

    try:
        return asyncio.run(examine())
    except Unexaminable as error:
        return str(error)


@pytest.mark.parametrize(
    ("value", "where"),
    [
        (json.dumps({"id": 1, "all": [0] * 300}).encode(), "id = 1"),
        (envelope({"id": 1, "all": [0] * 300}), "id = 1"),
        (msgpack.packb({"id": 1, "text": "x" * 300}), "id = 1"),
        (envelope([1] * 60, DATES), "value = 1970-01-02"),
    ],
    ids=range(4),
)
def test_what_exceeds_a_limit_of_the_console_is_left_to_consume(value, where):
    assert "use ottla consume" in outcome(value, where)
    assert outcome(value, where, is_bounded=False) is True


@pytest.mark.parametrize(
    ("value", "where", "reason"),
    [
        (b'{"id": 1, "a": %b}' % DEEP, "id = 1", "too deeply"),
        (b'{"schema": null, "payload": {"id": 1, "a": %b}}' % DEEP, "id = 1", "too deeply"),
        (b"\x82\xa2id\x01\xa1a" + b"\x91" * 5000 + b"\0", "id = 1", "too deeply"),
        (b'{"id": 1, "a": 1e99999999999999999999}', "id != 2", "exponent"),
        (envelope("AQ==", DECIMAL), "value > 0", "digits"),
        (b"\0\0\0\0\1\2", "id = 1", "seems to have a schema"),
        (b'{"at": 1772359200000}', "at > 2026-01-01", "is a number"),
    ],
    ids=range(7),
)
def test_what_no_search_can_examine(value, where, reason):
    assert reason in outcome(value, where, is_bounded=False)


@pytest.mark.parametrize("text", ["1," * 300, '\\",[{' * 300, "x" * 5_000_000], ids=range(3))
def test_the_contents_of_a_string_are_no_limit(text):
    assert outcome(envelope({"id": 1, "text": text}), "id = 1") is True


def test_a_record_is_unexamined_only_if_the_answer_depends_on_it():
    value = json.dumps([0] * 300).encode()
    assert outcome(value, "id = 1 or key = k") is True
    assert outcome(value, "id = 1 and key = other") is False
    assert outcome(value, "id = 1", text="absent") is False
    for where in ("id = 1 and key = k", "key = other or id != 1"):
        assert "more than 200 values" in outcome(value, where)


def test_text_that_is_not_found_in_an_undecoded_part_may_be_there():
    raw, plain, number = Part(b"abc", problem="why"), Part(b"x"), Part(b"\0", problem="why", is_mismatch=True)
    assert RecordFilter("b").matches(Fields(plain, raw, ()))
    assert not RecordFilter("z", "key").matches(Fields(plain, raw, ()))
    assert not RecordFilter("z").matches(Fields(number, plain, ()))
    for key, value in ((plain, raw), (raw, plain), (plain, number)):
        with pytest.raises(Unexaminable, match="why"):
            RecordFilter("z").matches(Fields(key, value, ()))


def test_the_console_limits_the_time_for_one_record(monkeypatch):
    monkeypatch.setattr(fields, "MAX_SECONDS", -1)
    assert "conditions take more than" in outcome(b'{"id": 1}', "id = 1")
    assert outcome(b'{"id": 1}', "id = 1", is_bounded=False) is True


def test_fields_that_no_record_had_are_named_even_if_no_condition_needed_them():
    wanted = RecordFilter("text", "", "op = d and table = a and source.table = a", "not id = 1 or headers.h = 1")
    assert wanted.absent_fields == []
    wanted.matches(Fields(Part(None), Part(b'{"op": null}'), [("h", None)]))
    wanted.matches(Fields(Part(None), Part(b'{"source": {"table": "b"}}'), ()))
    assert wanted.absent_fields == ["table", "not id"]
    with pytest.raises(Unexaminable):
        wanted.matches(Fields(Part(None), Part(b"?", problem="why"), ()))
    assert wanted.absent_fields == []


def test_a_binary_key_or_value_is_compared_like_a_binary_header():
    number, encoded = (5).to_bytes(8), Part(b"\0\0\0\0\1\6abc")
    for key in (Part(number), Part(number, problem="no schema 0", is_mismatch=True)):
        for where, is_match in (("key = 5", True), ("key > 5", False), ("value = null", False)):
            wanted = RecordFilter("", "", where)
            assert (wanted.matches(Fields(key, encoded, ())), wanted.absent_fields) == (is_match, [])
    with pytest.raises(Unexaminable, match="seems to have a schema"):
        RecordFilter("", "", "key = ab").matches(Fields(encoded, Part(None), ()))
