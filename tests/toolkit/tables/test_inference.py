"""In a query, the values decide the types without an option."""

import json
from decimal import Decimal

import pyarrow as pa
import pytest

from ottla.tables import TableError
from tests.toolkit.tables.harness import Topic, cells, hidden

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("values", "kind", "shown"),
    [
        (["1001", "", "NA"], "BIGINT", [1001, None, None]),
        (["9.50", "20", "100.25"], "DECIMAL(18,2)", [Decimal("9.50"), 20, Decimal("100.25")]),
        (["3.9", "3.11", "1.0"], "DECIMAL(18,2)", [Decimal("3.9"), Decimal("3.11"), 1]),
        (["1e-03", "2.5E2"], "DECIMAL(21,3)", [Decimal("0.001"), 250]),
        (["True", "false"], "BOOLEAN", [True, False]),
        (["2026-05-04 04:00:00 -0800"], "TIMESTAMP WITH TIME ZONE", ["2026-05-04T12:00:00.000000Z"]),
        ([19.99, 5, -0.1], "DECIMAL(18,2)", [Decimal("19.99"), 5, Decimal("-0.1")]),
        ([19.99, 0.125], "DOUBLE", [Decimal("19.99"), Decimal("0.125")]),
        ([0.5, 1e15], "DOUBLE", [Decimal("0.5"), 10**15]),
        ([0.5, "NaN"], "DOUBLE", [Decimal("0.5"), "NaN"]),
        (['"Stardust"', 1941, True], "VARCHAR", ['"Stardust"', "1941", "true"]),
        ([9.4, "100.25", "n/a"], "DECIMAL(18,2)", [Decimal("9.4"), Decimal("100.25"), None]),
        (["a", [1]], "JSON", ["a", [1]]),
    ],
)
def test_a_field_gets_the_type_of_its_values(ask, values, kind, shown):
    assert ask(cells(*values), "select typeof(x), x from t") == [[kind, value] for value in shown]


@pytest.mark.parametrize("texts", [["F", "T"], ["NO", "true"], ["7", "2E5"]])
def test_a_possible_code_is_converted_only_on_request(ask, texts):
    assert ask(cells(*texts), "select typeof(x), x from t") == [["VARCHAR", text] for text in texts]
    assert ask(cells(*texts), "select typeof(x) from t", infer_types=True)[0] != ["VARCHAR"]


def test_nothing_is_converted_if_the_user_forbids_it_or_a_program_reads(ask):
    topic = Topic(['{"a": "1", "b": 0.5, "c": "x"}', '{"c": 1}'])
    query = "select distinct typeof(a), typeof(b), typeof(c) from t"
    assert ask(topic, query, infer_types=False) == [["VARCHAR", "DOUBLE", "JSON"]]
    assert topic.table(infer_types=True).schema.types[:3] == [pa.int64(), pa.float64(), pa.json_()]


@pytest.mark.parametrize(
    ("usual", "late", "kind"),
    [
        ("1", "007", "VARCHAR"),
        ("1", "2E5", "VARCHAR"),
        ("1", "0.5", "DECIMAL(18,1)"),
        ("1.1", "1.25", "DECIMAL(18,2)"),
        ("true", "F", "VARCHAR"),
        ("", "7", "BIGINT"),
        ("04/05/2026", "25/05/2026", "DATE"),
        ("2026-05-04", "2026-05-04 12:00", "TIMESTAMP"),
        (0.5, 0.125, "DOUBLE"),
    ],
)
def test_a_value_outside_the_sample_starts_the_query_again_once(ask, usual, late, kind):
    topic = hidden([json.dumps(late)], json.dumps(usual), '{"x": %s}')
    assert (ask(topic, "select typeof(x), count(*) from t group by 1"), topic.reads) == ([[kind, 21]], 2)


def test_a_topic_whose_sample_is_right_is_read_once_and_not_at_all_for_its_description(ask):
    topic = hidden(['"7"', '"NA"'], '"1"', '{"x": %s}')
    assert (ask(topic, "describe t")[0][1], topic.reads) == ("BIGINT", 0)
    assert (ask(topic, "select sum(x) from t"), topic.reads) == ([[27]], 1)


@pytest.mark.parametrize(
    ("usual", "late", "condition"),
    [('"1"', '"1.5"', "x = 1.5"), ("1", "1.5", "x = 1.5"), ('"1"', '"a1"', "x like 'a%'"), ("1", '"7"', "x = 7")],
)
def test_a_query_that_the_type_of_the_sample_rules_out_finds_its_row(ask, usual, late, condition):
    assert ask(hidden([late], usual, '{"x": %s}'), f"select _offset from t where {condition}") == [[10]]


def test_a_topic_that_is_joined_with_itself_changes_its_types_on_both_sides(ask):
    topic = hidden(['"01"'], '"1"', '{"x": %s}')
    assert ask(topic, "select count(*) from t a join t b using (x)") == [[401]]


def test_only_the_latest_records_decide_the_types_of_a_table(ask):
    topic = Topic(['{"x": "soon"}', '{"x": "9"}', '{"x": "10"}'], keys="aab")
    assert ask(topic, "select max(x) from t", latest=True) == [[10]]


@pytest.mark.parametrize("keys", [["1001", "1002"], ["1001", "01003"], ["1001", "guest"]])
@pytest.mark.parametrize("ids", [["1001", "7"], ["1001", "none of them"]])
def test_an_id_is_joined_with_a_key(ask, warned, keys, ids):
    topic = Topic([json.dumps({"id": one}) for one in ids], keys=keys)
    assert (ask(topic, "select count(*) from t a join t b on a.id = b._key order by 1"), warned) == ([[1]], [])


@pytest.mark.parametrize("keys", [["7", "007"], ["7", "guest"]])
@pytest.mark.parametrize(
    "query",
    [
        "select count(*) from t a join t b on a.id = b._key",
        "select count(*) from t a join t b on (b.other = a.id)",
        "select count(*) from t where _key in (select id from t)",
    ],
)
def test_an_id_that_is_joined_with_text_is_compared_as_text(ask, warned, keys, query):
    topic = Topic([json.dumps({"id": one, "other": key}) for one, key in zip("78", keys, strict=True)], keys=keys)
    assert (ask(topic, query), warned) == ([[1]], [])


@pytest.mark.parametrize("convert", [str, float])
@pytest.mark.parametrize(
    ("query", "answers"),
    [
        ("select sum(x) from t union all select sum(x * 0.125) from t order by 1", ["0.46875", "3.75"]),
        ("select case when count(*) = 0 then sum(x) else sum(x) * 0.125 end from t", ["0.46875"]),
        ("select value from (unpivot (select sum(x) a, sum(x * 0.125) b from t) on a, b)", ["3.75", "0.46875"]),
    ],
)
def test_sums_with_different_decimal_places_are_not_rounded_where_they_meet(ask, convert, query, answers):
    assert ask(cells(*map(convert, ["1.25", "2.5"])), query) == [[Decimal(answer)] for answer in answers]


def test_sums_with_the_same_decimal_places_stay_exact_in_a_union(ask):
    query = "select sum(x) from t union all select sum(x * 1.19)::decimal(9,2) from t order by 1"
    assert ask(cells(0.1, 0.2), query) == [[Decimal("0.3")], [Decimal("0.36")]]


def test_rounding_is_also_found_beside_fields_without_a_type(ask):
    topic = Topic(['{"x": 1.25, "a": null, "b": {"c": null, "d": [], "e": {}}, "f": [1, "a"], "F": 1}'])
    assert ask(topic, "select least(sum(x), 0.125) from t") == [[Decimal("0.125")]]


@pytest.mark.parametrize("convert", [str, float])
@pytest.mark.parametrize(
    ("expression", "answer"),
    [
        ("sum(x) - 3.8", "0"),
        ("median(x)", "0.85"),
        ("quantile_cont(x, 0.875)", "1.8125"),
        ("quantile_cont(x, [0.875])[1]", "1.8125"),
        ("percentile_cont(0.875) within group (order by x)", "1.8125"),
        ("distinct quantile_cont(x, 0.875) over ()", "1.8125"),
        ("list_median(list(x) filter (x > 1)) - 1.5", "0.25"),
        ("min(case when x < 1 then 0.125 else x end)", "0.125"),
    ],
)
def test_a_decimal_rounds_no_answer(ask, convert, expression, answer):
    topic = cells(*map(convert, ["0.1", "0.2", "1.5", "2.0"]))
    assert ask(topic, f"select {expression} from t") == [[Decimal(answer)]]


@pytest.mark.parametrize(
    ("query", "advice"),
    [
        ("from t where id like '1%' and id > 0", "NAME::varchar)"),
        ("select sum(id) from t where id <> 'none'", "NAME::varchar)"),
        ("select id + 1, price * price * price from t", "--type price=double)"),
        ("select sum(zip) from t", "--type zip=bigint)"),
        ("select zip->>'$' from t", "--type zip=json)"),
        ("select year(nothing) from t", "--type NAME=timestamptz)"),
    ],
)
def test_a_refusal_because_of_a_type_is_short_and_names_the_option(ask, query, advice):
    topic = Topic(['{"id": "1", "day": "2026-05-04", "price": 123456789.5, "zip": "01067", "nothing": null}'])
    with pytest.raises(TableError) as raised:
        ask(topic, query)
    assert str(raised.value).endswith(advice)
    assert len(str(raised.value)) < 250
