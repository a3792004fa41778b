"""Judge from the first rows of a CSV file whether the first one is really the header.

A mistake here is costly: a first row that is data is lost, and a title or a balance above the header becomes a record.
But a correct file must load, so a row counts as a header only if the rows below it show that. The usual sign is a word
such as `Amount` above a column that otherwise holds only numbers or dates.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from ottla.cli.common.output import Refused, count_text
from ottla.inputs.doubts import doubt

SAMPLE_ROWS: Final = 50
"""How many rows are examined."""

_MAX_TITLE_ROWS: Final = 15
_KINDS: Final = {
    "year": re.compile(r"(19|20)\d\d"),
    "number": re.compile(r"[-+−(]?[€$£]?\d[\d.,' ]*([eE][-+]?\d+)?(\s?[€$£%]|\s[A-Z]{3})?\)?"),
    "time": re.compile(r"\d{1,4}([-/:])\d\d?(\1\d{1,4})?([T ][\d:.]+ ?(Z|[-+][\d:]+|[AP]M)?)?"),
    "boolean": re.compile(r"true|false", re.IGNORECASE),
    "address": re.compile(r"[^@\s]+@[^@\s.]+\.[^@\s]+|https?://\S+"),
    "uuid": re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE),
}
_OTHER_DATE: Final = re.compile(r"\d\d?\.\d\d?\.\d{2,4}|\d\d?[- ][A-Za-z]{3}[- ]\d{2,4}")
MISSING: Final = frozenset({"na", "n/a", "nan", "null", "none", "nil", "unknown", "missing", "-", "?", r"\n"})
_VALUE_NAMES: Final = frozenset({"id", "date", "day", "time", "amount", "price", "quantity", "datum", "betrag"})
"""Usual names of columns of numbers or dates."""
_USUAL_NAME: Final = re.compile(
    "|".join(sorted(_VALUE_NAMES))
    + "|name|item|product|description|payee|customer|city|email|key|field|value|type|status|count|cost|debit|credit",
    re.IGNORECASE,
)
_IN_TITLES: Final = re.compile(r"\b\d\d+\b|\b[A-Z]{2}\d\d|:$")
"""A year, a date, a sum, the start of an IBAN, or the colon of a label."""


class Line(NamedTuple):
    """A row that is not empty, with the number of its first line."""

    number: int
    cells: Sequence[str]

    @property
    def filled(self) -> list[str]:
        """The cells, without spaces around them and without the empty ones at the right."""
        cells = [cell.strip() for cell in self.cells]
        while cells and not cells[-1]:
            cells.pop()
        return cells

    def fits(self, header: Line) -> bool:
        """Return whether the row has one cell for each name of `header`."""
        return len(self.filled) <= len(header.filled) <= len(self.cells)


def kind_of(cell: str) -> str | None:
    """Return what a cell is, if it is something else than words, such as "number"."""
    if _OTHER_DATE.fullmatch(cell):
        return "time"
    return next((kind for kind, pattern in _KINDS.items() if pattern.fullmatch(cell)), None)


def check_header(source: str, header: Line, rows: Sequence[Line]) -> None:
    """Report that a later row is the header, or that `header` is data. Raises `Refused` or `Doubt`."""
    rows = [row for row in rows if row.filled != header.filled]
    for index, row in enumerate(rows[:-1]):
        above, below = rows[:index], rows[index + 1 :]
        if not (_may_be_names(row) and below[0].fits(row)):
            continue
        advice = f"if line {row.number} is the header, add --skip-lines {row.number - 1}"
        if not row.fits(header):
            raise Refused(
                f"{source}, line {row.number}: {count_text(len(row.filled), 'cell')}, but line {header.number} is "
                f"taken as the header and has {len(header.filled)}; {advice}; otherwise correct the row"
            )
        if index <= _MAX_TITLE_ROWS and _follows_title(row, [header, *above], below):
            if not above:
                advice += f"; if it holds units, add --skip-lines {row.number} --columns NAME,..."
            doubt(f"{source}, line {row.number} looks like a header, but would become a record; {advice}")
            return
    if len(rows) > 2 and _has_only_units(rows[0], rows[1:]):
        remedy = f"add --skip-lines {rows[0].number} --columns NAME,..."
        doubt(f"{source}, line {rows[0].number} looks like a row of units, but would become a record; {remedy}")
    elif _is_data(header, rows) and not _has_value_name(header, rows):
        doubt(
            f"{source}, line {header.number} looks like data, but is taken as the header; if the file has none, name "
            "the columns with --columns"
        )


def check_first_row(source: str, row: Line, below: Sequence[Line]) -> None:
    """Report a header in a file whose columns the user has named. Raises `Doubt`."""
    if _may_be_names(row) and _is_plainly_header(row, below):
        problem = f"{source}, line {row.number} looks like a header, but would become a record"
        doubt(f"{problem}; to replace it with --columns, add --skip-lines {row.number}")


def _may_be_names(row: Line) -> bool:
    names = row.filled
    are_words = all(name and name.casefold() not in MISSING and kind_of(name) is None for name in names)
    return are_words and 1 < len(names) == len(set(names))


def _follows_title(row: Line, above: Sequence[Line], below: Sequence[Line]) -> bool:
    first = above[0]
    is_set_apart = row.number > above[-1].number + 1 and not any("\n" in cell for cell in above[-1].cells)
    is_ragged = not all(one.fits(first) for one in above)
    has_title = is_set_apart or is_ragged or any(map(_IN_TITLES.search, first.filled))
    names, first_names = _count_usual_names(row), _count_usual_names(first)
    if not _names_of_values(row, below):
        return has_title and names > 1 and not first_names
    if names < first_names:  # such as `sort,date` below `key,value`
        return has_title or _names_only_values(row, below)
    return has_title or names > first_names or _is_plainly_header(row, below)


def _count_usual_names(row: Line) -> int:
    return sum(_USUAL_NAME.fullmatch(cell) is not None for cell in row.filled)


def _is_plainly_header(row: Line, below: Sequence[Line]) -> bool:
    """One word above numbers is not enough, since the price of the first item may be `free`."""
    return _has_value_name(row, below) or _names_only_values(row, below)


def _has_value_name(row: Line, below: Sequence[Line]) -> bool:
    """Return whether a name such as `id` stands above only numbers or dates."""
    return any(name.casefold() in _VALUE_NAMES for name in _names_of_values(row, below))


def _names_only_values(row: Line, below: Sequence[Line]) -> bool:
    return len(below) > 1 and len(_names_of_values(row, below)) == len(row.filled)


def _has_only_units(row: Line, below: Sequence[Line]) -> bool:
    """Return whether a row such as `,,EUR` starts with an empty cell, and has nothing but words above values."""
    words = set(filter(None, row.filled))
    are_words = not any(kind_of(word) or word.casefold() in MISSING for word in words)
    return not row.filled[0] and are_words and words <= set(_names_of_values(row, below))


def _names_of_values(row: Line, below: Sequence[Line]) -> list[str]:
    """Return the cells of `row` that have only numbers, dates or the like below them."""
    columns = {name: _column(below, index) for index, name in enumerate(row.filled)}
    return [name for name, cells in columns.items() if cells and all(map(kind_of, cells))]


def _is_data(header: Line, rows: Sequence[Line]) -> bool:
    """Return whether a name is like the cells below it. A year above amounts is not, nor is a date above counts."""
    for index, name in enumerate(header.filled):
        kind, cells = kind_of(name), _column(rows, index)
        if kind == "year" and index == 0:  # it has no label to its left, so it is an id like any other
            kind = "number"
        if kind is not None:
            similar = (kind, "year") if kind == "number" else (kind,)
            matches = sum(kind_of(cell) in similar for cell in cells)
            if 2 * matches > len(cells) or not rows:
                return True
        elif cells.count(name) > 1:
            return True
        elif cells and _pattern(name) != name and all(_pattern(cell) == _pattern(name) for cell in cells):
            return True  # such as A-1001 above A-1002
    return False


def _pattern(cell: str) -> str:
    return re.sub(r"\d+", "#", cell)


def _column(rows: Sequence[Line], index: int) -> list[str]:
    """Return the cells of a column that have a value."""
    cells = (row.cells[index].strip() for row in rows if index < len(row.cells))
    return [cell for cell in cells if cell and cell.casefold() not in MISSING]
