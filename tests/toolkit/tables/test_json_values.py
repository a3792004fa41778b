"""JSON becomes columns without a change of any value, whichever parser reads it."""

import gzip
import json
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ottla.common.records.record import Record
from ottla.tables import RecordMismatch, TableError
from ottla.toolkit.tables.columns import JSON, NO_FIELDS, ReadAs, leaves_of, replaced
from ottla.toolkit.tables.formats import json_values
from ottla.toolkit.tables.formats.decoding import PartDecoder
from ottla.toolkit.tables.printing import json_texts


def decode(texts, kind=None):
    """Return the array and the problems, with the given type or the one that is learnt from each text in turn."""
    records = [Record(0, 0, None, text.encode() if isinstance(text, str) else text) for text in texts]
    decoder = PartDecoder("t", "value", "json", None)
    decoder.learn(records)
    decoder.settle()
    kind = replaced(decoder.type, {pa.null(): JSON, NO_FIELDS: JSON}) if kind is None else kind
    return decoder.decode(records, ReadAs(kind), stops_early=False)


@pytest.mark.parametrize(
    ("texts", "kind", "values"),
    [
        (["1", "null", str(2**63 - 1)], pa.int64(), [1, None, 2**63 - 1]),
        (["1", str(2**64)], pa.decimal128(38), [1, 2**64]),
        (["1", "0.1", "0.30000000000000004", "0.10000000000000001"], pa.float64(), [1, 0.1, 0.1 + 0.2, 0.1]),
        (["0.0012521743774414063", "0.0012521743774414062"], pa.float64(), [5252 / 2**22] * 2),
        (["1", '"-Infinity"'], pa.float64(), [1, float("-inf")]),
        (["0.5", str(2**53 + 1)], pa.decimal128(38, 1), [Decimal("0.5"), 2**53 + 1]),
        (["99999999999999.99"], pa.decimal128(38, 2), [Decimal("99999999999999.99")]),
        (["1" * 39, "1e-999"], JSON, ["1" * 39, "1e-999"]),
        (['"2026-05-04T12:00:00+02:00"'], pa.string(), ["2026-05-04T12:00:00+02:00"]),
        (["1.10", '"1.10"', "true"], JSON, ["1.10", '"1.10"', "true"]),
        (["null"], JSON, [None]),
        (["{}"], JSON, ["{}"]),
        (["[]", "[1]"], pa.list_(pa.int64()), [[], [1]]),
        (['{"a": 1}', '{"b": 2}'], pa.struct({"a": "int64", "b": "int64"}), [{"a": 1, "b": None}, {"a": None, "b": 2}]),
    ],
)
def test_the_inferred_type_holds_every_value(texts, kind, values):
    array, problems = decode([f'{{"x": {text}}}' for text in texts])
    assert (array.field("x").type, array.field("x").to_pylist(), problems) == (kind, values, {})


def test_an_object_with_very_many_names_or_levels_is_json_text():
    wide, deep = json.dumps({str(number): 1 for number in range(501)}), "[" * 100 + "]" * 100
    array, problems = decode([f'{{"wide": {wide}, "deep": {deep}}}'])
    assert (array.field("wide").type, problems) == (JSON, {})
    assert json.loads(json_texts(array)[0]) == {"wide": json.loads(wide), "deep": json.loads(deep)}


@pytest.mark.parametrize("name", ["unit\u00a0price", "姓\u3000名", "a\u200cb", "two\nlines"])
def test_a_name_may_have_any_space(name):
    assert decode([json.dumps({"id": 1, name: 2})])[0].type.names == ["id", name]


@pytest.mark.slow
def test_many_sparse_objects_become_a_map_or_json_text():
    def values(member):
        return [json.dumps({"id": 1, "by": {f"d{number}": member(number)}}) for number in range(400)]

    array, problems = decode(values(lambda number: dict.fromkeys("abc", number)))
    assert (array[7].as_py(), problems) == ({"id": 1, "by": [("d7", dict.fromkeys("abc", 7))]}, {})
    array, problems = decode(texts := values(lambda number: {f"{name}{number}": 1 for name in "abc"}))
    assert (len(list(leaves_of(array.type))) <= 1000, array.field("id").type, problems) == (True, pa.int64(), {})
    assert list(map(comparable, json_texts(array))) == list(map(comparable, texts))


@pytest.mark.slow
def test_a_blank_line_has_null_fields(fill, column):
    fill('{"n": 1}', "", " \r")
    assert (column("n"), column("_tombstone")) == ([1, None, None], [False] * 3)


def test_a_value_that_is_out_of_range_is_reported_with_its_field():
    kind = pa.struct({"net": pa.decimal128(9, 2), "fees": pa.list_(pa.struct({"rate": pa.decimal128(9, 2)}))})
    assert decode(['{"net": 1.25, "fees": [{"rate": 1.125}]}'], kind)[1][0].startswith("fees.rate: ")


@pytest.mark.parametrize(
    ("bad", "problem"),
    [
        ('{"n": 1}{"n": 2}', "invalid JSON"),
        ('{"n": 1}}\n{"v": {"n": 2}', "invalid JSON"),
        ('{"n": 1}, "w": 2', "invalid JSON"),
        ('{"s": "', "invalid JSON"),
        ('{"n": 1, "n": 2}', 'duplicate field "n"'),
        ('{"late": 1}', "late: the table has no such field"),
        ('{"n": "1"}', "n: expected int64"),
        ('{"n": 1.5}', "n: expected int64, got 1.5"),
        ('{"n": true}', "n: expected int64"),
        (f'{{"n": {2**63}}}', "n: expected int64"),
        (f'{{"f": {2**53 + 1}}}', "f: expected double"),
        ('{"f": 0.1234567890123456789}', "f: expected double"),
        ('{"f": 1e-999}', "f: expected double"),
        ('{"f": 1e999}', "out of range"),
        ('{"s": 1}', "s: expected string"),
        ('{"s": "\\udc00"}', "s: expected string"),
        (b'{"s": "\xff"}', "utf-8"),
        ("[1]", "expected an object"),
        ("[" * 100_000, "nested too deeply"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_value_that_does_not_fit_is_reported_and_shifts_no_other(bad, problem):
    array, problems = decode(['{"n": 1}', bad, '{"n": 3}'], pa.struct({"n": "int64", "f": "float64", "s": "string"}))
    assert array.flatten()[0].to_pylist() == [1, None, 3]
    assert problem in problems.pop(1)
    assert not problems


def test_usual_values_are_read_in_bulk(monkeypatch):
    monkeypatch.setattr(json_values, "convert_all", None)
    texts = [json.dumps({"id": 2**62, "f": 0.1 + 0.2, "s": "x", "z": None, "l": [{"a": 1}]}, indent=2)] * 2
    array, problems = decode(texts)
    assert (array.to_pylist(), problems) == (list(map(json.loads, texts)), {})


def test_a_value_beyond_the_limit_of_arrows_parser_is_read():
    assert decode([json.dumps("x" * 3_000_000)])[0].to_pylist() == ["x" * 3_000_000]


def test_a_byte_order_mark_and_nan_are_read():
    assert json_texts(decode(['\ufeff{"f": 1.5}', '{"f": NaN}'])[0]) == ['{"f":1.5}', '{"f":"NaN"}']


@pytest.mark.parametrize(
    ("kind", "text", "value", "unfit"),
    [
        (pa.int8(), "1.0", 1, "128"),
        (pa.uint64(), str(2**64 - 1), 2**64 - 1, "-1"),
        (pa.decimal128(4, 2), "19.90", Decimal("19.90"), "19.999"),
        (pa.decimal128(4, 2), '"19.9"', Decimal("19.90"), "100"),
        (pa.decimal128(4, 2), "1e1", 10, "1e300"),
        (pa.decimal128(38, 2), "1", 1, "1e-300"),
        (pa.timestamp("s", "UTC"), '"2026-05-04T14:00:00+02:00"', datetime(2026, 5, 4, 12, tzinfo=UTC), '"2026-05-04"'),
        (pa.timestamp("s"), '"2026-05-04 12:00"', datetime(2026, 5, 4, 12), '"2026-05-04T12:00:00Z"'),
        (pa.timestamp("us"), "1500", datetime(1970, 1, 1, 0, 0, 0, 1500), '"2026-05-04T12:00:00.0000001"'),
        (pa.date32(), '"2026-05-04"', date(2026, 5, 4), '"2026-05-04T12:00"'),
        (pa.binary(), '"/w=="', b"\xff", '"?"'),
        (pa.map_(pa.string(), pa.int8()), '{"a": 1}', [("a", 1)], '{"a": "b"}'),
    ],
)
def test_a_given_type_takes_only_what_it_holds_exactly(kind, text, value, unfit):
    array, problems = decode([text, unfit], kind)
    assert (array.to_pylist(), list(problems)) == ([value, None], [1])


def test_a_type_that_would_round_is_refused():
    with pytest.raises(TableError, match="cannot be read as float"):
        decode(["0.1"], pa.float32())


DOCUMENTS = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["a", "b", "", "\0"]), inner),
    max_leaves=6,
)


def comparable(text):
    def without_nulls(pairs):
        return {name: value for name, value in pairs if value is not None}

    def tagged(number):
        return "number", Decimal(number)  # which differs from true and false

    return json.loads(text, parse_float=tagged, parse_int=tagged, object_pairs_hook=without_nulls)


@pytest.mark.slow
@settings(max_examples=300, derandomize=True)
@given(st.lists(DOCUMENTS, min_size=1, max_size=4))
def test_any_documents_come_back_unchanged(documents):
    texts = [json.dumps({"x": document}) for document in documents]
    array, problems = decode(texts)
    assert not problems
    assert list(map(comparable, json_texts(array))) == list(map(comparable, texts))


@pytest.mark.slow
def test_a_field_that_appears_or_changes_outside_the_sample_is_reported(fill, read, column):
    fill(*['{"n": 1}'] * 20, '{"n": 2, "late": true}', '{"n": "three"}', *['{"n": 1}'] * 20)
    with pytest.raises(RecordMismatch, match="t-0 at offset 20: the value does not fit: late: ") as raised:
        read(sample=10).to_arrow()
    assert (raised.value.topic, raised.value.partition, raised.value.offset) == ("t", 0, 20)
    rows = read(sample=10, on_error="column").to_arrow().to_pylist()
    assert (rows[20]["late"], [row for row in rows if row["_error"]]) == (True, [])
    assert len(rows) == 42
    assert column("n", sample=None)[20:23] == ["2", '"three"', "1"]
    assert column("late", sample=None)[20] is True


def test_a_schema_replaces_the_inferred_columns(fill, column):
    fill('{"price": 19.90}')
    assert column("price", schema=pa.schema({"price": pa.decimal128(9, 2)})) == [Decimal("19.90")]


def test_single_columns_can_be_set_and_chosen(fill, read):
    usual = ("7", '{"a": {"price": "19.90", "n": 1}, "id": 1, "tags": ["1"], "other": 1}')
    fill(*[usual] * 10, ("8", '{"id": "a7", "other": "x", "late": 1}'), *[usual] * 10)
    types = {"a.price": "decimal(9,2)", "id": pa.string(), "tags": "bigint", "_key": "bigint"}
    rows = read(sample=1, types=types, columns=["_key", "id", "a", "tags"]).to_arrow().to_pylist()
    assert rows[0] == {"_key": 7, "id": "1", "a": {"price": Decimal("19.90"), "n": 1}, "tags": [1]}
    assert rows[10] == {"_key": 8, "id": "a7", "a": None, "tags": None}
    rows = read(sample=1, types={"absent": "date"}, columns=["late", "absent"]).to_arrow().to_pylist()
    assert rows[10] == {"late": 1, "absent": None}


def test_a_field_with_the_name_of_a_record_column_keeps_the_value_in_one_column(fill, read):
    fill(("ann", '{"_key": 1}'))
    assert read().to_arrow().select(["value", "_key"]).to_pylist() == [{"value": {"_key": 1}, "_key": "ann"}]


def test_debeziums_records_get_the_types_of_their_schemas(fill, read):
    lines = gzip.decompress((Path(__file__).parents[2] / "golden/debezium.jsonl.gz").read_bytes()).splitlines()
    fill(*[tuple(json.loads(line)) for line in lines])
    rows = read().to_arrow().to_pylist()
    assert [row["op"] for row in rows] == ["r", "c", "u", "c", "d", None, "c"]
    assert rows[0]["after"] == {
        "id": 2**53 + 1,
        "name": "Zoë",
        "balance": Decimal("123456789012345678.90"),
        "rate": Decimal("0.000000000000000000012345"),
        "born": date(1969, 12, 31),
        "seen": datetime(2026, 5, 4, 12, 0, 0, 123456),
        "paid": "2026-05-04T10:00:00.000000Z",
        "opens": "08:30:00.000000",
        "tags": ["a", "b"],
        "photo": b"\x00\xff",
        "city": None,
    }
    assert (rows[2]["before"]["balance"], rows[2]["after"]["balance"]) == (Decimal("-0.01"), Decimal("19.90"))
    assert rows[6]["after"]["city"] == "Prague"
    assert read(latest=True).to_arrow()["_key"].to_pylist() == [{"id": 2**53 + 1}, {"id": 2}, {"id": 4}]
