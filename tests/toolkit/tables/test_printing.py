"""Columns are printed as Python would print each value, and CSV is guarded as each cell would be."""

import csv
import io
import json
import math
from decimal import Decimal

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ottla.toolkit.search.spreadsheets import FormulaGuard, without_formulas
from ottla.toolkit.tables.csv_text import csv_bytes, csv_lines
from ottla.toolkit.tables.printing import json_texts

FLOATS = (
    st.floats(allow_nan=False, allow_infinity=False)
    | st.floats(-1e11, 1e11)
    | st.integers(-(10**17), 10**17).map(float)
)
CELLS = st.none() | st.text() | st.text('-+=@;," \t\r\n\xa0\u3000\uff1d1a', max_size=6)
NESTED = pa.struct({"a": pa.list_(pa.struct({"x": pa.float64(), 'é"': pa.string()})), "b": pa.bool_()})
ITEMS = st.none() | st.builds(lambda x, text: {"x": x, 'é"': text}, st.none() | FLOATS, CELLS)
ROWS = st.none() | st.builds(lambda a, b: {"a": a, "b": b}, st.none() | st.lists(ITEMS, max_size=3), st.booleans())


@given(st.lists(ROWS, max_size=5), st.integers(0, 2))
def test_nested_values_are_printed_as_python_prints_them(rows, start):
    expected = [json.dumps(row, ensure_ascii=False, separators=(",", ":")) for row in rows[start:]]
    assert json_texts(pa.array(rows, NESTED)[start:]) == expected


def test_numbers_keep_pythons_spelling_where_arrow_has_another():
    numbers = [sign * digits * 10.0**power for sign in (1, -1) for digits in (0, 1, 1.5) for power in range(-9, 23)]
    assert json_texts(pa.array(numbers)) == list(map(repr, numbers))
    assert json_texts(pa.array([-0.0, -math.inf, math.nan, None])) == ["-0.0", '"-Infinity"', '"NaN"', "null"]
    assert json_texts(pa.array([Decimal("1e-9"), Decimal(0)])) == ["0.000000001", "0.000000000"]


@given(st.lists(CELLS, max_size=6))
def test_a_column_is_guarded_as_each_of_its_cells_would_be(cells):
    guard, columns = FormulaGuard(), [pa.array(range(len(cells)), pa.int64()), pa.array(cells, pa.string())]
    text = csv_bytes(csv_lines(columns, guard)).to_pybytes().decode()
    guarded = [without_formulas(cell or "") for cell in cells]
    assert [row[1] for row in csv.reader(io.StringIO(text, newline=""))] == guarded
    assert guard.changed == sum(after != (before or "") for before, after in zip(cells, guarded, strict=True))


@pytest.mark.parametrize(
    ("cell", "printed"),
    [
        *((f"{sign}A1", f"'{sign}A1") for sign in "-+=@\uff0b\uff0d\uff1d\uff20"),
        *((f"a{mark}b", f'"a{mark}b"') for mark in ",\r\n"),
        *(('a"b', '"a""b"'), ("", '""'), (None, ""), ("\uffe5", "\uffe5")),
    ],
)
def test_a_single_special_cell_is_found_among_plain_ones(cell, printed):
    column = pa.array(["left out", "tea", cell, "cake"])[1:]
    assert csv_lines([column], FormulaGuard()).to_pylist() == ["tea", printed, "cake"]


@pytest.mark.parametrize(
    "cell",
    [
        *("-62,3", "-1.234,50", "-1,234.50", "-1 234,50", "-1'234.50", "-1,23,456.00", "+3.2", "-.5", "-5.", "-1e-3"),
        *("-5%", "-12,50 €", "-$5", "-5 EUR", " -5", "-Infinity", "+49 30 1234", "-", "--", "a - b", "ann@a.example"),
        *("-12,50 kr.", "-12,50zł", "-5 usd", "-CHF 12.50", "-R$ 5,00", "-1.234,-", "-12,- €", "-1\u2009234", "-3‰"),
    ],
)
def test_the_guard_leaves_numbers_and_harmless_text_alone(cell):
    assert without_formulas(cell) == cell


@pytest.mark.parametrize(
    "cell",
    [
        "-1-1",
        "-1+A1",
        "-A1",
        "-$A$1",
        "+1 E5:E9",
        "=5",
        "@1",
        "-5;=1",
        "-5\n=1",
        "--A1",
        "-R$5",
        "-CHF12",
        "-1 A1",
        "-1,-A1",
        "-1 PI()",
    ],
)
def test_what_only_begins_like_a_number_is_guarded(cell):
    assert without_formulas(cell).startswith("'")
