"""Objects with differing names: their marks in an export, and the doubt about a query that asks for the names."""

import json

import pyarrow as pa
import pytest
from pyarrow import parquet

from ottla.toolkit.tables import sparse
from ottla.toolkit.tables.columns import JSON, MAP
from ottla.toolkit.tables.formats import decoding
from ottla.toolkit.tables.printing import json_texts
from tests.toolkit.tables.harness import Topic, hidden

pytestmark = pytest.mark.slow


def cart(number):
    items = {f"k{number}": 1}
    full = {"a": None, "m": {"b": number or None}}
    return json.dumps({"id": number, "m": items, "o": {"id": 1, "m": items}, "lines": [{"m": items}], "full": full})


CARTS = Topic(list(map(cart, range(3))))


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("select count(*) from t where json_exists(lines[1]::json, '$.k1')", ["lines.m"]),
        ("select json_keys(T.M) from t", ["m", "lines.m", "o.m"]),
        ("from t where (o->'$.m.k1') is not null", ["m", "lines.m", "o.m"]),
        ("select key from t, json_each(o)", ["o.m"]),
        ("select json_structure(to_json(t)) from t", ["m", "lines.m", "o.m"]),
    ],
)
def test_a_query_for_the_names_gets_one_doubt_whose_option_ends_it(ask, warned, text, names):
    ask(CARTS, text, infer_types=False)
    options = " ".join(f"--type {name}=map" for name in sorted(names))
    assert [f"add {options} (" in one for one in warned] == [True]
    ask(CARTS, text, types=dict.fromkeys(names, MAP))
    assert warned == []


@pytest.mark.parametrize(
    "text",
    [
        "select m, m.k1::json, m->>'k1', 'm::json' from t -- json_keys(m)",
        'select json_keys("full"::json) from t',
        "select to_json(m), m->'k1' from t",
    ],
)
def test_a_query_that_sees_no_added_names_gets_no_doubt(ask, warned, text):
    ask(CARTS, text)
    assert warned == []


@pytest.mark.parametrize(("types", "count", "warnings"), [({}, 21, 1), ({"m": MAP}, 20, 0), ({"m": JSON}, 20, 0)])
def test_a_name_that_is_absent_only_outside_the_sample_counts(ask, warned, types, count, warnings):
    topic = hidden(["{}"], '{"a": 1}', '{"m": %s}')
    rows = ask(topic, "select count(*) from t where json_exists(m::json, '$.a')", types=types)
    assert (rows, len(warned)) == ([[count]], warnings)


@pytest.fixture
def reloaded(monkeypatch, tmp_path):
    """Export three objects as the field `m`, and return them as they are loaded. The second is at neither end."""
    monkeypatch.setattr(sparse, "_ROWS_AT_EACH_END", 1)

    def reloaded(outer, middle, **options):
        texts = [f'{{"m": {one}}}'.encode().decode("latin-1") for one in (outer, middle, outer)]
        Topic(texts).table(**options).to_parquet(path := tmp_path / "t.parquet")
        objects = parquet.read_table(path)["m"].chunk(0)
        return list(map(json.loads, json_texts(objects, sparse.WithoutAbsentNames())))

    return reloaded


@pytest.mark.parametrize("name", ["a", "", "a (b)+", "é", r"\u00e9", r"\"", r"\\", r"a\nb", "long" * 6000], ids=len)
def test_one_stored_null_among_absent_names_is_kept(reloaded, name):
    stored = f'{{"{name}"\t:\n null}}'
    assert reloaded("{}", stored)[1] == json.loads(stored)


def test_a_string_that_is_read_as_null_is_no_absent_name(reloaded):
    assert reloaded('{"a": 1}', '{"a": "NA"}', types={"m.a": pa.int64()})[1] == {"a": None}


def test_the_objects_in_a_map_are_compared_with_their_own_records(reloaded):
    assert reloaded('{"k": {"a": 1}}', '{"k": {}}', types={"m": MAP})[1] == {"k": {}}


def test_an_export_does_not_parse_all_records_twice(reloaded, monkeypatch):
    parsed, parse = [], decoding.outlines_of
    monkeypatch.setattr(decoding, "outlines_of", lambda payloads: parsed.extend(payloads) or parse(payloads))
    assert reloaded('{"a": null, "b": 1}', '{"a": null}')[1] == {"a": None}
    assert len(parsed) == 2


@pytest.mark.parametrize(
    ("text", "types"),
    [('[{"a": 1}, {"a": "x"}]', {}), ('[[1, "x"]]', {}), ('{"k": 1, "l": "x"}', {"m": MAP})],
)
def test_a_list_or_map_with_mixed_types_may_be_null_in_a_whole_batch(tmp_path, text, types):
    topic = hidden(["null"] * 10, text, '{"m": %s, "o": {"a": null}}')
    topic.table(types=types).to_parquet(path := tmp_path / "t.parquet")
    batches = parquet.ParquetFile(path).iter_batches(10)
    loaded = [json.loads(one) for batch in batches for one in json_texts(batch["m"])]
    assert loaded == [json.loads(record.value)["m"] for record in topic.records]
