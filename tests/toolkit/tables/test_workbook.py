"""An export for Excel, as another library reads it."""

import io
from datetime import UTC, date, datetime, time
from decimal import Decimal

import openpyxl
import pyarrow as pa
import pytest

from ottla.tables import TableError
from ottla.toolkit.tables import workbook
from ottla.toolkit.tables.columns import JSON


def sheet_of(columns, warn=lambda text: None):
    batch, file = pa.record_batch(columns), io.BytesIO()
    assert workbook.write_workbook(file, batch.schema, [batch[:1], batch[1:]], warn) == len(batch)
    return openpyxl.load_workbook(file).active


@pytest.mark.parametrize(
    ("values", "cell"),
    [
        *(([text], (text, "s")) for text in ("007", "=1+1", "{=A1}", "http://a.example", " a\n", "<r><t>x</t></r>")),
        ([-5], (-5, "n")),
        ([0.25], (0.25, "n")),
        ([Decimal("-62.300000000000000000")], (-62.3, "n")),
        ([2**53 + 1], ("9007199254740993", "s")),
        ([float("nan")], ("NaN", "s")),
        ([True], (True, "b")),
        ([date(2026, 5, 4)], (datetime(2026, 5, 4), "d")),
        ([date(1899, 5, 4)], ("1899-05-04", "s")),
        ([datetime(2026, 5, 4, 12, 0, 0, 5000, UTC)], (datetime(2026, 5, 4, 12, 0, 0, 5000), "d")),
        ([datetime(2026, 5, 4, 12, 0, 0, 5, UTC)], ("2026-05-04T12:00:00.000005Z", "s")),
        ([[{"a": "=1"}]], ('[{"a":"=1"}]', "s")),
        ([time(9, 30)], (time(9, 30), "d")),
        (pa.array(['"2.5"'], JSON), ("2.5", "s")),
        ([None], (None, "n")),
    ],
)
def test_a_cell_keeps_its_value_and_type(values, cell):
    sheet = sheet_of({"=name": values})
    assert [(one.value, one.data_type) for one in (sheet["A1"], sheet["A2"])] == [("=name", "s"), cell]


@pytest.mark.parametrize(
    ("values", "first", "reason"),
    [
        ([1, None, 10**15 + 1], "1", "1000000000000001 has more than Excel's 15 digits"),
        ([Decimal("1.5"), Decimal("0.1234567890123456")], "1.5000000000000000", "15 digits"),
        ([0.5, float("inf")], "0.5", "Infinity is no number"),
        ([datetime(2026, 5, 4), datetime(2026, 5, 4, 0, 0, 0, 1)], "2026-05-04T00:00:00.000000", "milliseconds"),
        ([date(2026, 5, 4), date(1899, 5, 4)], "2026-05-04", "before March 1900"),
        (pa.array(["2.5", "[1]"], JSON), "2.5", "no single type"),
    ],
)
def test_one_value_that_excel_would_change_makes_its_whole_column_text_and_is_named(values, first, reason):
    warnings = []
    sheet = sheet_of({"x": values, "n": range(len(values))}, warnings.append)
    assert (sheet["A2"].value, sheet["B2"].value) == (first, 0)
    assert {type(cell.value) for cell in sheet["A"]} <= {str, type(None)}
    assert ["'x' is text" in one and reason in one for one in warnings] == [True]


@pytest.mark.parametrize(
    ("fitting", "beyond", "message"),
    [
        ({"a": [1, 2]}, {"a": [1, 2, 3]}, "holds 2 rows"),
        ({"a": [1], "b": [1]}, {"a": [1], "b": [1], "c": [1]}, "holds 2 columns"),
        ({"a": ["x" * 32_767]}, {"a": ["\N{TEACUP WITHOUT HANDLE}" * 16_384]}, "'a' has 32,768 in row 2"),
    ],
)
def test_an_export_stops_past_the_limits_of_a_sheet(monkeypatch, fitting, beyond, message):
    monkeypatch.setattr(workbook, "MAX_ROWS", 3)
    monkeypatch.setattr(workbook, "MAX_COLUMNS", 2)
    assert sheet_of(fitting)["A2"].value == fitting["a"][0]
    with pytest.raises(TableError, match=message):
        sheet_of(beyond)
