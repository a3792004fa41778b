"""A query stops if it may compare text that looks like numbers or times."""

import json

import pyarrow as pa
import pytest

from ottla.tables import TableError
from ottla.toolkit.tables.columns import MAP
from ottla.toolkit.tables.queries.words import Words
from tests.toolkit.tables.harness import Topic, cells, hidden

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "text",
    [
        'from t order by "X" desc',
        "select x from t order by other",
        "select y from (select t.x as y from t) where y between '1' and '9'",
        "select greatest(o['x'], '3') from t",
        "select arg_max(id, x) from t",
        "select max(x)::double from t",
        "select cast(x > '9' as int) from t",
        "select x::double as y from t order by x",
        "select (select x from t order by x limit 1)::double",
        "from query('select max(x) from t')",
        "from t asof join u using (x)",
        "select * from t order by 2",
        "from t order by all",
        "select max(#2) from t",
        "select max(columns(*)) from t",
        "summarize t",
    ],
)
def test_a_query_may_order_a_field_that_it_names(text):
    assert Words(text).may_order("X")


@pytest.mark.parametrize(
    "text",
    [
        "select x, temp_max, count(*) from t group by all",
        "select * from t order by other",
        "select other, count(*), sum(a * b) from t group by 1 order by 2 -- x",
        "select x(other), other::x from t order by 1",
        "summarize select other from t",
        "select other from t join u on u.id = t.x join v using (x) where x in ('1') order by other",
        "select max(t.x::double), min(try_cast(o.x as int)), max(o['x']::int), max(strptime(x, '%Y')) from t",
        "select max(replace(x, '$', '')::double), max((o->>'$.x')::double) from t",
    ],
)
def test_a_field_that_is_absent_cast_or_only_grouped_is_not_ordered(text):
    assert not Words(text).may_order("x")


@pytest.mark.parametrize(
    ("values", "cell", "option"),
    [
        (["7", "100", "<0.5", "3"], "<0.5", "--on-error column --type x=double"),
        (["9", "<0.5", "<0.5", "<1", "100"], "<0.5", "--on-error column --type x=double"),
        ([7, 100, "-", "-", "-"], "-", "--on-error column --type x=double"),
        (["1", "1", "1", "W"], "W", "--on-error column --type x=double"),
        (["1.9", "1.10"], "1.10", "--type x=double"),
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


@pytest.mark.parametrize(
    ("values", "condition", "stops"),
    [
        (["1.10", "1.9"], "x = '1.10'", False),
        (["1.10", "1.1"], "x = '1.10'", True),
        (["9.50", "1.9"], "'9.5' = t.x", True),
        (["9.50", "1.9"], "x not in (10, 20)", True),
        (["9.50", "1.9"], "x = _offset", True),
        (["9.50", "1.9"], "_offset = 1 and x is not null", False),
        (["04/05/2026"], "x = '2026-05-04'", True),
        (["1001", "1002", "guest"], "x = _key or x in ('guest', '1001')", False),
    ],
)
def test_a_test_for_equality_stops_if_text_may_give_other_rows(ask, warned, values, condition, stops):
    ask(cells(*values), f"select count(*) from t where {condition}")
    assert len(warned) == stops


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
