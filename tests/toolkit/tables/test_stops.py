"""A query stops if it orders text that looks like numbers or times."""

import json
import re
from decimal import Decimal

import pyarrow as pa
import pytest

from ottla.tables import TableError
from ottla.toolkit.tables.columns import MAP
from tests.toolkit.tables.harness import Topic, cells, columns, hidden

pytestmark = pytest.mark.slow


RATES = columns(x=["9", "100", "<1"], o=[{"x": "9"}, {"x": "100"}, {"x": "<1"}], other=["a", "b", "c"])


@pytest.mark.parametrize(
    "text",
    [
        'from t order by "X" desc',
        "select y from (select t.x as y from t) where y between '1' and '9'",
        "select greatest(o['x'], '3') from t",
        "select arg_max(other, x) from t",
        "select cast(x > '9' as int) from t",
        "select rank() over (order by x) from t",
        "select list(x order by x) from t",
        "select list_sort(list(x)) from t",
        "select (select x from t order by x limit 1)::varchar",
        "from query('select max(x) from t')",
        "from t asof join t u using (x)",
        "select * from t order by 1",
        "select other from t order by (x, other)",
        "select max(#1) from t",
        "select max(columns('^x')) from t",
        "summarize select x from t",
        "select x from t union all select other from t order by 1",
        "select x[1:1] from t order by x",
        "pivot (select x, other from t) on other using max(x)",
        "select a from (pivot (select x, other from t) on other using max(x))",
    ],
)
def test_a_query_stops_if_it_orders_text_that_looks_like_numbers(ask, warned, text):
    ask(RATES, text)
    assert ["x' of 't', which is text because of '<1'" in one for one in warned] == [True]


@pytest.mark.parametrize(
    "text",
    [
        "select x, count(*) from t group by all",
        "select * from t order by other",
        "select x, count(*) from t where other > 'a' group by 1 order by 2",
        "select arg_max(x, other) from t",
        "select other as x from t order by x",
        "select substr(x, 1, 1) as x, count(*) from t group by 1 order by 1",
        "select x[1:1] from t order by 1",
        "select t.other from t join t u using (x) where x in ('1') order by 1",
        "select max(try_cast(x as double)), min(try_cast(o.x as int)), max(x::varchar) from t",
        "pivot (select x, other from t) on x using max(other)",
    ],
)
def test_a_query_that_orders_something_else_does_not_stop(ask, warned, text):
    ask(RATES, text)
    assert warned == []


@pytest.mark.parametrize(
    ("values", "cell", "option"),
    [
        (["7", "100", "<0.5", "3"], "<0.5", "--on-error column --type x=double"),
        (["9", "<0.5", "<0.5", "<1", "100"], "<0.5", "--on-error column --type x=double"),
        ([7, 100, "-", "-", "-"], "-", "--on-error column --type x=double"),
        (["1", "1", "1", "W"], "W", "--on-error column --type x=double"),
        (["7", "2E5", "100"], "2E5", "--type x=double"),
        (["25", "1.234"], "1.234", "--decimal-mark '.' or --decimal-mark ','"),
        (["04/05/2026"], "04/05/2026", "--time-format '%d/%m/%Y' or --time-format '%m/%d/%Y'"),
        (["2026-05-04", "0000-00-00", "2026-05-05"], "0000-00-00", "--on-error column --type x=timestamp "),
        (["2026-05-04T12:00Z", "2026-05-04T11:00"], "2026-05-04T11:00", "--type x=timestamptz"),
        (["$9.50", "$120.00"], "$9.50", "in a cast"),
        (["-", "12%", "45%"], "12%", "in a cast"),
        (["3/21/22", "TBD", "11/25/47"], "3/21/22", "--time-format '%m/%d/%y', where %y is a year from 1969 to 2068"),
        (["-", "?", "x", "y", "(40.00)", *"123456"], "(40.00)", "--on-error column --type x=double"),
        (["9:30", "TBD", "10:00"], "TBD", "convert them in the query"),
        (["25/12/2020", "31/02/2020", "-", "01/02/2021"], "31/02/2020", "convert them in the query"),
        (["9", "3/44/27", "100"], "3/44/27", "convert them in the query"),
        (["1:30", "25:10", "2:00"], "25:10", "convert them in the query"),
        (["<1", "<2"], "<1", "--on-error column --type x=double"),
    ],
)
def test_the_stop_shows_the_cell_and_the_option_that_decides(ask, warned, values, cell, option):
    ask(cells(*values), "select max(x) from t")
    assert [repr(cell) in one and option in one and "--type x=string" in one for one in warned] == [True]
    with pytest.raises(TableError) as raised:
        ask(cells(*values), "select sum(x) from t")
    assert repr(cell) in str(raised.value)


@pytest.mark.parametrize(
    "values",
    [["01067", "9"], ["01234", "12345", "SW1"], ["tea", "cake", 7], ["Yes", "no"], ["3/14/27", "12/40/18", "1/02/03"]],
)
def test_codes_and_words_are_simply_text(ask, warned, values):
    assert (ask(cells(*values), "select max(x) from t"), warned) == ([[max(map(str, values))]], [])


@pytest.mark.parametrize("options", [{"infer_types": False}, {"infer_types": True}, {"types": {"x": pa.string()}}])
def test_a_choice_of_the_user_ends_the_stop(ask, warned, options):
    ask(cells("1.10", "1.9"), "select max(x) from t", **options)
    assert warned == []


def test_a_cell_outside_the_sample_is_shown(ask, warned):
    ask(hidden(['"<0.5"'], '"200"', '{"a; b": %s}'), 'select max("a; b") from t')
    assert ["'<0.5'" in one and "--type 'a; b=double'" in one for one in warned] == [True]


@pytest.mark.parametrize("condition", ["x = 10", "x not in (10, 20)", "x = _offset"])
def test_text_is_not_rounded_to_be_compared_with_a_number(ask, warned, condition):
    ask(cells("+9.50", "+1.9"), f"select count(*) from t where {condition}")
    assert ["would change '+9.50' in 'x'" in one for one in warned] == [True]


@pytest.mark.parametrize("clause", ["order by id", "where id > 1"])
def test_a_code_is_not_joined_with_an_id_that_the_query_needs_as_a_number(ask, warned, clause):
    topics = {"t": columns(id=["7", "42"], n=[7, 8]), "u": columns(code=["007", "42"])}
    ask(topics, f"select id from t join u on id = code {clause}")
    assert ["would change '007' in 'code'" in one for one in warned] == [True]
    assert (ask(topics, f"select id from t join u on id::varchar = code {clause}"), warned) == ([[42]], [])
    assert (ask(topics, "select n from t join u on n = code where code = 7"), warned) == ([[7]], [])


@pytest.mark.parametrize(
    "text",
    [
        "select distinct * from t",
        "from t union from u",
        "from t intersect all from u",
        "from t except all from u",
        "from t union from t union from u",
        "select t.* from t, range(2) union from u",
        "from t natural join u",
        "select distinct * from t join u using (x)",
        "select distinct * from t a join t b using (x)",
        "select distinct * from t where x in (select x from u)",
        "select distinct * from t where x = (select max(x) from t)",
        "with c as (from t), unused as (from u) select distinct * from c",
        "select distinct * from (from t union all from u)",
        "from t except from u",
        "select *, count(*) from t group by all",
        "select count(distinct t) from t",
    ],
)
@pytest.mark.parametrize("infer_types", [None, False])
def test_an_offset_does_not_keep_duplicates_apart_in_silence(ask, warned, text, infer_types):
    ask(cells(1, 1), text, infer_types=infer_types)
    remedy = re.search(r"\* exclude \(.*?\)", warned[0])[0]
    assert (ask(cells(1, 1), f"select distinct {remedy} from t"), warned) == ([[1]], [])


@pytest.mark.parametrize(
    "text",
    ["select distinct x, _offset from t", "select distinct on (_partition, x) * from t", "from t union all from u"],
)
def test_an_offset_that_is_named_or_only_printed_does_not_stop(ask, warned, text):
    assert (len(ask(cells(1, 2), text)) >= 2, warned) == (True, [])


@pytest.mark.parametrize(
    ("text", "rows"),
    [
        ("select distinct t.* from t join u using (x)", 2),
        ("select distinct a.* from t a join t b using (x)", 3),
        ("with c as (from t) select distinct a.* from c a, c b", 3),
        ("select t.*, count(*) from t join u using (x) group by all", 2),
        ("select distinct t.* from t, unnest([x, x])", 3),
        ("select distinct *, unnest([x, x]) from t", 3),
        ("select distinct t.* from t join (values (1), (1)) v(x) using (x)", 2),
        ("from t where x < 2 union from t where x > 0", 3),
        ("from t except from t where x = 1", 1),
        ("from t intersect from t where x = 1", 2),
        ("select count(distinct t) from t join u using (x)", 1),
    ],
)
def test_a_query_may_remove_the_repeats_of_one_record(ask, warned, text, rows):
    assert (len(ask({"t": cells(1, 1, 2), "u": cells(1, 1)}, text)), warned) == (rows, [])


def test_ctes_that_each_use_the_previous_one_twice_are_not_followed_one_by_one(ask, warned):
    steps = [f"c{n + 1} as materialized (select a.x from c{n} a join c{n} b using (x))" for n in range(30)]
    assert (ask(cells(1), f"with c0 as (from t), {', '.join(steps)} from c30"), warned) == ([[1]], [])


DECIMALS = {"price": pa.decimal128(9, 2), "fee": pa.decimal128(9, 4)}


@pytest.mark.parametrize(
    ("text", "remedied", "answer"),
    [
        ("select sum(fee) from t union all select sum(price) from t", ("sum(fee)", "sum(fee)::double"), "0.0032"),
        ("select median(price) from t", ("price", "price::double"), "1.875"),
        ("select count(*) from t where price > '2.495'", ("'", ""), "1"),
        ("select count(*) from t where n in ('1.5', '3')", ("'", ""), "0"),
    ],
)
def test_a_query_that_would_round_declared_decimals_or_a_constant_stops(ask, warned, text, remedied, answer):
    topic = columns(price=[1.25, 2.5], fee=[0.0012, 0.002], n=[1, 2])
    ask(topic, text, types=DECIMALS)
    assert [one.startswith("DuckDB would round") for one in warned] == [True]
    assert (ask(topic, text.replace(*remedied), types=DECIMALS)[0], warned) == ([Decimal(answer)], [])


def test_a_cast_that_the_query_has_may_round(ask, warned):
    query = "select sum(fee)::decimal(38,1), '2.495'::decimal(9,2) from t"
    assert (ask(columns(price=[1], fee=[0.25]), query, types=DECIMALS), warned) == ([[Decimal("0.3"), 2.5]], [])


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("select zip, weight, sum(n), sum(rate) from t group by all", ["rate"]),
        ("select sum(n) from t where zip = 1067 and rate = 9 and weight like '%'", ["rate"]),
        ("select rate, weight::double, sum(zip) from t group by all", ["zip"]),
        ("select rate, zip, nope from t where n like '1'", []),
    ],
)
def test_advice_names_only_the_field_that_is_at_fault(ask, text, named):
    topic = columns(n=["1", "2", "3"], zip=["01067", "1", "2"], rate=["<1", "1", "9"], weight=["1", "2", "<2"])
    with pytest.raises(TableError) as raised:
        ask(topic, text)
    assert (re.findall(r"--type (\w+)", str(raised.value)), "BIGINT" in str(raised.value)) == (named, False)


PRICES = Topic([json.dumps({"o": {"n": number, "s": str(number), "name": "tea"}}) for number in (9.5, 120.25)])


@pytest.mark.parametrize(
    "text",
    [
        "select max(o->>'n') from t",
        "select json_extract_string(o, '$.s') as y from t order by y",
        "from t where o->>'n' = '9.5'",
    ],
)
def test_numbers_that_are_extracted_as_text_are_not_compared(ask, warned, text):
    ask(PRICES, text)
    assert ["write a dot instead" in one for one in warned] == [True]


def test_an_extracted_member_may_be_cast_or_a_word(ask, warned):
    assert (ask(PRICES, "select max((o->>'n')::double), max(o->>'name') from t"), warned) == ([[120.25, "tea"]], [])


MANY_NAMES = Topic([json.dumps({"m": {f"k{number}": 1, "n": number, "s": "tea"}}) for number in range(600)])


def test_a_member_of_json_text_is_compared_only_after_a_cast(ask, warned):
    ask(MANY_NAMES, "select max(m.n) from t")
    assert ["'m' of 't'" in one and "try_cast(NAME as double)" in one for one in warned] == [True]
    with pytest.raises(TableError, match="try_cast"):
        ask(MANY_NAMES, "select sum(m.n) from t")
    assert (ask(MANY_NAMES, "select max(try_cast(m.n as double)) from t"), warned) == ([[599]], [])


def test_the_members_of_a_map_are_watched_like_a_column(ask, warned):
    ask(Topic(['{"m": {"a": "9", "b": "10", "c": "<1"}}']), "select max(m['a']) from t", types={"m": MAP})
    assert ["'<1'" in one for one in warned] == [True]
