"""A number or a string behaves as one, or the user is told which field does not."""

import base64
import json
import logging
import random
from collections import Counter
from decimal import Decimal

import polars
import pyarrow as pa
import pytest

from ottla.doubts import Doubt, Doubts
from ottla.model import TopicPartition
from ottla.records.record import Record
from ottla.tables import RecordMismatch, TableError, TopicTable, sql
from ottla.tables.columns import JSON
from ottla.tables.printing import json_texts
from ottla.tables.ranges import RecordChunk
from ottla.tables.scan import ScanOptions, TopicScan
from ottla.tables.topic import table_of

PARTITION = TopicPartition("t", 0)


class Topic:
    """Records in memory, in the place of a `TopicSource`. The sample has the first and the last ten."""

    topic = "t"

    def __init__(self, values, keys=()):
        keys = [key.encode() for key in keys] or [None] * len(values)
        self.records = [Record(at, 0, keys[at], text.encode("latin-1")) for at, text in enumerate(values)]
        self.reads = 0

    def resolve(self, *_):
        return {PARTITION: range(len(self.records))}

    def read(self, ranges):
        offsets = ranges[PARTITION]
        self.reads += offsets == range(len(self.records))
        for start in offsets[::10]:
            chunk = RecordChunk()
            chunk.add(0, self.records[start : min(start + 10, offsets.stop)])
            yield chunk

    def scan(self, **options):
        return TopicScan.sampled(self, self.resolve(), ScanOptions(sample=1, **options))

    def table(self, **options):
        return table_of(self.scan(**options))


@pytest.fixture
def ask(tmp_path):
    """Return a query's rows. A doubt raises."""

    def ask(topic, text, **options):
        with (
            Doubts(way_on="strict").applied(),
            sql.query(text, lambda _: topic.scan(widens=True, **options), (), str(tmp_path)) as (_, batches),
        ):
            rows = [row for columns in batches for row in zip(*map(json_texts, columns), strict=True)]
        return [[json.loads(cell, parse_float=Decimal) for cell in row] for row in rows]

    return ask


def hidden(texts, usual="null", shape="%s"):
    """Put values where the sample does not reach."""
    return Topic([shape % text for text in [*[usual] * 10, *texts, *[usual] * 10]])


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
def test_generated_queries_agree_with_python_or_name_the_field(ask, seed):
    rng = random.Random(seed)
    makers = rng.choice([STRINGS, rng.sample(NUMBERS, 1), *[rng.sample(NUMBERS, 2)] * 2, [*STRINGS, NUMBERS[1]]])
    texts = [rng.choice(makers)(rng) for _ in range(25)]
    usual = rng.choice(["null", texts[0]])
    shape, x, source = PLACES[seed % len(PLACES)]
    topic = hidden(texts, usual, shape)
    values = [json.loads(text, parse_float=Decimal) for text in texts + [usual] * 20 if text != "null"]
    parts = [f"{Decimal(value):f}".lstrip("-").partition(".") for value in values if not isinstance(value, str)]
    digits = sum(max((len(part[side]) for part in parts), default=0) for side in (0, 2))
    if 0 < len(parts) < len(values) or digits > 38:
        for question in (f"max({x})", f"count(*) filter ({x} > 9)", f"list({x} order by {x})", f"sum({x})"):
            with pytest.raises(TableError, match=r"the field '([ab.]*x|value)' of 't' is JSON.*try_cast"):
                ask(topic, f"select {question} from {source}")
        numbers = [float(value) for value in values if not isinstance(value, str)]
        ((count, greatest),) = ask(topic, f"select count({x}), max(try_cast({x} as double)) from {source}")
        assert (count, float(greatest)) == (len(values), max(numbers))
        return
    limit = "a" if makers == STRINGS else 9
    questions = f"max({x}), count(*) filter ({x} > {limit!r}), count(distinct {x}), list({x} order by {x})"
    expected = [max(values), sum(value > limit for value in values), len(set(values)), sorted(values)]
    assert ask(topic, f"select {questions} from {source} where {x} is not null") == [expected]


MIXED = Topic([f'{{"id": 1, "x": {text}, "o": {{"": 0, "n": {text}}}}}' for text in ("9.4", "100.25", "25", '"n/a"')])


@pytest.mark.parametrize(
    "text",
    [
        "from t order by x",
        "from t order by all",
        "from t where x between 1 and 10",
        "from t where x = 9",
        "from t where x::json > 9",
        "from t where x = '25'",
        "from t where x = true",
        "from t where o.n = true",
        "from t a join range(10) on x is not distinct from range",
        "select concat_ws('-', x, id) from t",
        "from t where x in (9, 25)",
        "from t where x like 'n%'",
        "from t where o.n > 9",
        "from t where o->'n' > 9",
        "select length(x) from t",
        "select x + 1 from t",
        "select greatest(x, x) from t",
        "select arg_max(id, x) from t",
        "select median(x) from t",
        "select max(coalesce(x, 0)) from t",
        "select max(case when id = 1 then x end) from t",
        "select max({'a': x}) from t",
        "select max({'a': x}.a) from t",
        "select max(t) from t",
        "select max(columns(*)) from t",
        "select rank() over (order by x) from t",
        "select max(x) over () from t",
        "select list_sort(list(x)) from t",
        "select list_max([x]) from t",
        "select list_filter([x], lambda one: one > 9) from t",
        "select max(y) from t, unnest([x]) u(y)",
        "select max(e.value) from t, json_each(o) e",
        "select (select max(x) from t u where u.id = t.id) from t",
        "with u as (select id, x as y from t union all select 1, null) select max(y) from u join t using (id)",
        "from t a join t b on a.x < b.x",
        "from t join range(10) on x = range",
        "pivot t on id in (1) using max(x)",
        "pivot t on id using max(x)",
        "select max(y) from (select unnest(map_values(o::map(varchar, json))) as y from t)",
        "summarize t",
    ],
)
def test_a_query_that_would_compare_json_as_text_stops(ask, text):
    with pytest.raises(TableError, match=r"the field '[xo]' of 't' is JSON"):
        ask(MIXED, text)


@pytest.mark.parametrize(
    ("text", "answer"),
    [
        ("select max(id) from (from t order by id)", 1),
        ("select count(x) from t where x is not null", 4),
        ("select count(distinct x) from t", 4),
        ("select count(*) from (select distinct * from t)", 4),
        ("select max(t.id) from t, json_each(o)", 1),
        ("select count(*) from t a join t b using (x)", 4),
        ("select arg_max(x, _offset) from t", "n/a"),
        ("select /* é */ max(try_cast(x as double)) from t", Decimal("100.25")),
        ("select max(o.n::double) from t where json_type(o.n) != 'VARCHAR'", Decimal("100.25")),
        ("select count(*) from t where (x->>'$') = 'n/a'", 1),
        ("""select count(*) from t where x = '"n/a"'""", 1),
        ("select count(*) from t where o like '%n/a%' and json_valid(x)", 1),
        ("select max(length(x::varchar)) from t", 6),
    ],
)
def test_other_uses_of_json_are_answered(ask, text, answer):
    assert ask(MIXED, text) == [[answer]]


def test_a_join_with_a_file_is_checked_and_a_query_without_a_plan_is_doubted(ask, tmp_path):
    (file := tmp_path / "ids.csv").write_text("id\n1\n")
    for source in (f"'{file}'", f"read_csv('{file}', header = (1 = 1)) ids"):
        with pytest.raises(TableError, match="the field 'x'"):
            ask(MIXED, f"select /* é */ max(x) from t join {source} using (id)")
    with pytest.raises(Doubt, match=r"cannot be checked.*the field 'x'"):
        ask(MIXED, "pivot t on id, _partition using max(x)")
    assert ask(MIXED, f"select count(x) from t join read_csv('{file}') using (id)") == [[4]]


@pytest.mark.parametrize("walk", [lambda plan, _: plan["renamed"], lambda *_: set()], ids=["fails", "finds nothing"])
def test_a_plan_in_an_unknown_form_leaves_a_query_doubted_only_if_it_names_json(ask, monkeypatch, walk):
    monkeypatch.setattr(sql, "uses_in", walk)
    with pytest.raises(Doubt, match=r"cannot be checked.*the field 'x'"):
        ask(MIXED, "select max(x) from t")
    assert ask(MIXED, "select max(id) from t") == [[1]]


def test_integers_and_booleans_inside_json_are_compared_whatever_is_beside_them(ask):
    topic = Topic(
        [f'{{"o": {{"": 0.5, "a": {{"n": {n}, "on": true, "f": [{n}.4], "x.n": 9.4}}}}}}' for n in (9, 25, 100)]
    )
    assert ask(topic, "select count(*) from t where o.a.n > 9 and o.a.on and (o->'$.a.n') != 100") == [[1]]
    for value in ("o.a.f[0]", 'o.a."x.n"'):
        with pytest.raises(TableError, match="the field 'o'"):
            ask(topic, f"select count(*) from t where {value} > 9")


def test_a_union_is_not_ordered_by_its_branches(ask):
    topic = Topic(['{"x": {"long": 1000}}', '{"x": {"double": 9.4}}'])
    with pytest.raises(TableError, match=r"the field 'x' of 't' is a union.*coalesce\(x.double, x.long\)"):
        ask(topic, "select max(x) from t")
    assert ask(topic, "select max(coalesce(x.double, x.long)) from t") == [[1000]]


def test_groups_of_numbers_with_two_spellings_are_doubted(ask):
    with pytest.raises(Doubt, match=r"25 and 25\.0 would count as different: the field 'x'"):
        ask(Topic(['{"x": 25}', '{"x": 25.0}', '{"x": "n/a"}']), "select x, count(*) from t group by x")


@pytest.mark.parametrize(
    ("topic", "x"),
    [
        (Topic(["a", "b"], keys=["9", "10"]), "_key"),
        (Topic(["9.4", "100.25", "n/a"]), "value"),
        (Topic(['{"a": {"x": "9.4"}}', '{"a": {"x": "100.25"}}']), "a.x"),
        (Topic(['{"x": "20:00:00.000"}', '{"x": "100:00:00.000"}']), "x"),
    ],
)
def test_an_order_of_numbers_in_strings_is_doubted(ask, topic, x):
    with pytest.raises(Doubt, match=f"the field '{x}' of 't' holds numbers as strings"):
        ask(topic, f"select {x} from t order by 1")
    assert ask(topic, f"select count(distinct {x}), max({x} || '') > '1' from t") == [[len(topic.records), True]]


def test_strings_whose_order_is_that_of_their_numbers_are_not_doubted(ask):
    assert ask(Topic(["a", "b"], keys=["01234", "90210"]), "select max(_key) from t") == [["90210"]]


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
    assert (rows["x"][10], [bool(error) for error in rows["_error"][10:12]]) == (2, [False, True])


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
