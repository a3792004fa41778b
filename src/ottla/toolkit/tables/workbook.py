"""Write rows as a workbook for Excel, in which each cell has a type, so that text never runs as a formula.

Excel would change some values, such as a number of more than 15 digits. Those can only be written as text. But a sum
skips the text among a column's numbers, so the whole column then becomes text. Its last row may decide that, so the
rows wait in a temporary file until all have been seen.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, BinaryIO, Final

import pyarrow as pa
import xlsxwriter
from pyarrow import types
from xlsxwriter.exceptions import FileCreateError

from ottla.toolkit.tables.columns import JSON
from ottla.toolkit.tables.errors import TableError
from ottla.toolkit.tables.printing import TEXT, cell_texts, matching

MAX_ROWS: Final = 1_048_576
MAX_COLUMNS: Final = 16_384
MAX_CHARACTERS: Final = 32_767
"""In one cell, counted in UTF-16."""

_MAX_DIGITS: Final = 15
_FIRST_DAY: Final = datetime(1900, 3, 1)
"""Excel takes 1900 for a leap year, and other spreadsheets do not."""
_TIME_WIDTH: Final = 24
"""In characters. In a narrower column, Excel shows a time as ####."""
_OTHER_FORMATS: Final = "or write a .csv or .parquet file"

type _Cell = str | float | bool | datetime | time | None


def write_workbook(
    file: BinaryIO, schema: pa.Schema, batches: Iterable[pa.RecordBatch], warn: Callable[[str], None]
) -> int:
    """Write one sheet with a header, and return the number of rows below it. Raises `TableError` past its limits."""
    if len(schema) > MAX_COLUMNS:
        raise TableError(f"a sheet holds {MAX_COLUMNS:,} columns, not {len(schema):,}; use --column, {_OTHER_FORMATS}")
    columns = [_Column(field) for field in schema]
    with TemporaryDirectory(prefix="ottla-") as scratch:
        _save_texts(batches, columns, saved := Path(scratch, "rows"))
        options = {"constant_memory": True, "tmpdir": scratch, "use_zip64": True}
        try:
            with xlsxwriter.Workbook(file, options) as workbook, saved.open("rb") as rows:
                sheet = _Sheet(workbook, columns)
                for batch in pa.ipc.open_stream(rows):
                    sheet.add(batch)
        except FileCreateError as error:  # it wraps an OSError, such as that of a full disk
            raise error.args[0] from None
    for column in columns:
        if column.problem:
            warn(f"the column {column.name!r} is text in the workbook, because {column.problem}")
    return sheet.rows - 1


def _save_texts(batches: Iterable[pa.RecordBatch], columns: list[_Column], path: Path) -> None:
    """Write each cell as text to a file, and let the columns see it."""
    schema, rows = pa.schema([(column.name, TEXT) for column in columns]), 0
    options = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)
    with path.open("wb") as file, pa.ipc.new_stream(file, schema, options=options) as writer:
        for batch in batches:
            if (rows := rows + len(batch)) >= MAX_ROWS:
                raise TableError(f"a sheet holds {MAX_ROWS - 1:,} rows and a header; use --from, {_OTHER_FORMATS}")
            texts = [column.examine(values) for column, values in zip(columns, batch.columns, strict=True)]
            writer.write_batch(pa.record_batch(texts, schema=schema))


class _Column:
    """Turns the texts of one column into cells of one type.

    Attributes:
        problem: Why a column of numbers or times has to be text.
    """

    def __init__(self, field: pa.Field) -> None:
        self.name, self.type = field.name, field.type
        self.problem = ""
        self.convert = _conversion_for(field.type)

    def examine(self, values: pa.Array) -> pa.Array:
        """Return the values as text. The column becomes text if Excel would change one."""
        texts = cell_texts(values)
        if self.type == JSON and matching(values.storage, r"^[-\d]").true_count:
            self.problem = "no single type holds its values"
        for text in texts.unique().drop_null().to_pylist() if self.convert is not str else ():
            try:
                self.convert(text)
            except ValueError as error:
                self.convert, self.problem = str, f"{text} {error}"
                break
        return texts


class _Sheet:
    def __init__(self, workbook: Any, columns: list[_Column]) -> None:
        self.rows = 0
        self._sheet, self._columns = workbook.add_worksheet(), columns
        self._names = [column.name for column in columns]
        self._time_formats = {}
        for number, column in enumerate(columns):
            if column.convert in (_moment, _time_of_day):
                self._time_formats[number] = workbook.add_format({"num_format": _time_format(column.type)})
                self._sheet.set_column(number, number, _TIME_WIDTH)
        self._add_row(self._names)

    def add(self, batch: pa.RecordBatch) -> None:
        columns = [
            [None if text is None else column.convert(text) for text in texts.to_pylist()]
            for column, texts in zip(self._columns, batch.columns, strict=True)
        ]
        for row in zip(*columns, strict=True):
            self._add_row(row)

    def _add_row(self, cells: Sequence[_Cell]) -> None:
        for number, cell in enumerate(cells):
            if isinstance(cell, str):
                self._check_length(number, cell)
                self._sheet.write_string(self.rows, number, cell)
            elif isinstance(cell, bool):
                self._sheet.write_boolean(self.rows, number, cell)
            elif isinstance(cell, datetime | time):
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


def _time_format(kind: pa.DataType) -> str:
    """Excel has no time zones, so the format shows that a time is in UTC."""
    if not types.is_timestamp(kind):
        return "yyyy-mm-dd" if types.is_date(kind) else "hh:mm:ss"
    return "yyyy-mm-dd hh:mm:ss" if kind.tz is None else 'yyyy-mm-dd hh:mm:ss "UTC"'


def _conversion_for(kind: pa.DataType) -> Callable[[str], _Cell]:
    """Return a function that takes a value as text, and raises `ValueError` if Excel would change the value."""
    if types.is_boolean(kind):
        return "true".__eq__
    if types.is_floating(kind):
        return _double
    if types.is_integer(kind) or types.is_decimal(kind):
        return _exact_number
    if types.is_time(kind):
        return _time_of_day
    return _moment if types.is_date(kind) or types.is_timestamp(kind) else str


def _double(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError("is no number for Excel")
    return number


def _exact_number(text: str) -> float:
    if len(text.replace(".", "").strip("-0")) > _MAX_DIGITS:
        raise ValueError(f"has more than Excel's {_MAX_DIGITS} digits")
    return float(text)


def _time_of_day(text: str) -> time:
    return _moment(f"{_FIRST_DAY:%Y-%m-%d}T{text}").time()


def _moment(text: str) -> datetime:
    """Take ISO 8601, in UTC if it has a zone."""
    local = text.removesuffix("Z")
    if len(local.partition(".")[2].rstrip("0")) > 3:
        raise ValueError("is finer than Excel's milliseconds")
    if local < f"{_FIRST_DAY:%Y-%m-%d}":
        raise ValueError("is before March 1900, where spreadsheets disagree")
    return datetime.fromisoformat(local)
