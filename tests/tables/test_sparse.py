"""The warning for a query that converts objects with differing names to JSON."""

import json

import pytest

from ottla.tables.columns import JSON, MAP
from tests.tables.harness import Topic, hidden

pytestmark = pytest.mark.slow


def cart(number):
    items = {f"k{number}": 1}
    full = {"a": None, "m": {"b": number or None}}
    return json.dumps({"id": number, "m": items, "o": {"id": 1, "m": items}, "lines": [{"m": items}], "full": full})


CARTS = Topic(list(map(cart, range(3))))


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("select count(*) from t where json_exists(m::json, '$.k1')", ["m"]),
        ("select try_cast(T.M as JSON), to_json(m) from t", ["m"]),
        ("select json_keys(m) from t", ["m"]),
        ("select m.to_json() from t", ["m"]),
        ("from t where (m->'k1') is not null", ["m"]),
        ("select key from t, json_each(m)", ["m"]),
        ("select to_json({'a': first(m)}) from t", ["m"]),
        ("with u(x) as (select m from t) select y::json from (select x y from u)", ["m"]),
        ("select o::json from t", ["o.m"]),
        ("select o->>'m' from t", ["o.m"]),
        ("select o['m']::json from t", ["o.m"]),
        ("select lines::json[] from t", ["lines.m"]),
        ("select lines[1:2]::json from t", ["lines.m"]),
        ("select [to_json(line.m) for line in lines] from t", ["lines.m"]),
        ("select line.m::json from t, unnest(lines) u(line)", ["lines.m"]),
        ("select to_json(t) from t", ["lines.m", "m", "o.m"]),
        ("pivot t on id using first(m::json) group by _offset", ["m"]),
    ],
)
def test_a_conversion_to_json_gets_one_warning_whose_option_ends_it(ask, warned, text, names):
    ask(CARTS, text, infer_types=False)
    options = " ".join(f"--type {name}=map" for name in names)
    assert [f"add {options} (" in one for one in warned] == [True]
    ask(CARTS, text, types=dict.fromkeys(names, MAP))
    assert warned == []


@pytest.mark.parametrize(
    "text",
    [
        "select m, m.k1::json, m->>'k1', to_json(o.id), 'm::json' from t -- to_json(m)",
        'select "full"::json, "full".m::json from t',
        "select m::json from (select id as m from t)",
        "select to_json(u) from (select id from t) u",
        "select to_json(u) from (select * exclude (m, o, lines) from t) u",
    ],
)
def test_a_query_whose_json_gains_no_names_gets_no_warning(ask, warned, text):
    ask(CARTS, text)
    assert warned == []


@pytest.mark.parametrize(("types", "count", "warnings"), [({}, 21, 1), ({"m": MAP}, 20, 0), ({"m": JSON}, 20, 0)])
def test_a_name_that_is_absent_only_outside_the_sample_counts(ask, warned, types, count, warnings):
    topic = hidden(["{}"], '{"a": 1}', '{"m": %s}')
    rows = ask(topic, "select count(*) from t where json_exists(m::json, '$.a')", types=types)
    assert (rows, len(warned)) == ([[count]], warnings)
