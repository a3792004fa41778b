"""Connect's decimals, dates and times are shown as such, and found in both spellings."""

import asyncio
import json

import pytest

from ottla.common.records.record import Record
from ottla.toolkit.search.connect_types import MAX_VALUES, readable_payload
from ottla.toolkit.search.decoding import Decoder
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.fields import FieldPath, Fields
from ottla.toolkit.search.filtering import RecordFilter

DATE = {"type": "int32", "name": "io.debezium.time.Date"}
VARIABLE = {"type": "struct", "name": "io.debezium.data.VariableScaleDecimal"}


def decimal(scale):
    return {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": str(scale)}}


def struct(**fields):
    return {"type": "struct", "fields": [{**schema, "field": name} for name, schema in fields.items()]}


def envelope(schema, payload):
    return json.dumps({"schema": schema, "payload": payload}).encode()


@pytest.mark.parametrize(
    ("schema", "payload", "shown"),
    [
        (decimal(2), "B8Y=", "19.90"),
        (decimal(10), "/w==", "-0.0000000001"),
        (decimal(1), "AQAAAAAAAAAAAAAAAAAAAAE=", "34028236692093846346337460743176821145.7"),
        (VARIABLE, {"scale": 1, "value": "B8Y="}, "199.0"),
        (DATE, -1, '"1969-12-31"'),
        ({"name": "org.apache.kafka.connect.data.Timestamp"}, -1, '"1969-12-31T23:59:59.999Z"'),
        ({"name": "io.debezium.time.NanoTimestamp"}, 1529507596945104001, '"2018-06-20T15:13:16.945104001"'),
        ({"name": "io.debezium.time.MicroTime"}, -90_061_000_001, '"-25:01:01.000001"'),
        ({"type": "array", "items": struct(day=DATE)}, [{"day": 1, "n": 1}, None], '[{"day":"1970-01-02","n":1},null]'),
        ({"type": "map", "values": DATE}, {"a": 0}, '{"a":"1970-01-01"}'),
        ({"type": "map", "values": DATE}, [[1, 0]], '[[1,"1970-01-01"]]'),
    ],
)
def test_logical_types_are_converted(schema, payload, shown):
    assert readable_payload(json.dumps(schema), json.dumps(payload)) == shown.encode()


@pytest.mark.parametrize(
    ("schema", "payload"),
    [
        *((decimal(2), value) for value in (19.9, None, "", "not base64", [1])),
        *((DATE, value) for value in (2**31 - 1, 1.5, "1", None, True)),
        *((decimal("x"), "AQ=="), (VARIABLE, {}), (struct(day=DATE), [1])),
    ],
    ids=range(13),
)
def test_a_value_that_does_not_fit_its_type_stays_as_written(schema, payload):
    assert json.loads(readable_payload(json.dumps(schema), json.dumps(payload))) == payload


@pytest.mark.parametrize(
    ("scale", "payload"), [(2, "AAAA" * 1000), (10**9, "AQ=="), (" " * 1000 + "2", "AQ==")], ids=range(3)
)
def test_a_huge_decimal_is_not_computed(scale, payload):
    with pytest.raises(Unexaminable, match="digits"):
        readable_payload(json.dumps(decimal(scale)), json.dumps(payload))


@pytest.fixture
def change():
    schema = struct(balance=decimal(2), debt=decimal(0), born=DATE, rate=VARIABLE)
    payload = {"balance": "B8Y=", "debt": "1234", "born": 19000, "rate": {"scale": 1, "value": "AQ=="}}
    return Fields(*asyncio.run(Decoder().decode(Record(0, 0, None, envelope(schema, payload), ()))), ())


def test_a_filter_matches_the_shown_and_the_stored_spelling(change):
    shown = ("balance = 19.9", "payload.balance > 19", "born = 2022-01-08", "born > 2022-01-01", "rate < 1")
    for where in (*shown, "balance = B8Y=", "born = 19000", "payload.born > 18000", "rate.scale = 1"):
        assert RecordFilter("", "", where).matches(change), where
    for where in ("balance != B8Y=", "balance != 19.9", "born != 19000", "born < 18000", "debt > 0"):
        assert not RecordFilter("", "", where).matches(change), where
    assert all(RecordFilter(text).matches(change) for text in ("19.90", "B8Y=", "19000"))


def test_a_column_has_the_shown_spelling(change):
    cells = [FieldPath(path, "").cell(change) for path in ("balance", "payload.born", "rate.scale")]
    assert cells == ["19.90", "2022-01-08", "1"]


def test_a_payload_with_too_many_values_stays_as_written_and_says_so():
    decoder, days = Decoder(), [0] * (MAX_VALUES + 1)
    _, value = asyncio.run(decoder.decode(Record(0, 0, None, envelope({"type": "array", "items": DATE}, days), ())))
    assert json.loads(value.data) == days
    assert "shown as stored" in value.problem
