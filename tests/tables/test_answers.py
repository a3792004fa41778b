"""A number or a string behaves as one, or a message says which field does not."""

import base64
import json
import logging
import random
import re
from collections import Counter
from decimal import Decimal

import polars
import pyarrow as pa
import pytest

from ottla.tables import RecordMismatch, TableError, TopicTable
from ottla.tables.columns import JSON, MAP
from tests.tables.harness import Topic, hidden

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
def test_generated_queries_agree_with_python_or_name_the_field(ask, warned, seed):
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
        ask(topic, f"select max({x}) from {source}")
        assert len(warned) == 1
        assert re.search(r"values in '([ab.]*x|value)' of 't', so they are JSON", warned[0])
        numbers = [float(value) for value in values if not isinstance(value, str)]
        ((count, greatest),) = ask(topic, f"select count({x}), max(try_cast({x} as double)) from {source}")
        assert (count, float(greatest)) == (len(values), max(numbers))
        return
    limit = "a" if makers == STRINGS else 9
    questions = f"max({x}), count(*) filter ({x} > {limit!r}), count(distinct {x}), list({x} order by {x})"
    expected = [max(values), sum(value > limit for value in values), len(set(values)), sorted(values)]
    assert ask(topic, f"select {questions} from {source} where {x} is not null") == [expected]


MIXED = Topic([f'{{"id": 1, "x": {text}}}' for text in ("9.4", "100.25", "25", '"n/a"')])
NUMERALS = Topic([f'{{"id": 1, "x": "{text}", "name": "ann"}}' for text in ("9.4", "100.25", "25")])


@pytest.mark.parametrize(
    "text",
    [
        "from t order by x",
        'from t order by "X" desc',
        "from t order by all",
        "from t order by #2",
        "select max(#2) from t",
        "select max(b) from t u(a, b)",
        "select max(columns('^x')) from t",
        "select * from t a join t b using (id) order by 2",
        "select max(x) from t a natural join t b",
        "select greatest(x, '3'), list_sort([x]) from t",
        "select max(replace(x, '$', '')) from t",
        "from t where x = 9",
        "from t where x in (9, 100)",
        "from t where '25' > any (select x from t)",
        "with u as (from t), v as (from u where x > '25') select id from v",
        "select id, x from t order by 2 desc",
        "select x from (select id, x from t) order by 1",
        "select * from t order by 2",
        "(select x from t) order by 1",
        "select * exclude (id) replace (max(x) over () as x) from t",
        "select x y from t order by y",
        "select max(z) from (select y as z from (select t.x as y from t))",
        "with u as (select x as y from t) select max(y) from u",
        "from t a join t b on a.x < b.x",
        "select /* é */ min(x) from t",
        "select x from t group by x having x > '1'",
        "select count(*) as x from t group by x having x > '1'",
        "select sum(x::double) as x from t group by id having x > 1 and max(x) > '3'",
        "select first(x) y from t having y > '3'",
        "select max(columns(*)) from t",
        "select rank() over (order by x) from t",
        "select max(y) from t, unnest([x]) u(y)",
        "pivot t on id using max(x)",
        "select max(x)::double from t",
        "select cast(max(trim(t.x)) as double) as x from t",
        "select cast(case when x > '9' then 1 end as int) from t",
        "from t where x not between '1' and '9'",
        "select x::double as y from t order by x",
        "select trim(x) as x from t order by x",
        "select max(y) from (select case when id = 1 then x end y from t)",
        "select (select x from t order by x limit 1)::double",
        "summarize t",
        "from (pivot (from t) on id, name || 'é' using max(x)) limit 1",
        "select max(y) from (select * rename (x as y) from t)",
        "select name from t union all select x from t order by 1",
        "select max(x) over () from t",
        "select max(x.trim()) from t",
        "select max(t.x) from t, (select x::double as x from t) u",
        "with recursive u(y) as (select x from t union select y from u) select max(y) from u",
    ],
)
def test_a_query_that_uses_a_field_as_text_is_doubted_once(ask, warned, text):
    ask(NUMERALS, text)
    assert [("'x' of 't'" in one, "add --infer-types" in one) for one in warned] == [(True, True)]


@pytest.mark.parametrize("topic", [MIXED, NUMERALS], ids=["mixed", "numerals"])
@pytest.mark.parametrize(
    "text",
    [
        "from t order by id",
        "select * exclude (x) from t",
        "select distinct t.x as y from t limit 2",
        "select x, count(*) from t group by x order by 2 desc",
        "select max(id) as x from t where 'x' != '' -- x",
        "with u as (select x, id from t) select x from u join (select id, x y from t) v using (id) group by all",
        "select count(*) x from t",
        "summarize select id from t",
        "describe select max(x) from t",
        "explain select max(x) from t",
        "from t where x = '25' or '25' is distinct from x or '25' in (select x from t)",
        "from t a join t b using (x)",
        "select count(distinct x), count(x), first(x), mode(x) from t",
        "select * from t order by 1",
        "select * replace (id + 1 as id) from t order by 1",
        "select max(columns('^id')) from t",
        "from t order by hash(x)",
    ],
)
def test_selecting_or_grouping_by_it_draws_no_warning(ask, warned, topic, text):
    ask(topic, text)
    assert warned == []


@pytest.mark.parametrize(
    "text",
    [
        "from t where name = 'ann' or 'bob' = name or name in ('eve', 'joe') or name like 'a%' order by name",
        "select max(x::double), min(cast(t.x as double)), sum(try_cast(o.x[1] as int)), max(o['x'][1]::int) from t",
        "select max(trim(x)::double), max(cast(nullif(x, '') as double)), max((x)::double) from t",
        "select sum(case when x = '' then null else x end::double) from t where x <> 'NA' and x is not null",
        "select max(replace(price, ',', '.')::double), max(strptime(day, '%b %d %Y')) from t",
        "select split_part(day, ' ', 3), day[1:3], count(day) from t where day like 'Jan%' group by all order by 1",
        "select x::double as x from t order by x",
        "select x::double x from t order by x",
        "select name, sum(x::double) as x from t group by name having x > 3 and count(*) > 0",
        "select max((o->>'$.x[0]')::double) from t",
        "pivot t on name using sum(x::double) group by day",
        "select name from t where exists (select x from t)",
        pytest.param(f"select {' + '.join(['x::double'] * 400)} from t", id="deep"),
        "select max(y::double) from (select trim(x) as y from t group by trim(x))",
        "select x::double from t order by 1 desc",
        "select strptime(day, '%b %d %Y') as day from t order by all",
        "with u as (select cast(x as double) x from t), v as (select x as y from u) select max(y) from v",
        "select max(x) from (select * replace (x::double as x) from t) where x > 1",
    ],
)
def test_a_word_a_cast_and_parsing_draw_no_warning(ask, warned, text):
    row = {"x": "9.5", "o": {"x": ["1"]}, "price": "9,5", "day": "Jan 1 2000"}
    ask(Topic([json.dumps(row | {"name": name}) for name in ("ann", "")]), text)
    assert warned == []


@pytest.mark.parametrize("topic", [MIXED, NUMERALS], ids=["mixed", "numerals"])
def test_a_choice_of_the_user_ends_the_warning(ask, warned, topic):
    for options in ({"infer_types": False}, {"types": {"x": pa.string()}}, {"types": {"x": pa.float64()}}):
        ask(topic, "select max(x) from t", **options)
        assert warned == []
    ask(topic, "select max(x) from t", infer_types=True)
    assert ["--type x=double" in one for one in warned] == ([True] if topic is MIXED else [])


def test_a_member_of_objects_that_are_json_text_is_read_without_a_warning(ask, warned):
    assert (ask(Topic(['{"m": {"": 1, "a": "tea"}}']), "select m->>'a' from t"), warned) == ([["tea"]], [])


PRICES = Topic([json.dumps({"o": {"n": number, "s": str(number), "name": "tea"}}) for number in (9.5, 120.25)])


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("select max(o->>'n') from t", "write a dot instead"),
        ("select json_extract_string(o, '$.n') as y from t order by y", "write a dot instead"),
        ("select max(o->>'s') from t", "add --infer-types"),
    ],
)
def test_numbers_that_are_extracted_as_text_and_ordered_are_doubted(ask, warned, text, advice):
    ask(PRICES, text)
    assert [advice in one for one in warned] == [True]


def test_an_extracted_member_may_be_selected_cast_or_a_word(ask, warned):
    text = "select max((o->>'n')::double), max(o->>'name'), count(distinct o->>'n') from t"
    assert (ask(PRICES, text), warned) == ([[120.25, "tea", 2]], [])


@pytest.mark.parametrize(
    ("texts", "is_doubted"),
    [(("9,50 EUR", "120,00 EUR"), True), (("CHF 9.50", "CHF 120.00"), True), (("INV 950", "INV 951"), False)],
)
def test_amounts_with_the_name_of_a_currency_are_not_ordered_as_text(ask, warned, texts, is_doubted):
    ask(Topic([json.dumps({"x": text}) for text in texts]), "select max(x) from t")
    assert ["they have a unit" in one for one in warned] == [True] * is_doubted


MANY_NAMES = Topic([json.dumps({"m": {f"k{number}": 1, "n": number, "s": "tea"}}) for number in range(600)])


@pytest.mark.parametrize(
    "text",
    [
        "select max(m.n) from t",
        "select max(t.m['n']) from t",
        "select m.n as y from t order by y",
        "select max(c.n) from (select m as c from t)",
    ],
)
def test_a_member_of_json_text_that_is_compared_draws_the_warning(ask, warned, text):
    ask(MANY_NAMES, text)
    assert ["'m' of 't'" in one and "try_cast(MEMBER as double)" in one for one in warned] == [True]


@pytest.mark.parametrize("types", [{}, {"m": MAP}], ids=["json", "map"])
def test_the_advice_on_a_member_gives_the_answer_and_ends_the_warning(ask, warned, types):
    with pytest.raises(TableError, match=r"try_cast\(MEMBER as double\) for a number, and \(MEMBER->>'\$'\)"):
        ask(MANY_NAMES, "select sum(m.n) from t", types=types)
    query = "select max(try_cast(m.n as double)), count(*) filter ((m.s->>'$') = 'tea') from t"
    assert (ask(MANY_NAMES, query, types=types), warned) == ([[599, 600]], [])


def test_the_doubt_names_just_the_fields_whose_order_is_wrong(ask, warned):
    row = {"before": {"n": "1"}, "after": {"n": "2"}, "zip": "01234", "deck": "", "on": "2026-5-4", "mixed": 1}
    topic = Topic([json.dumps(row), json.dumps(row | {"after": {"n": "10"}, "deck": "C", "mixed": "a"})])
    ask(topic, """select max(after['n']), max(zip), count(deck), min("on"), max(mixed), date '2026-01-01' from t""")
    (warning,) = warned
    assert ("'after.n', 'on' of 't' as text" in warning, "in 'mixed' of 't'" in warning) == (True, True)


def cells(*texts):
    return Topic([json.dumps({"x": text}) for text in texts])


@pytest.mark.parametrize(
    ("texts", "query", "is_wrong"),
    [
        (["80331", "10115"], "from t order by x", False),
        (["9.5", "8.25"], "select max(x) from t", False),
        (["2026", "1999"], "from t where x between '2000' and '2030'", False),
        (["20", "30"], "from t where x > '100'", True),
        (["20", "30"], "select max(x) from (select x from t union all select '100')", True),
        (["20", "30", ""], "select min(x) from t", True),
        (["-20", "-30"], "select max(x) from t", True),
        (["$9.50", "$120.00"], "select max(x) from t", True),
        (["7", "120"], "from t where x = 7", False),
        (["Yes", "no"], "from t order by x", False),
        (["2026-05-04", "2026-05-04T12:00:00.5", ""], "from t where x >= '2026-05'", False),
        (["2026-05-04T12:00:00Z", "2026-12-04T09:00:00Z"], "select max(x) from t", False),
        (["2026-05-04T12:00:00+02:00", "2026-05-04T12:00:00.25+02:00"], "select max(x) from t", False),
        (["2026-05-04T12:00:00Z", "2026-05-04T12:00:00.25Z"], "select max(x) from t", True),
        (["2026-05-04T12:00:00+02:00", "2026-05-04T11:00:00+00:00"], "select max(x) from t", True),
        (["2026-05-04 12:00", "2026-05-04T11:00"], "select max(x) from t", True),
        (["25.12.2025", "13.01.2026"], "select max(x) from t", True),
        (["9:30", "10:00"], "select max(x) from t", True),
    ],
)
def test_strings_that_are_written_alike_may_be_compared_as_text(ask, warned, texts, query, is_wrong):
    ask(cells(*texts), query)
    assert len(warned) == is_wrong


@pytest.mark.parametrize(
    ("query", "is_wrong"),
    [
        ("from t a join t b on a.price = b.whole", True),
        ("from t where order_.whole is not distinct from trim(price)", True),
        ("from t join (select whole as price from t) using (price)", True),
        ("from (select price from t) natural join (select whole as price from t)", True),
        ("from t where whole in (price, '3')", True),
        ("from t where price = (select max(whole) from t)", True),
        ("from t join (select whole * 1 as same from t) on price = same", True),
        ("from t a join t b on a.price = (b.whole - 5) * 2", True),
        ("from t where price = (select count(*) + 8 from t)", True),
        ("from t where price = (select 10)", True),
        ("from t join (select row_number() over () as place from t) on price = place", True),
        ("from t where price = coalesce(whole, 0)", True),
        ("from t where price = fraction::int", True),
        ("from t where price = day(date '2026-05-10')", True),
        ("from t where price = extract(day from date '2026-05-10')", True),
        ("from t where price = date_diff('day', date '2026-05-10', date '2026-05-20')", True),
        ("from t where price = dayofyear(date '2026-01-10')", True),
        ("from t join unnest([10, 11]) u(number) on price = number", True),
        ("from t join unnest([9.5, 11]) u(number) on price = number", False),
        ("from t where price = extract(epoch from interval '9.5 seconds')", False),
        ("from t a join (select whole from t union all select null) b on a.price = b.whole", True),
        ("from t a join (select null as n union all select whole from t) b on a.price = b.n", True),
        ("from t a join (select whole from t union all from range(3)) b on a.price = b.whole", True),
        ("from t join (select quantile(whole, 0.5) as middle from t) on price = middle", True),
        ("from t where price = fdiv(cents, 100)", False),
        ("from t where price = greatest(abs(whole), 1)", True),
        ("from t where price = case when code = '10' then whole end", True),
        ("from t join (values ('a', 10), ('b', 3)) v(name, number) on price = number", True),
        ("from t join range(11) r(number) on price = number", True),
        ("with recursive r(n) as (select 9 union select n + 1 from r where n < 10) from t join r on price = n", True),
        ("from t, unnest(wholes) items(number) where price = number", True),
        ("from t join (select mod(list_max(wholes), 11) as rest from t) on price = rest", True),
        ("from t where price = (select whole from t union select fraction::int from t)", True),
        ("from t join (select fraction::int as n from t union select fraction from t) on price = n", False),
        ("from t where price = (select stddev_pop(whole) from t)", False),
        ("from t a join t b on a.code = b.whole", False),
        ("from t where price = coalesce(fraction, whole) * 1", False),
        ("from t where price = sqrt(whole * whole) - 0", False),
        ("from t where price = case when code = '10' then fraction else whole end", False),
        ("from t where price = (order_ ->> 'whole')", False),
        ("from t join (values (10), (9.5)) v(number) on price = number", False),
        ("from t join (select sqrt(whole) as root from t) on price = root", False),
        ("from t join (select round(fraction, 1 + 1) as near from t) on price = near", False),
        ("from t join (select lag(price, whole - 10) over () as same from t) on price = same", False),
        ("from t a join t b on a.code = b.whole * 2", False),
        ("from t a join t b on a.price = b.whole * b.fraction", False),
        ("from t join (select whole - 0.5 as less from t) on price = less", False),
        ("from t join (select coalesce(fraction, 0) as part from t) on price = part", False),
        ("from t a join t b using (price, whole)", False),
        ("from t a join t b on a.price = b.fraction", False),
        ("from t a join t b on a.price = b.cents / 100", False),
        ("from t join (select cents / 100 as euros from t) on price = euros", False),
        ("from t join (select round(cents * 0.01, 2) as price from t) using (price)", False),
        ("from t where price = (select avg(whole) from t)", False),
        ("from t join (select avg(whole) as usual from t) on price = usual", False),
        ("from t a join t b on a.price::double = b.whole", False),
        ("from t where (price, whole) in (select price, whole from t)", False),
    ],
)
def test_text_with_a_fraction_is_not_rounded_to_match_a_column_of_integers(ask, warned, query, is_wrong):
    row = {"price": "9.50", "code": "10", "whole": 10, "fraction": 9.5, "cents": 950, "order_": {"whole": 10}}
    ask(Topic([json.dumps({**row, "wholes": [10]})]), query)
    assert ["uses 'price' of 't' as text; add --infer-types" in one for one in warned] == [True] * is_wrong


def test_a_suggested_option_quotes_the_name_of_a_field(ask, warned):
    ask(Topic(['{"a; b": 1}', '{"a; b": "x"}']), 'select max("a; b") from t')
    assert "--type 'a; b=double'" in warned[0]
    with pytest.raises(TableError, match="--type 'a; b=json'"):
        ask(Topic(['{"a; b": "x"}']), """select "a; b"->>'$' from t""")


@pytest.mark.parametrize("infer_types", [None, True])
@pytest.mark.parametrize(
    "topic",
    [cells("W", "99", "200", ""), cells("W", "m/s2", "-1.5", "99", "2e2"), hidden(['"W"'], '"200"', '{"x": %s}')],
    ids=["units", "two-rows", "outside-the-sample"],
)
def test_numbers_among_a_few_words_draw_the_warning(ask, warned, topic, infer_types):
    ask(topic, "select max(x) from t", infer_types=infer_types)
    assert ["'W'" in one and "add --on-error column --type x=double" in one for one in warned] == [True]
    rows = ask(topic, "select max(x) from t", infer_types=infer_types, keeps_errors=True, types={"x": pa.float64()})
    assert (rows, warned) == ([[200]], [])


@pytest.mark.parametrize(
    ("topic", "text"),
    [
        (cells("tea", "cake", "7"), "from t order by x"),
        (cells("01234", "12345", "SW1"), "from t order by x"),
        (cells("12", "13", "12a"), "select count(distinct x) from t join t u using (x) where x = '12'"),
        (cells("12", "13", "12a"), "select any_value(x), list(x), arg_max(x, _offset) from t"),
        (cells("12", "13", "12a"), "select md5(x), lag(x) over (order by _offset) from t"),
        (cells("W", "99", "200"), "select max(try_cast(x as double)) from t"),
    ],
)
def test_words_and_codes_among_which_are_numbers_draw_no_warning(ask, warned, topic, text):
    ask(topic, text)
    assert warned == []


@pytest.mark.parametrize(
    ("topic", "text", "remedy"),
    [
        (NUMERALS, "select avg(x) from t", "add --infer-types"),
        (NUMERALS, "select name->>'$' from t", "--type name=json"),
        (MIXED, "select sum(x) from t", "--type x=double"),
    ],
)
def test_an_error_of_duckdb_about_a_type_names_the_remedy(ask, topic, text, remedy):
    with pytest.raises(TableError, match=remedy):
        ask(topic, text)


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


def test_the_members_of_a_map_draw_the_warning_about_text_but_its_keys_do_not(ask, warned):
    for use, count in (("max(m['a'])", 1), ("max(m.a::int), max(map_keys(m))", 0)):
        ask(Topic(['{"m": {"a": "9", "b": "10"}}']), f"select {use} from t", types={"m": MAP})
        assert len(warned) == count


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
