"""Write rows as a workbook for Excel, in which each cell has a type, so that text never runs as a formula.

A value that Excel would change is written as text: a number of more than 15 digits, such as a long id, a time with more
than milliseconds, and a date before March 1900.
"""

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from tempfile import TemporaryDirectory
from typing import Any, BinaryIO, Final

import pyarrow as pa
import xlsxwriter
from pyarrow import types
from xlsxwriter.exceptions import FileCreateError

from ottla.tables.errors import TableError
from ottla.tables.printing import json_texts

MAX_ROWS: Final = 1_048_576
MAX_COLUMNS: Final = 16_384
MAX_CHARACTERS: Final = 32_767
"""In one cell, counted in UTF-16."""

_MAX_DIGITS: Final = 15
_MAX_EXPONENT: Final = 307
_FIRST_DAY: Final = datetime(1900, 3, 1)
"""Excel takes 1900 for a leap year, and other spreadsheets do not."""
_TIME_WIDTH: Final = 24
"""In characters. In a narrower column, Excel shows a time as ####."""
_OTHER_FORMATS: Final = "or export to .csv or .parquet"

type _Cell = str | float | bool | datetime | None


def write_workbook(file: BinaryIO, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> int:
    """Write one sheet with a header, and return the number of rows below it. Raises `TableError` past its limits."""
    if len(schema) > MAX_COLUMNS:
        raise TableError(f"a sheet holds {MAX_COLUMNS:,} columns, not {len(schema):,}; use --column, {_OTHER_FORMATS}")
    with TemporaryDirectory(prefix="ottla-") as scratch:
        options = {"constant_memory": True, "tmpdir": scratch, "use_zip64": True}
        try:
            with xlsxwriter.Workbook(file, options) as workbook:
                sheet = _Sheet(workbook, schema)
                for batch in batches:
                    sheet.add(batch)
        except FileCreateError as error:  # it wraps an OSError, such as that of a full disk
            raise error.args[0] from None
    return sheet.rows - 1


class _Sheet:
    def __init__(self, workbook: Any, schema: pa.Schema) -> None:
        self.rows = 0
        self._sheet, self._names = workbook.add_worksheet(), schema.names
        self._time_formats = {}
        for number, kind in enumerate(schema.types):
            if _is_moment(kind):
                self._time_formats[number] = workbook.add_format({"num_format": _time_format(kind)})
                self._sheet.set_column(number, number, _TIME_WIDTH)
        self._add_row(schema.names)

    def add(self, batch: pa.RecordBatch) -> None:
        if self.rows + len(batch) > MAX_ROWS:
            raise TableError(f"a sheet holds {MAX_ROWS - 1:,} rows and a header; use --from, {_OTHER_FORMATS}")
        columns = [[_cell(text, column.type) for text in json_texts(column)] for column in batch.columns]
        for row in zip(*columns, strict=True):
            self._add_row(row)

    def _add_row(self, cells: Sequence[_Cell]) -> None:
        for number, cell in enumerate(cells):
            if isinstance(cell, str):
                self._check_length(number, cell)
                self._sheet.write_string(self.rows, number, cell)
            elif isinstance(cell, bool):
                self._sheet.write_boolean(self.rows, number, cell)
            elif isinstance(cell, datetime):
                self._sheet.write_datetime(self.rows, number, cell, self._time_formats[number])
            elif cell is not None:
                self._sheet.write_number(self.rows, number, cell)
        self.rows += 1

    def _check_length(self, number: int, text: str) -> None:
        if (length := len(text.encode("utf-16-le")) // 2) > MAX_CHARACTERS:
            raise TableError(
                f"a cell holds {MAX_CHARACTERS:,} characters, but {self._names[number][:100]!r} has {length:,} in row "
                f"{self.rows + 1:,}; leave it out with --column, {_OTHER_FORMATS}"
            )


def _is_moment(kind: pa.DataType) -> bool:
    return bool(types.is_date(kind) or types.is_timestamp(kind))


def _time_format(kind: pa.DataType) -> str:
    """Excel has no time zones, so the format shows that a time is in UTC."""
    if types.is_date(kind):
        return "yyyy-mm-dd"
    return "yyyy-mm-dd hh:mm:ss" if kind.tz is None else 'yyyy-mm-dd hh:mm:ss "UTC"'


def _cell(text: str, kind: pa.DataType) -> _Cell:
    """Take a value as JSON text. Lists and objects stay JSON."""
    if text in ("null", "true", "false"):
        return None if text == "null" else text == "true"
    if text.startswith('"'):
        string: str = json.loads(text).encode(errors="backslashreplace").decode()  # JSON can spell a lone surrogate
        return _moment(string) if _is_moment(kind) else string
    if text.startswith(("[", "{")):
        return text
    return float(text) if types.is_floating(kind) or _fits(Decimal(text)) else text


def _fits(number: Decimal) -> bool:
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0")
    return number.is_finite() and len(digits) <= _MAX_DIGITS and abs(number.adjusted()) <= _MAX_EXPONENT


def _moment(text: str) -> datetime | str:
    """Take ISO 8601, in UTC if it has a zone."""
    local = text.removesuffix("Z")
    has_whole_milliseconds = len(local.partition(".")[2].rstrip("0")) <= 3
    with suppress(ValueError):  # such as the year 0
        if has_whole_milliseconds and (moment := datetime.fromisoformat(local)) >= _FIRST_DAY:
            return moment
    return text
