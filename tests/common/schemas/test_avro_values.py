import io
import json
import math
import random
import re
from datetime import UTC, date, datetime, time
from decimal import Decimal
from http import HTTPStatus
from uuid import UUID

import fastavro
import pytest

from ottla.common.inputs.doubts import Doubt, Doubts
from ottla.common.inputs.times import ExactTime
from ottla.common.schemas.json_text import load_value
from ottla.common.schemas.model import InvalidValue
from tests.common.schemas.builders import array, avro, record


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


def mapping(values):
    return {"type": "map", "values": values}


@pytest.fixture
def in_confirmed_command():
    with Doubts().applied():
        yield


EVENT = [record("Created", id="long"), record("Deleted", id="long")]
PRICE = logical("bytes", "decimal", precision=5, scale=2)
MOMENT = logical("long", "timestamp-millis")
SIZE = {"type": "enum", "name": "Size", "symbols": ["S", "L"]}
ID = "00010203-0405-0607-0809-0a0b0c0d0e0f"

# A type, a Python value and its JSON form.
VALUES = [
    ("null", None, None),
    ("boolean", True, True),
    ("int", -(2**31), -(2**31)),
    ("long", 2**63 - 1, 2**63 - 1),
    ("float", 0.10000000149011612, 0.1),
    ("double", -math.inf, "-Infinity"),
    ("string", "Müller 🦦", "Müller 🦦"),
    ("bytes", b"\0\xff", "\0ÿ"),
    (SIZE, "L", "L"),
    ({"type": "fixed", "name": "Two", "size": 2}, b"ab", "ab"),
    (array(["null", "int"]), [1, None], [1, None]),
    ({"type": "map", "values": "bytes"}, {"k": b"v"}, {"k": "v"}),
    (record("Node", next=["null", "Node"]), {"next": {"next": None}}, {"next": {"next": None}}),
    (PRICE, Decimal("-1.29"), "-1.29"),
    (logical("bytes", "decimal", precision=38, scale=9), Decimal("1E-9"), "0.000000001"),
    (logical("fixed", "decimal", precision=38, size=16) | {"name": "D"}, Decimal("9" * 38), "9" * 38),
    (logical("string", "uuid"), UUID(ID), ID),
    (logical("int", "date"), date(1969, 12, 31), "1969-12-31"),
    (logical("int", "time-millis"), time(1, 2, 3, 4000), "01:02:03.004"),
    (logical("long", "time-micros"), time(23, 59, 59, 999999), "23:59:59.999999"),
    (["null", MOMENT], datetime(1969, 1, 2, 3, 4, 5, 6000, UTC), "1969-01-02T03:04:05.006Z"),
    (logical("long", "timestamp-micros"), datetime(2024, 1, 2, tzinfo=UTC), "2024-01-02T00:00:00.000000Z"),
    (logical("long", "local-timestamp-millis"), datetime(2024, 1, 2), "2024-01-02T00:00:00.000"),
    (logical("long", "unknown"), 5, 5),
]


@pytest.mark.parametrize(("document", "value", "readable"), VALUES)
def test_values_are_encoded_as_another_library_does(document, value, readable):
    document, value, readable = record(a=document), {"a": value}, {"a": readable}
    expected = io.BytesIO()
    fastavro.schemaless_writer(expected, document, value)
    schema, payload = avro(document), expected.getvalue()
    assert schema.encode(value) == schema.encode(readable, from_json=True) == payload
    assert schema.decode(payload) == value
    assert schema.decode(payload, as_json=True) == readable


def test_corrupt_data_gives_json_or_an_invalid_value():
    schema = avro(record(**{f"f{index}": each[0] for index, each in enumerate(VALUES)}))
    payload = schema.encode({f"f{index}": each[1] for index, each in enumerate(VALUES)})
    rng, refused = random.Random(0), 0
    for position in list(range(len(payload))) * 3:
        with pytest.raises(InvalidValue):
            schema.decode(payload[:position])
        corrupt = payload[:position] + rng.randbytes(1) + payload[position + 1 :]
        try:
            json.dumps(schema.decode(corrupt, as_json=True), allow_nan=False)
        except InvalidValue:
            refused += 1
    assert 0 < refused < 3 * len(payload)


@pytest.mark.parametrize(
    ("document", "payload", "message"),
    [
        (record(a=array(record("S", b="string"))), b"\x04\0\x02\xff", r"a\[1\].b: the string is not valid UTF-8"),
        (record(a=SIZE), b"\x04", "a: there is no enum symbol 2"),
        (["null", "int"], b"\x01", "no union branch -1"),
        ("string", b"\x01", "corrupt: Requested -1 bytes"),
        ("boolean", b"\x02", "expected a boolean"),
        ("int", b"\x80\x80\x80\x80\x10", "out of range"),
        ("int", b"\0\0", "1 of 2 bytes are left over"),
    ],
)
def test_undecodable_data_names_the_field(document, payload, message):
    with pytest.raises(InvalidValue, match=message):
        avro(document).decode(payload)


def test_blocks_may_declare_their_size():
    assert avro(array("int")).decode(b"\x03\x04\x02\x04\x02\x06\0") == [1, 2, 3]


@pytest.mark.parametrize(
    ("document", "stored"),
    [(MOMENT, ExactTime(2**62)), (logical("int", "time-millis"), -1), (logical("string", "uuid"), "none")],
)
def test_what_python_cannot_represent_stays_as_stored(document, stored):
    payload = avro(document).encode(stored)
    assert (decoded := avro(document).decode(payload)) == stored
    assert avro(document).encode(decoded) == payload


def test_a_uuid_may_be_fixed():
    schema = avro(logical("fixed", "uuid", size=16) | {"name": "U"})
    assert schema.encode(ID, from_json=True) == schema.encode(UUID(ID)) == bytes(range(16))
    assert schema.decode(bytes(range(16)), as_json=True) == ID


@pytest.mark.parametrize(
    ("document", "spellings", "payload"),
    [
        (["null", "string"], ["a", {"string": "a"}], b"\x02\x02a"),
        (["null", record("n.P", a="int")], [{"a": 1}, {"n.P": {"a": 1}}, {"P": {"a": 1}}], b"\x02\x02"),
        (["int", "long"], [{"long": 1}], b"\x02\x02"),
        (["null", "int"], [1, 1.0], b"\x02\x02"),
        (["double", "long"], [1], b"\x02\x02"),
        ([logical("int", "date"), "long"], [1], b"\x02\x02"),
        (["float", "double"], [0, 0.0], b"\x02" + bytes(8)),
        (["bytes", "string"], ["a"], b"\x02\x02a"),
        ([record("A", a="int"), record("B", b="int")], [{"b": 1}], b"\x02\x02"),
        (PRICE, ["1.5", "1.500", 1.5, Decimal("1.5"), "\0\x96"], b"\0\x96"),
        (MOMENT, [1, "1970-01-01T01:00:00.001+01:00"], b"\x02"),
        (record(a=("int", 1), b=["null", "int"], c=(PRICE, "1")), [{}], b"\x02\0\x021"),
    ],
)
def test_json_may_be_plain_or_in_avros_encoding(document, spellings, payload):
    assert [avro(document).encode(each, from_json=True) for each in spellings] == [payload] * len(spellings)


@pytest.mark.parametrize(
    ("document", "payload", "readable"),
    [
        (EVENT, b"\0\x0e", {"Created": {"id": 7}}),
        (EVENT, b"\2\x0e", {"Deleted": {"id": 7}}),
        ([record("A", a="int"), record("B", b="int")], b"\2\2", {"b": 1}),
        ([record("A", a="int"), record("B", a="int", b=("int", 0))], b"\0\2", {"a": 1}),
        (["null", "string", "long"], b"\4\2", 1),
        (["int", "long"], b"\2\2", {"long": 1}),
        (["int", "long"], b"\2\x80\x80\x80\x80\x10", 2**31),
        (["string", PRICE], b"\2\2\1", {"bytes": "0.01"}),
        (["int", "long", mapping("long")], b"\4\2\x08long\2\0", {"map": {"long": 1}}),
    ],
)
def test_a_branch_is_named_only_where_the_plain_value_would_not_select_it(document, payload, readable):
    assert avro(document).decode(payload, as_json=True) == readable
    assert avro(document).encode(readable, from_json=True) == payload


def test_a_decoded_python_record_is_a_dict_that_keeps_its_branch():
    schema = avro(EVENT)
    assert (deleted := schema.decode(b"\2\x0e")) == {"id": 7}
    assert schema.encode(deleted) == schema.encode(("Deleted", {"id": 7})) == b"\2\x0e"
    with pytest.raises(InvalidValue, match=r'could be Created or Deleted.*\("Created", '):
        schema.encode({"id": 7})


@pytest.mark.parametrize("from_json", [False, True])
@pytest.mark.parametrize(
    ("document", "wrong", "right"),
    [
        (MOMENT, 1_772_619_300, [0, 5, 86_400_000, 1_772_619_300_000, ExactTime(1_772_619_300), 2**63 - 1]),
        (MOMENT, 1_772_619_300_000_000, [datetime(1970, 1, 21, tzinfo=UTC), "2026-03-04T10:15:00.000001Z"]),
        (logical("long", "timestamp-micros"), 1_772_619_300_000, [1_772_619_300_000_000]),
        (logical("int", "date"), 1_772_619_300, [0, 20_516]),
    ],
)
def test_a_programs_time_in_another_unit_is_refused(caplog, document, wrong, right, from_json):
    schema = avro(record(times=array(["null", document])))
    with pytest.raises(InvalidValue, match=rf"times\[0\]: {wrong} is not in the unit"):
        schema.encode({"times": [wrong]}, from_json=from_json)
    assert len(schema.decode(schema.encode({"times": right}, from_json=from_json))["times"]) == len(right)
    assert not caplog.messages


@pytest.mark.parametrize(
    ("document", "value", "message"),
    [
        ("double", 2**53 + 1, "cannot hold all digits"),
        ("float", 2**24 + 1, "cannot hold all digits"),
        (logical("long", "local-timestamp-millis"), datetime.fromisoformat("2026-03-04T10:15+01:00"), "time zone"),
        (logical("long", "local-timestamp-millis"), "2026-03-04T10:15+01:00", "time zone"),
    ],
)
def test_a_value_that_its_type_would_change_is_refused(document, value, message):
    with pytest.raises(InvalidValue, match=message):
        avro(document).encode(value)


@pytest.mark.usefixtures("in_confirmed_command")
def test_surplus_decimals_of_a_second_are_dropped_with_one_warning(caplog):
    times = avro([logical("int", "time-millis"), logical("long", "time-micros")])
    assert times.decode(b"\2\2", as_json=True) == {"long": "00:00:00.000001"}
    schema = avro(MOMENT)
    for text in ("1970-01-01T00:00:00.001000Z", "1970-01-01T00:00:00.001999Z", "1970-01-01T00:00:00.001000001Z"):
        assert schema.encode(text, from_json=True) == b"\2"
    (warning,) = caplog.messages
    assert "keeps only 3 decimals of '1970-01-01T00:00:00.001999Z'" in warning


@pytest.mark.parametrize("name", ["timestamp-millis", "timestamp-micros", "local-timestamp-millis"])
@pytest.mark.parametrize("number", [86_400_000, 1772619300, 20260304])
@pytest.mark.usefixtures("in_confirmed_command")
def test_a_timestamp_in_1970_is_stored_as_given_with_one_warning(caplog, name, number):
    schema = avro([logical("long", name), "string"])
    for _ in range(2):
        assert schema.encode(number, from_json=True) == b"\0" + avro("long").encode(number)
    (warning,) = caplog.messages
    assert f"{number} is in 1970" in warning


@pytest.mark.parametrize(
    ("field", "plausible", "doubtful"),
    [
        (
            MOMENT,
            [0, 1772619300000, -315619200000, 253402300799999, 2**63 - 1],
            [46383, 202603041015, 1772619300000000],
        ),
        (logical("long", "timestamp-micros"), [1772619300000000], [46383, 1772619300000, 1772619300000000000]),
        (logical("int", "date"), [0, 5, -3653, 20516, 2932896], [20260304, 1772619300]),
    ],
)
def test_a_number_that_is_no_plausible_time_is_a_doubt(field, plausible, doubtful):
    schema = avro(field)
    with Doubts(way_on="go on").applied():
        for number in plausible:
            assert schema.encode(number, from_json=True) == avro("long").encode(number)
        for number in doubtful:
            with pytest.raises(Doubt, match=str(number)):
                schema.encode(number, from_json=True)


def test_a_small_number_keeps_the_timestamp_branch():
    assert avro([MOMENT, "double"]).encode(5, from_json=True) == b"\0\x0a"


def test_a_double_takes_a_subclass_of_int():
    assert avro("double").encode(HTTPStatus.OK) == avro("double").encode(200.0)


def test_a_default_belongs_to_the_first_branch_that_holds_it():
    assert avro(record(a=(["bytes", "string"], "x"))).encode({}) == b"\0\2x"


def test_an_error_carries_its_path():
    with pytest.raises(InvalidValue) as raised:
        avro(record(a=array(record("S", b="int")))).encode({"a": [{"b": "x"}]})
    assert (raised.value.path, raised.value.problem) == (("a", 0, "b"), "expected int, got 'x'")


def test_a_tuple_names_the_branch_of_a_python_value():
    assert avro([record("A", a="int"), record("B", a="int")]).encode(("B", {"a": 1})) == b"\x02\x02"


@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("int", "3", "a: expected int, got '3'"),
        ("int", True, "a: expected int, got true"),
        ("int", 1.5, "a: expected int, got 1.5"),
        ("int", 2**31, "a: 2147483648 is out of range for int"),
        ("float", 1e39, "out of range for float"),
        ("string", "\ud800", "not valid Unicode"),
        ("bytes", "€", "up to U.00FF"),
        (["null", "int"], "x", "a: expected null or int, got 'x'"),
        (["null", SIZE], "M", "a: expected one of S, L, got 'M'"),
        (["null", array(record("S", b="int"))], [{"b": 1}, {"b": None}], r"a\[1\].b: expected int, got null"),
        (["null", record("S", b="int")], {"b": "x"}, "a.b: expected int, got 'x'"),
        (["null", record("S", b="int")], {"S": {"b": "x"}}, "a.b: expected int, got 'x'"),
        (record("S", b="int"), {}, "a.b: the field is missing"),
        (record("S"), {"typo": 1}, "a: the record S has no field 'typo'"),
        (PRICE, "1.234", "does not fit a decimal of precision 5 and scale 2"),
        (PRICE, "1e999999999", "does not fit"),
        (PRICE, "1,50", "expected a decimal number"),
        (PRICE, "NaN", "finite"),
        (MOMENT, "2024-01-02 03:04", "needs a time zone"),
        (logical("int", "date"), "01/02/2024", "ISO 8601"),
        *((PRICE, text, "expected a decimal number") for text in ("£19.90", "£5", "n/a", "1__0", "\x80 5", "\1" * 4)),
        *((PRICE, text, "expected a decimal number") for text in ("£", "¥", "½", "\xa0", "£-", "\x80")),
        (logical("fixed", "uuid", size=16) | {"name": "U"}, ID[:16], "expected a UUID"),
        (logical("int", "time-millis"), "12.5", "ISO 8601"),
        (logical("int", "time-millis"), "9999", "ISO 8601"),
        (logical("long", "local-timestamp-millis"), "1701011200000", "ISO 8601"),
        ("long", load_value("1.00000000000000001"), "expected long"),
    ],
)
def test_a_value_that_does_not_fit_names_the_field(field, value, message):
    with pytest.raises(InvalidValue, match=message):
        avro(record(a=field)).encode({"a": value}, from_json=True)


@pytest.mark.parametrize(
    ("field", "value", "plainly", "message"),
    [
        (EVENT, {"id": 7}, {"Created": {"id": 7}}, 'could be Created or Deleted, .* as in {"Created"'),
        ([record("A", x=EVENT), mapping("long")], {"x": {"id": 7}}, {"x": {"Created": {"id": 7}}}, "Created or"),
        ([record("B", id="long", note=("int", 0)), record("A", id="long")], {"id": 7}, {"B": {"id": 7}}, "B or A"),
        ([SIZE, SIZE | {"name": "Cup"}], "S", {"Size": "S"}, "could be Size or Cup"),
        (["string", mapping("string")], {"string": "a"}, {"map": {"string": "a"}}, "could be map or string"),
        ([record("a.P"), record("b.P")], {"P": {}}, {"a.P": {}}, "could be a.P or b.P"),
        (logical("long", "local-timestamp-millis"), "2024-01-02T03:04+01:00", "2024-01-02T03:04", "has a time zone"),
        (PRICE, "\x1c5", "72.21", "counts as the bytes of a decimal"),
        (PRICE, "\x079", "18.49", "counts as the bytes of a decimal"),
    ],
)
@pytest.mark.usefixtures("in_confirmed_command")
def test_a_doubtful_value_is_stored_with_one_warning(caplog, field, value, plainly, message):
    schema = avro(record(a=field))
    expected = schema.encode({"a": plainly}, from_json=True)
    assert not caplog.messages
    assert [schema.encode({"a": value}, from_json=True) for _ in range(2)] == [expected] * 2
    (warning,) = caplog.messages
    assert re.search(message, warning)
    with Doubts(way_on="go on").applied(), pytest.raises(Doubt, match=message):
        schema.encode({"a": value}, from_json=True)


@pytest.mark.parametrize(
    ("field", "text"), [(logical("int", "time-millis"), "1230"), (MOMENT, "2026-03-04-10:15:00Z"), (PRICE, "1_0")]
)
def test_a_spelling_that_only_python_reads_is_refused(field, text):
    with pytest.raises(InvalidValue, match="expected a"):
        avro(record(a=field)).encode({"a": text}, from_json=True)


@pytest.mark.parametrize(
    ("union", "value", "first"),
    [
        ([MOMENT, "double"], 86_400_000, "long"),
        ([MOMENT, PRICE | {"precision": 10}], 20_260_304, "long"),
        ([record("A", x=MOMENT), record("B", x="long")], {"x": 86_400_000}, "A"),
    ],
)
@pytest.mark.usefixtures("in_confirmed_command")
def test_a_doubtful_branch_yields_to_a_later_one_unless_it_is_named(caplog, union, value, first):
    schema = avro(union)
    assert schema.encode(value, from_json=True)[0] == 2
    assert not caplog.messages
    assert schema.encode({first: value}, from_json=True)[0] == 0


def test_a_doubt_in_a_branch_that_does_not_fit_draws_no_warning(caplog):
    schema = avro([record("A", x=EVENT, y="int"), record("B", x=mapping("long"), y="string")])
    assert schema.encode({"x": {"id": 7}, "y": "text"}, from_json=True)[0] == 2
    assert not caplog.messages
