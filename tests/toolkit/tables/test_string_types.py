"""With `infer_types`, the strings of a CSV file give the answers of DuckDB's `read_csv` on that file."""

import csv
import json
import random
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import duckdb
import pyarrow as pa
import pytest

from ottla.toolkit.tables.printing import json_texts
from tests.toolkit.tables.harness import Topic, hidden


def moment(rng):
    return datetime(1960, 1, 1) + timedelta(seconds=rng.randrange(3 * 10**9))


def zoned(rng):
    return moment(rng).isoformat() + rng.choice(["Z", "+02:00", "-05:30"])


CELLS = {
    "integer": lambda rng: str(rng.randint(-20, 120)),
    "long": lambda rng: str(rng.randint(2**53, 2**62)),
    "padded": lambda rng: f" {rng.randint(0, 99)}",
    "price": lambda rng: f"{rng.randint(-200, 1200) / 100:.2f}",
    "ratio": lambda rng: repr(rng.random() * 10 ** rng.randint(-9, 9)),
    "amount": lambda rng: rng.choice(["0", "20", ".5", "0.4", "1e3", "2.5E-2"]),
    "flag": lambda rng: rng.choice(["true", "False", "TRUE"]),
    "answer": lambda rng: rng.choice(["yes", "no"]),
    "day": lambda rng: str(moment(rng).date()),
    "slashed": lambda rng: f"{moment(rng):%Y/%m/%d}",
    "clock": lambda rng: f"{rng.randrange(24)}:{rng.randrange(60):02}:00",
    "local": lambda rng: f"{moment(rng)}.{rng.randrange(1000):03}",
    "instant": zoned,
    "zip": lambda rng: f"0{rng.randint(1000, 9999)}",
    "phone": lambda rng: f"+49{rng.randint(1000, 9999)}",
    "word": lambda rng: rng.choice(["tea", "a, b", 'say "x"', "é", "12"]),
}
TEXTS = ("zip", "phone", "word")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(4, 100))])
def test_generated_files_and_queries_agree_with_read_csv(ask, warned, tmp_path, seed):
    rng = random.Random(seed)
    missing = rng.choice(["", "NA", "N/A", "null", "NaN"])
    rows = [{name: make(rng) for name, make in CELLS.items()} for _ in range(40)]
    for name in CELLS:
        for row in rng.sample(rows, rng.choice([0, 5])):
            row[name] = None if name in TEXTS else missing
    rows[0]["amount"] = "2.5E-2"  # so that the column always has three decimal places
    late = rng.choice(list(CELLS))
    rows[20][late] = "unknown"  # outside the sample
    for row in rows:  # in a column of text, `read_csv` would still take the word for null
        row[late] = None if row[late] == missing else row[late]
    with open(path := tmp_path / "t.csv", "w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([CELLS, *(row.values() for row in rows)])

    names = ", ".join(f'"{name}"' for name in CELLS)
    queries = [f"select {names} from t", f"select column_type from (describe select {names} from t)"]
    for name in rng.sample(list(CELLS), 3):
        limit = "'{}'".format(next(row[name] for row in rows if row[name] not in (None, missing)).replace("/", "-"))
        queries.append(f'select min("{name}"), count("{name}"), count(*) filter ("{name}" > {limit}) from t')
        queries.append(f'select "{name}", count(*) from t group by 1 order by 1')
    if late != "amount":
        queries.append("select count(*) filter (amount = 0), round(avg(amount), 6) from t")

    topic = Topic(list(map(json.dumps, rows)))
    offline = {"autoinstall_known_extensions": False, "autoload_known_extensions": False}
    with duckdb.connect(config=offline) as database:
        database.execute("SET TimeZone = 'UTC'")
        amounts = {"price": "DECIMAL(18,2)", "amount": "DECIMAL(21,3)"}  # `read_csv` would make them doubles
        amounts.pop(late, None)
        database.read_csv(str(path), header=True, na_values=list({"", missing}), dtype=amounts).create("t")
        for query in queries:
            columns = [column.combine_chunks() for column in database.sql(query).to_arrow_table().columns]
            texts = zip(*map(json_texts, columns), strict=True)
            expected = [[json.loads(cell, parse_float=Decimal) for cell in row] for row in texts]
            assert ask(topic, query, infer_types=True) == expected, query
            assert all(f"{late!r} of 't', which is text" in one for one in warned), query


def inferred(texts):
    return Topic([json.dumps({"x": text}) for text in texts]).table(infer_types=True).to_arrow()["x"]


@pytest.mark.parametrize(
    ("texts", "kind", "values"),
    [
        (["1", "NA", " ", "\\N", "nan", None], pa.int64(), [1, None, None, None, None, None]),
        ([str(2**64), "1"], pa.decimal128(38), [2**64, 1]),
        ([str(2**53 + 1), "-.25", "1e2"], pa.decimal128(38, 2), [2**53 + 1, Decimal("-0.25"), 100]),
        (["0.1234567890123456789"], pa.decimal128(38, 19), [Decimal("0.1234567890123456789")]),
        (["0.10", "12", "1.", "1E+2"], pa.decimal128(38, 2), [Decimal("0.10"), 12, 1, 100]),
        (["1.234", "0.125"], pa.decimal128(38, 3), [Decimal("1.234"), Decimal("0.125")]),
        (["0.1", "0.30000000000000004"], pa.float64(), [0.1, 0.1 + 0.2]),
        (["0.1", "1e-30"], pa.float64(), [0.1, 1e-30]),
        (["1.", "-Infinity"], pa.float64(), [1, float("-inf")]),
        (["9:05", "23:59:59.5"], pa.time64("us"), [time(9, 5), time(23, 59, 59, 500_000)]),
        (["2026-05-04T14:00+02"], pa.timestamp("us", "UTC"), [datetime(2026, 5, 4, 12, tzinfo=UTC)]),
        (["2026-5-4 9:30", "2026-05-04"], pa.timestamp("us"), [datetime(2026, 5, 4, 9, 30), datetime(2026, 5, 4)]),
        (["2026-05-04 12:00:00 UTC", "NaT"], pa.timestamp("us", "UTC"), [datetime(2026, 5, 4, 12, tzinfo=UTC), None]),
        (["2026-05-04 04:00:00 -0800"], pa.timestamp("us", "UTC"), [datetime(2026, 5, 4, 12, tzinfo=UTC)]),
        (["4/5/2026"] * 10 + ["12/25/2026"], pa.date32(), [date(2026, 4, 5)] * 10 + [date(2026, 12, 25)]),
        (["25.12.2026"] + ["04.05.2026"] * 10, pa.date32(), [date(2026, 12, 25)] + [date(2026, 5, 4)] * 10),
        (["NA", "DE", ""], pa.string(), ["NA", "DE", ""]),
        (["", "NA"], pa.string(), ["", "NA"]),
    ],
)
def test_the_type_holds_every_value(texts, kind, values):
    column = inferred(texts)
    assert (column.type, column.to_pylist()) == (kind, values)


def test_a_sum_of_amounts_is_exact(ask):
    topic = Topic(['{"x": "0.10"}', '{"x": "0.20"}'])
    assert ask(topic, "select sum(x) from t", infer_types=True) == [[Decimal("0.30")]]


def test_nanoseconds_are_kept():
    assert inferred(["1970-01-01 00:00:00.000000001"]).cast(pa.int64()).to_pylist() == [1]


@pytest.mark.parametrize(
    "texts",
    [
        ["1", "007"],
        ["-01.5"],
        ["1" * 39],
        ["1" * 5000],
        ["1e999"],
        ["0x1F"],
        ["1,5"],
        ["25", "1.234", "-12.500"],
        ["1\n"],
        ["true", "1"],
        ["2026-02-30"],
        ["04/05/2026"],
        ["25/12/2026", "12/25/2026"],
        ["2026-05-04T12:00:00Z", "2026-05-04"],
        ["25:00:00"],
        ["2026-05-04T12:00:00Z", "2026-05-04T12:00:00"],
        ["9999-05-04T12:00:00.000000001"],
    ],
    ids=lambda texts: texts[-1][:30],
)
def test_what_would_change_or_be_guessed_stays_text(texts):
    assert inferred(texts).to_pylist() == texts


@pytest.mark.parametrize(("late", "first"), [('"0.5"', Decimal("1.0")), ('"soon"', "1")])
@pytest.mark.parametrize("options", [{}, {"keeps_errors": True}])
def test_a_later_value_changes_the_type_of_all_rows(late, first, options):
    batch = next(hidden([late], '"1"', '{"x": %s}').table(infer_types=True, **options).batches())
    assert repr(batch["x"][0].as_py()) == repr(first)


def test_a_field_that_the_sample_lacks_gets_its_type(ask):
    topic = hidden(['{"rare": "9.5", "late": "2026-05-04"}'], '{"rare": null}')
    assert ask(topic, "select sum(rare), max(year(late)) from t", infer_types=True) == [[9.5, 2026]]


def test_an_object_without_fields_keeps_its_rows():
    (batch,) = Topic(['{"x": "1", "o": {}}'] * 2).scan(infer_types=True).batches()
    assert batch["o"].to_pylist() == [{}, {}]


def test_keys_and_nested_fields_get_types_unless_they_are_given():
    topic = Topic(
        [json.dumps({"a": {"day": "2026-05-04", "id": "7"}, "l": [{"n": "1"}, None]}), "{}"], keys=["9", "10"]
    )
    rows = topic.table(infer_types=True, types={"a.id": pa.string()}).to_arrow().select(["a", "l", "_key"])
    assert rows.to_pylist() == [
        {"a": {"day": date(2026, 5, 4), "id": "7"}, "l": [{"n": 1}, None], "_key": 9},
        {"a": None, "l": None, "_key": 10},
    ]


@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (pa.float64(), ".5", 0.5),
        (pa.int64(), "007", 7),
        (pa.decimal128(9, 2), "19.90", Decimal("19.90")),
        (pa.bool_(), "Yes", True),
        (pa.date32(), "2026-05-04", date(2026, 5, 4)),
        (pa.timestamp("us"), "2026-05-04 12:00:00", datetime(2026, 5, 4, 12)),
    ],
)
def test_a_given_type_takes_missing_cells(kind, text, value):
    cells = [text, "", "NA"]
    table = Topic([json.dumps({"x": cell}) for cell in cells], keys=cells).table(types={"x": kind, "_key": kind})
    assert table.to_arrow().select(["x", "_key"]).to_pydict() == {key: [value, None, None] for key in ["x", "_key"]}
