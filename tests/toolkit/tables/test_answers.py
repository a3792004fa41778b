"""A number or a string behaves as one, or a message says which field does not."""

import base64
import json
import logging
import random
from collections import Counter
from decimal import Decimal

import polars
import pyarrow as pa
import pytest

from ottla.tables import RecordMismatch, TableError, TopicTable
from ottla.toolkit.tables.columns import JSON, MAP
from tests.toolkit.tables.harness import Topic, hidden

pytestmark = pytest.mark.slow

NUMBERS = [
    lambda rng: str(rng.randint(-20, 120)),
    lambda rng: str(rng.randint(-2000, 12000) / 100),
    lambda rng: str(2**53 + rng.randint(1, 99)),
    lambda rng: str(rng.randint(1, 10**25)),
    lambda rng: f"{rng.randint(0, 20)}.{rng.randint(0, 10**19):019}1",
    lambda rng: f"{rng.randint(1, 9)}e{rng.randint(-3, 3)}",
    lambda rng: str(rng.randint(10**40, 10**42)),
]
STRINGS = [lambda rng: json.dumps(rng.choice(["a", "a b", 'a"', "B", "é", "n/a", ""]))]
PLACES = [
    ("%s", "value", "t"),
    ('{"id": 1, "x": %s}', "x", "t"),
    ('{"a": {"b": {"x": %s}}}', "a.b.x", "t"),
    ('{"x": [%s]}', "x[1]", "t"),
    ('{"a": [{"x": %s}]}', "y", "(select unnest(a).x as y from t)"),
]


@pytest.mark.parametrize("seed", [*range(10), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(10, 200))])
def test_generated_queries_agree_with_python(ask, seed):
    rng = random.Random(seed)
    makers = rng.choice([STRINGS, rng.sample(NUMBERS, 1), *[rng.sample(NUMBERS, 2)] * 2, [*STRINGS, NUMBERS[1]]])
    texts = [rng.choice(makers)(rng) for _ in range(25)]
    usual = rng.choice(["null", texts[0]])
    shape, x, source = PLACES[seed % len(PLACES)]
    topic = hidden(texts, usual, shape)
    values = [json.loads(text, parse_float=Decimal) for text in texts + [usual] * 20 if text != "null"]
    parts = [f"{Decimal(value):f}".lstrip("-").partition(".") for value in values if not isinstance(value, str)]
    digits = sum(max((len(part[side]) for part in parts), default=0) for side in (0, 2))
    numbers_among_words = 0 < len(parts) < len(values) and set(values) & {"a", "a b", 'a"', "B", "é"}
    if numbers_among_words or digits > 38:
        numbers = [float(value) for value in values if not isinstance(value, str)]
        ((greatest,),) = ask(topic, f"select max(try_cast({x} as double)) from {source}")
        assert float(greatest) == max(numbers)
        return
    values = [value for value in values if value not in ("", "n/a") or not parts]
    limit = "a" if makers == STRINGS else 9
    questions = f"max({x}), count(*) filter ({x} > {limit!r}), count(distinct {x}), list({x} order by {x})"
    expected = [max(values), sum(value > limit for value in values), len(set(values)), sorted(values)]
    assert ask(topic, f"select {questions} from {source} where {x} is not null") == [expected]


SPARSE = Topic([json.dumps({"m": {f"Key{number}": number}}) for number in range(15)])


def test_a_sparse_object_is_a_struct_whose_names_ignore_case(ask):
    assert ask(SPARSE, "select sum(m.key7), sum(m['Key7']) from t") == [[7, 7]]
    assert SPARSE.table(widens=True).schema == SPARSE.table().schema
    assert SPARSE.table().to_arrow().to_pylist()[7]["m"]["Key7"] == 7


@pytest.mark.parametrize("names", [15, 600])
@pytest.mark.parametrize(
    ("shape", "name", "m"),
    [
        ('{"m": %s}', "m", "m"),
        ('{"a": [{"m": %s}]}', "a.m", "a[1].m"),
        ('{"m": [%s]}', "m", "m[1]"),
        ('{"_key": 1, "m": %s}', "value.m", "value.m"),
    ],
)
def test_a_chosen_map_keeps_the_keys_of_each_row(ask, names, shape, name, m):
    topic = hidden([json.dumps({f"k{number}": number}) for number in range(names)], "{}", shape)
    query = f"select sum(cardinality({m})), sum({m}['k7']), count({m}['none']) from t"
    assert ask(topic, query, types={name: MAP}) == [[names, 7, 0]]


def test_the_members_of_a_map_get_a_type_that_holds_them_all():
    def members(*values, **options):
        topic = hidden([json.dumps({f"k{at}": value}) for at, value in enumerate(values)], shape='{"m": %s}')
        rows = topic.table(types={"m": MAP}, **options).to_arrow()["m"].to_pylist()
        return [value for ((_, value),) in filter(None, rows)]

    assert members(0.5, 2**53 + 1) == [0.5, 2**53 + 1]
    assert members(1, "a") == ["1", '"a"']
    assert members("1", "20", infer_types=True) == [1, 20]


@pytest.mark.parametrize(
    "use", ["map_keys(m)", "cardinality(m)", "element_at(m, 'a')", "'a' in m", "m['none']", "m[_offset::text]"]
)
def test_a_query_that_needs_a_map_names_the_option(ask, use):
    with pytest.raises(TableError, match=r"add --type m=map\)"):
        ask(SPARSE, f"select {use} from t")
    assert len(ask(SPARSE, f"select {use} from t", types={"m": MAP})) == 15


def test_what_is_no_object_does_not_fit_a_map():
    with pytest.raises(RecordMismatch, match="m: expected an object"):
        Topic(['{"m": {"a": 1}}', '{"m": 2}']).table(types={"m": MAP}).to_arrow()


def test_only_the_field_that_does_not_fit_is_null():
    rows = [{"a": {"age": age, "fare": 1, "tags": [1, age]}, "n": 2, "net": age} for age in (20, "unknown", 0.125)]
    kinds = {"a.age": pa.int64(), "a.tags": pa.int64(), "net": pa.decimal128(9, 2)}
    table = Topic(list(map(json.dumps, rows))).table(types=kinds, keeps_errors=True).to_arrow().to_pydict()
    assert table["a"][1:] == [{"age": None, "fare": 1, "tags": [1, None]}] * 2
    assert (table["n"], table["net"]) == ([2, 2, 2], [20, None, None])
    assert list(map(bool, table["_error"])) == [False, True, True]


def test_a_quoted_key_is_a_string(ask):
    assert ask(Topic(["a"], keys=['"ann"']), "select count(*) from t where _key = 'ann'") == [[1]]


@pytest.mark.parametrize("options", [{}, {"keeps_errors": True}])
def test_a_filter_on_a_field_that_is_null_in_the_sample_reads_further(ask, options):
    topic = hidden(['"tea"'], shape='{"x": %s}')
    assert ask(topic, "select _offset from t where upper(X) = 'TEA'", **options) == [[10]]
    assert ask(topic, "select _offset from t u(y) where upper(y) = 'TEA'", **options) == [[10]]


def test_a_field_that_is_always_null_has_no_sum_and_costs_others_no_read(ask):
    topic = hidden(["null"], shape='{"id": 1, "x": %s, "empty": {}}')
    assert ask(topic, "describe t")[1][:2] == ["x", '"NULL"']
    assert ask(topic, "select sum(id) from t") == [[21]]
    assert (topic.table().to_arrow()["x"].type, topic.reads) == (JSON, 2)
    assert ask(topic, "select sum(x), max(x), count(*) filter (x > 9), any_value(empty) from t") == [
        [None, None, 0, {}]
    ]


def debezium(text):
    parts = [{"field": "scale", "type": "int32"}, {"field": "value", "type": "bytes"}]
    field = {"field": "x", "type": "struct", "fields": parts, "name": "io.debezium.data.VariableScaleDecimal"}
    digits = base64.b64encode(int(text.replace(".", "")).to_bytes(2)).decode()
    payload = {"x": {"scale": len(text.partition(".")[2]), "value": digits}}
    return json.dumps({"schema": {"type": "struct", "fields": [field]}, "payload": payload})


@pytest.mark.parametrize(
    "topic",
    [
        hidden(["9.4", "100.25", "25"], shape='{"x": %s}'),
        hidden(["9.4", "100.25", "25", '"-Infinity"'], shape='{"x": %s}'),
        hidden(["9.4", "100.25", "25", ""], "1"),
        hidden([*map(debezium, ["9.4", "100.25", "25"]), ""], debezium("1")),
    ],
    ids=["rare", "infinite", "bare", "debezium"],
)
def test_each_library_gets_numbers(ask, tmp_path, topic):
    x = topic.table().schema.names[0]
    topic.table().to_parquet(tmp_path / "t.parquet")
    pandas_column, polars_column = topic.table().to_pandas()[x], polars.DataFrame(topic.table())[x]
    for column in (pandas_column, polars_column, polars.read_parquet(tmp_path / "t.parquet")[x]):
        assert (column.max(), (column > 9).sum()) == (100.25, 3)
    assert ask(topic, f"select max({x}), count(*) filter ({x} > 9) from t") == [[100.25, 3]]


@pytest.mark.parametrize(("stray", "kind"), [("n/a", pa.string()), ("\xff", pa.binary())])
def test_numbers_among_other_text_stay_text(stray, kind):
    column = hidden([stray], "1.10").table().to_arrow()["value"]
    assert (column.type, Counter(column.cast(pa.binary()).to_pylist())[b"1.10"]) == (kind, 20)


def test_python_fills_in_open_types_but_changes_no_others():
    topic = hidden(['{"n": 1, "x": 2}', '{"n": "three"}'], '{"n": 1, "x": null}')
    with pytest.raises(RecordMismatch, match=r"offset 11.*n: expected int64"):
        topic.table().to_arrow()
    rows = topic.table(keeps_errors=True).to_arrow().to_pydict()
    assert (rows["x"][10], rows["n"][10:12], any(rows["_error"])) == (2, ["1", '"three"'], False)


def test_records_that_fitted_an_earlier_type_count_for_the_final_one(ask):
    topic = hidden([*[str(2**53 + 1)] * 10, "0.5"], "1")
    assert ask(topic, "select max(value), min(value) from t") == [[2**53 + 1, 0.5]]


def test_pandas_gets_mixed_values_as_objects(caplog):
    column = Topic(['{"x": 9.4}', '{"x": "n/a"}', '{"x": 0.1234567890123456789}', "{}"]).table().to_pandas()["x"]
    assert (column.tolist(), caplog.messages) == ([9.4, "n/a", Decimal("0.1234567890123456789"), None], [])


@pytest.mark.parametrize("use", [polars.DataFrame, TopicTable.to_arrow, TopicTable.to_pandas, TopicTable.to_parquet])
def test_numbers_that_leave_as_json_text_are_named_once(use, caplog, tmp_path):
    topic = Topic([f'{{"a": {{"x": {text}}}, "o": {{"": 1}}}}' for text in ("1", '"n/a"') * 8])
    arguments = [tmp_path / "t.parquet"] if use is TopicTable.to_parquet else []
    with caplog.at_level(logging.WARNING):
        use(topic.table(), *arguments)
        use(topic.table(types={"a.x": JSON}), *arguments)
    assert [message.split()[2] for message in caplog.messages] == ["'a.x'"]
