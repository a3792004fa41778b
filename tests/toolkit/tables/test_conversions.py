"""A query gets a field as it is stored if it only prints the field, groups by it, or treats it as text."""

import json
import random
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest

from ottla.toolkit.tables.errors import TableError
from ottla.toolkit.tables.printing import json_texts
from ottla.toolkit.tables.queries.planner import Planner
from tests.toolkit.tables.harness import Topic, cells, columns, hidden

pytestmark = pytest.mark.slow

TOPICS = {
    "t": columns(
        n=[1, 2, 3],
        id=["7", "42", "100"],
        v=["3.1", "3.11", "3.9"],
        w=["3.1", "3.10", "3.9"],
        price=["10.50", "9.5", "NA"],
        cost=["10.50", "10.2", "9.3"],
        paid=["10.5", "9", "NA"],
        day=["2026-05-04", "2026-11-01", "2025-01-01"],
        ok=["True", "False", "True"],
        name=["b", "A", ""],
        amount=[2.5, 3.1, 0.1],
        mixed=[2.2, "", 10],
        ship=[{"fee": "10", "v": "3.1"}, {"fee": "9", "v": "3.11"}, {"fee": "NA", "v": "1"}],
        fees=[["10", "9"], ["3.1"], []],
    ),
    "u": columns(id=["7", "8"], code=["007", "42"], guest=["7", "guest"], qty=["100", "9"], v=["3.1", "3.25"]),
}


def first_cells(rows):
    """Return the first column as JSON, in which a string differs from a number, and 3.1 from 3.10."""
    return " ".join(str(row[0]) if isinstance(row[0], Decimal) else json.dumps(row[0], default=str) for row in rows)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("select v from t order by id desc", '"3.9" "3.11" "3.1"'),
        ("select amount from t", "2.5 3.1 0.1"),
        ("select mixed from t", '2.2 "" 10'),
        ("select mixed from t group by 1 order by min(n)", '"2.2" "" "10"'),
        ("select fees from t", '["10", "9"] ["3.1"] []'),
        ("select ship.v from t order by ship.fee", '"3.11" "3.1" "1"'),
        ("select w from t group by 1 order by sum(price)", '"3.10" "3.1" "3.9"'),
        ("with c as (from t) select lag(v) over (order by n) from c order by n", 'null "3.1" "3.11"'),
        ("select arg_max(v, day) from t", '"3.11"'),
        ("select (select v from t where n = 1)", '"3.1"'),
        ("select v from t union all select v from u", '"3.1" "3.11" "3.9" "3.1" "3.25"'),
        ("select v from t where v like '%9' union all select v from u", '"3.9" "3.1" "3.25"'),
        ("select v from t union all select 'total'", '"3.1" "3.11" "3.9" "total"'),
        ("select [w] from t", '["3.1"] ["3.10"] ["3.9"]'),
        ("select [w, v, id] from t where n = 2", '["3.10", "3.11", "42"]'),
        ("select [w, 'next'] from t where n = 2", '["3.10", "next"]'),
        ("select [w, '3.2'] from t where n = 2", '["3.10", "3.2"]'),
        ("select [id, '007'] from t where v > '3.5' order by name", '["100", "007"]'),
        ("select array_to_string([id, '007'], '-') from t where n = 1", '"7-007"'),
        ("select count(*) from t where list_contains([id, '8'], '007')", "0"),
        ("select [ok, 'yes'] from t where n = 1", '["True", "yes"]'),
        ("select json_object('is', w, 'of', [id]) from t where n = 2", '{"is": "3.10", "of": ["42"]}'),
        ("select json_array(w, n) from t where n = 2", '["3.10", 2]'),
        ("select json_object(w, n) from t where n = 2", '{"3.10": 2}'),
        ("select w from t where n = 2 union all select amount from t where n = 1", '"3.10" "2.5"'),
        ("select w from t order by string_split(w, '.')::int[]", '"3.1" "3.9" "3.10"'),
        ("select any_value(v) from t", '"3.1"'),
        ("select mode(w) from t where n = 2", '"3.10"'),
        ("select approx_count_distinct(w) from t", "3"),
        ("select fees from t where len(fees) = 1", '["3.1"]'),
        ("select array_to_string(fees, ' ') from t", '"10 9" "3.1" ""'),
        ("select 'v' || v || name from t", '"v3.1b" "v3.11A" "v3.9"'),
        ("select string_agg(v, ' ' order by n) from t", '"3.1 3.11 3.9"'),
        ("select n from t where v = '3.14' or id in ('007', '42')", "2"),
        ("select n from t where (id, v) = ('7', '3.1')", "1"),
        ("select id from t where id like '1%' and day <> 'unknown' and v > 3", '"100"'),
        ("select day[1:4] from t group by 1 order by sum(price)", '"2026" "2025"'),
        ("select left(v, id) from t order by name collate nocase", '"3.9" "3.11" "3.1"'),
        ("select coalesce(id, 'none') from t", '"7" "42" "100"'),
        ("select t.n from t join u on t.id = u.code", "2"),
        ("select count(t.id) from t join u on t.id = u.guest", "1"),
        ("select count(*) from t join u using (id) where u.id = '007'", "0"),
        ("select count(*) from t join u on t.id = u.id and u.id like '%' and t.id = u.code", "0"),
        ("select v from t where id like '7' and id in (select id from u where qty > 10)", '"3.1"'),
        ("select w from t where w is not null group by 1 order by min(n)", '"3.1" "3.10" "3.9"'),
        ("select count(distinct w) from t", "3"),
        ("select w from t a where n = (select max(n) from t b where b.w = a.w) order by n", '"3.1" "3.10" "3.9"'),
        ("pivot (select w, name, ok, n from t) on name, ok using sum(n) order by w::varchar", '"3.1" "3.10" "3.9"'),
    ],
)
def test_a_field_stays_as_it_is_stored(ask, warned, text, expected):
    assert (first_cells(ask(TOPICS, text)), warned) == (expected, [])


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("select sum(price) from t", "20.00"),
        ("select max(price) from t", "10.50"),
        ("select max(cost), sum(cost) from t", "10.50"),
        ("select cost from t where cost > 10 order by cost", "10.20 10.50"),
        ("select max(cost) from t where cost <> 10.5", "10.20"),
        ("select median(cost) from t", "10.2"),
        ("select list_sort([id])[1] from t order by 1", "7 42 100"),
        ("select unnest([id, qty]) x from u order by x", "7 8 9 100"),
        ("select list_max([id, qty]) from u", "100 9"),
        ("select list_max([id, '20']) from t", "20 42 100"),
        ("select list_sort(l)[1] from (select [id, '20'] l from t)", "7 20 20"),
        ("select unnest([id, '20']) x from t where n = 3 order by x", "20 100"),
        ("select list_sum([id, '20']) from t", "27 62 120"),
        ("select list_sum([id, qty]) from u", "107 17"),
        ("select [id, amount][1] from t", "7.00 42.00 100.00"),
        ("select [amount, mixed][2] from t", "2.20 null 10.00"),
        ("select sum(amount) from t", "5.70"),
        ("select sum(mixed) from t", "12.2"),
        ("select count(price) from t", "2"),
        ("select count(distinct paid) from t", "2"),
        ("select n from t where paid is null", "3"),
        ("select paid::double from t", "10.5 9.0 null"),
        ("select id from t order by (id, n)", "7 42 100"),
        ("select n from t where ok = 'true' and day = '2025-1-1'", "3"),
        ("select n from t where price = paid", "1"),
        ("select n from t where price = 9.5", "2"),
        ("select count(*) from t a join t b using (paid)", "2"),
        ("select n from t where amount > '2.495' and v > '3.105'", "2"),
        ("select max(fees[1]) from t", "10.0"),
        ("select unnest(fees) fee from t order by fee", "3.1 9.0 10.0"),
        ("select sum(coalesce(price, id)) from t where day like '2%'", "120.00"),
        ("select x from (select id x from t union all select qty from u) order by 1", "7 9 42 100 100"),
        ("select sum(x) from (select id x from t union all select qty from u)", "258"),
        ("select n from t a where exists (from t b where b.price > a.price)", "2"),
        ("select hash(id) = hash(7::bigint) from t limit 1", "true"),
        ("select column_type from (describe select w from t)", '"DECIMAL(18,2)"'),
    ],
)
def test_any_other_use_converts_a_field(ask, warned, text, expected):
    assert (first_cells(ask(TOPICS, text)), warned) == (expected, [])


@pytest.mark.parametrize(
    "text",
    [
        "select w, count(*) from t group by 1 order by 1",
        "select distinct w from t where w > 3",
        "select sum(w) from t where w = '3.1'",
        "select 'v' || w from t order by w",
        "select count(*) from t join u on t.w = u.v",
        "select count(distinct w) over (), max(w) over () from t",
        "select max(w) from t",
        "select max(w), sum(price) from t where n > 1",
        "select count(*) from t where w >= '3.10'",
        "select n from t order by w",
        "select list_max([w, v]) from t",
        "select [w, id], max(id) over () from t",
        "select [w, amount] from t",
        "select to_json(w) from t",
    ],
)
def test_versions_are_not_converted_unless_the_query_uses_them_only_as_numbers(ask, warned, text):
    ask(TOPICS, text)
    assert ["'w' of 't' may hold versions, such as '3.10'" in one and "--type w=" in one for one in warned] == [True]


@pytest.mark.parametrize(
    ("values", "are_versions"),
    [
        (["3.9", "4.1", "3.10"], True),
        (["3.10", *["1.5"] * 30, "3.9"], True),
        (["20260504.9", "20260504.10"], True),
        (["9.5", "10.50"], False),
        (["110.5", "10.50", "-10.5"], False),
        (["250000.5", "310000.50", "-1250.5", "1250.50"], False),
        (["3.10", "3.11", "3", "3.125"], False),
    ],
)
def test_a_version_ends_in_zero_beside_a_shorter_fraction_with_the_same_whole_part(ask, warned, values, are_versions):
    assert ask(cells(*values), "select max(x) from t") == [[max(map(Decimal, values))]]
    assert len(warned) == are_versions


def test_a_workbook_keeps_possible_versions_whatever_their_whole_parts(ask):
    assert ask(cells("2.9", "3.10"), "select x from t", is_for_workbook=True) == [["2.9"], ["3.10"]]


def test_the_advice_about_versions_works(ask, warned):
    query = "select arg_max(w, string_split(w, '.')::int[]) from t"
    assert (ask(TOPICS, query, types={"w": pa.string()}), warned) == ([["3.10"]], [])
    assert (ask(TOPICS, "select max(cost) from t", types={"cost": pa.float64()}), warned) == ([[10.5]], [])


def test_a_version_outside_the_sample_is_not_merged(ask, warned):
    ask(hidden(['"3.10"'], '"3.1"', '{"x": %s}'), "select x from t group by 1 order by 1")
    assert ["may hold versions" in one for one in warned] == [True]


def test_a_field_that_is_treated_as_text_is_not_ordered_as_text(ask, warned):
    ask(TOPICS, "select id from t where id like '%' order by id")
    assert ["also treats it as text" in one for one in warned] == [True]
    assert (ask(TOPICS, "select id from t where id like '%' order by id::int limit 1"), warned) == ([["7"]], [])


@pytest.mark.parametrize("other", [["2026-05-04", "unknown"], ["5/4/2026 0:00", "5/14/2026 0:00"]])
def test_a_date_is_joined_with_text_that_duckdb_cannot_cast(ask, warned, other):
    topics = TOPICS | {"u": columns(day=other)}
    assert (ask(topics, "select n from t join u using (day)"), warned) == ([[1]], [])


def test_a_date_is_not_joined_as_text_with_dates_in_an_ambiguous_notation(ask):
    with pytest.raises(TableError, match="is ambiguous; add --time-format"):
        ask(TOPICS | {"u": columns(day=["5/4/2026", "1/2/2026"])}, "select n from t join u using (day)")


def test_an_option_converts_all_fields_or_none(ask):
    assert ask(TOPICS, "select id, ok, name from t where n = 3", infer_types=True) == [[100, True, ""]]
    assert ask(TOPICS, "select max(id), count(price) from t", infer_types=False) == [["7", 3]]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("select paid from t", "10.5 9.0 null"),
        ("select paid from t where paid <> 'NA'", "10.5 9.0"),
        ("select id from t where id in ('007', '42')", "42"),
        ("select id from t union all select qty from u", "7 42 100 100 9"),
        ("select mixed from t", "2.2 null 10.0"),
        ("select w from t where n = 2", '"3.10"'),
        ("select code from u where qty = 9", '"42"'),
        ("select id::varchar from t", '"7" "42" "100"'),
    ],
)
def test_a_workbook_gives_printed_fields_the_types_of_an_export(ask, text, expected):
    assert first_cells(ask(TOPICS, text, is_for_workbook=True)) == expected


@pytest.mark.parametrize("options", [{"infer_types": False}, {"types": {"id": pa.string()}}])
def test_an_option_keeps_a_field_as_text_in_a_workbook(ask, options):
    assert ask(TOPICS, "select id from t where n = 1", is_for_workbook=True, **options) == [["7"]]


@pytest.mark.parametrize("table", ["'{}'", "read_csv('{}') as labels"])
def test_the_rule_holds_in_a_join_with_a_local_file(ask, tmp_path, table):
    (file := tmp_path / "labels.csv").write_text("id,label\n7,seven\n")
    query = f"select v, label from t join {table.format(file)} on labels.id = t.id where day like '2%'"
    assert ask(TOPICS, query) == [["3.1", "seven"]]


def test_a_query_that_needs_text_can_be_explained(ask):
    assert ask(TOPICS, "explain select v from t where id like '1%'")[0][0] == "physical_plan"


def test_a_field_that_stays_is_read_once_whatever_follows_the_sample(ask):
    topic = hidden(['"guest"'], '"1"', '{"x": %s}')
    assert (ask(topic, "select x, count(*) from t group by 1 order by 2"), topic.reads) == (
        [["guest", 1], ["1", 20]],
        1,
    )


def test_a_field_may_have_any_name(ask):
    topic = Topic([json.dumps({'a"b': {"c d": "3.1", "C D": "3.11"}, "field 0": "2"})] * 2)
    assert ask(topic, 'select "a""b"."c d", sum("field 0") from t group by 1') == [["3.1", 4]]
    assert ask(cells("1"), "select x, 'ENUM(''field 9'')' from t") == [["1", "ENUM('field 9')"]]


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("select * from t order by 150", "1.5"),
        ("select sum(columns('c.*')) from t", Decimal("11.75")),
        ("select c0, sum(columns('c1.*')) from t group by 1 order by 2", "1.5"),
        ("select count(*) from t where columns('c.*') like '1%'", 2),
        ("select c0, sum(c1), max(c2) from t where c3 like '1.%' group by 1", "1.5"),
    ],
)
def test_a_wide_topic_needs_few_plans(ask, monkeypatch, text, first):
    plans, plan = [], Planner.plan
    monkeypatch.setattr(Planner, "plan", lambda self, types: plans.append(types) or plan(self, types))
    assert ask(columns(**{f"c{number}": ["1.5", "10.25"] for number in range(200)}), text)[0][0] == first
    assert len(plans) < 50


STRINGS = [
    ["7", "42", "100", "-3"],
    ["7", "007", "guest", ""],
    ["3.1", "3.11", "3.9", "2.14"],
    ["3.1", "3.10", "10.50", "NA", ""],
    ["1,5", "10,25", "9"],
    ["1e3", "1000", " 1000", "null"],
]
TIMES = [["2026-05-04", "2026-5-4", ""], ["2026-05-04T00:30:00+02:00", "2026-05-03T22:30:00Z"], ["True", "true", "NA"]]


@pytest.mark.parametrize("seed", [*range(5), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(5, 200))])
def test_queries_that_print_group_and_filter_by_text_agree_with_duckdb(ask, warned, tmp_path, seed):
    rng = random.Random(seed)
    pools = {"a": rng.choice(STRINGS), "b": rng.choice(STRINGS), "s.x": rng.choice(STRINGS), "m": rng.choice(TIMES)}
    rows = []
    for number in range(30):
        a, b, x, m = (rng.choice([*pool, None]) for pool in pools.values())
        rows.append({"n": number, "a": a, "b": b, "s": {"x": x}, "m": m, "f": rng.choice([3.1, 3.11, 0.5])})
    lines = list(map(json.dumps, rows))
    (path := tmp_path / "t.json").write_text("\n".join(lines))

    def generated():
        one, other, filtered = rng.choice([*pools, "f"]), rng.choice(list(pools)), rng.choice(list(pools))
        constant = rng.choice(rng.choice(STRINGS))
        conditions = [
            f"{filtered} like '%{constant[:1]}%'",
            f"{filtered} <> 'guest'",
            f"{filtered} || '' = '{constant}'",
        ]
        if filtered != "m":  # a quoted time is a time
            conditions += [f"{filtered} = '{constant}'", f"{filtered} not in ('{constant}', '3.1')"]
        source = f"from t where {rng.choice([*conditions, 'true'])}"
        return rng.choice(
            [
                f"select {one}, {other} || '-' || a {source} order by n",
                f"select {one}, {other}, count(*), sum(n)::int {source} group by 1, 2 order by min(n)",
                f"with c as (select n, {one} as y {source}) select y, lag(y) over (order by n) from c order by n",
                f"select count(*) from (select distinct {one}, {other} {source})",
                f"select y from (select n, {other} y {source} union all select n + 30, b from t) order by n",
                f"select {one}, count(*) over (partition by {other}) {source} order by n",
            ]
        )

    types = "{n: 'bigint', a: 'varchar', b: 'varchar', s: 'struct(x varchar)', m: 'varchar', f: 'double'}"
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
        database.execute(f"create table t as from read_json('{path}', columns = {types})")
        for query in (generated() for _ in range(8)):
            arrays = [column.combine_chunks() for column in database.sql(query).to_arrow_table().columns]
            texts = zip(*map(json_texts, arrays), strict=True)
            expected = [[json.loads(cell, parse_float=Decimal) for cell in row] for row in texts]
            assert (repr(ask(Topic(lines), query)), warned) == (repr(expected), []), query
