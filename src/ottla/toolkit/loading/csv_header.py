"""Judge from the first rows of a CSV file whether the first one is really the header.

A mistake here is costly: a first row that is data is lost, and a title or a row of units becomes a record. A title is
known by its number of cells. A header is known by how it differs from the rows below it, usually by a word such as
`Amount` above a column of numbers. A row that can be read in two ways is shown to the user, with an option for each.
"""

import re
import shlex
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from operator import itemgetter
from typing import Final, NamedTuple

from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.inputs.wording import count_text, shortened
from ottla.toolkit.errors import Refused

SAMPLE_ROWS: Final = 50
"""How many rows are examined."""

_KINDS: Final = re.compile(
    r"(?P<period>(19|20)\d\d(0[1-9]|[1-5]\d){0,2})"  # a year, perhaps with a week, or with a month and a day
    r"|(?P<time>\d{1,4}(?P<mark>[-/:])\d\d?((?P=mark)\d{1,4})?([T ][\d:.]+ ?(Z|[-+][\d:]+|[AP]M)?)?"
    r"|\d\d?\.\d\d?\.\d{2,4}|\d\d?[- ][A-Za-z]{3}[- ]\d{2,4})"
    r"|(?P<number>[-+−(]?[€$£]?-?\.?\d[\d.,' ]*([eE][-+]?\d+)?(\s?[€$£%]|\s[A-Z]{3})?\)?)"
    r"|(?P<boolean>(?i:true|false))"
    r"|(?P<address>[^@\s]+@[^@\s.]+\.[^@\s]+|https?://\S+)"
    r"|(?P<uuid>(?i:[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}))"
)
_MISSING: Final = frozenset({"", "na", "n/a", "nan", "null", "none", "nil", "unknown", "missing", "-", "?", r"\n"})


class Line(NamedTuple):
    """A row that is not empty, with the number of its first line. Its cells have no spaces around them."""

    number: int
    cells: Sequence[str]

    @property
    def width(self) -> int:
        """The number of cells, without the empty ones at the right."""
        return max((index + 1 for index, cell in enumerate(self.cells) if cell), default=0)

    def fits(self, header: Line) -> bool:
        """Return whether the row has one cell for each name of `header`."""
        return self.width <= header.width <= len(self.cells)

    def where(self, source: str) -> str:
        """Return the row's place and its start, for a message."""
        return f"{source}, line {self.number} ({shortened(' | '.join(self.cells[: self.width]), 60)})"


def check_title(source: str, first: Line, rows: Sequence[Line]) -> None:
    """Raise `Refused` if a table with another number of columns begins below the first row."""
    tables = [
        (sum(one.fits(row) for one in rows[index + 1 :]), row)
        for index, (row, next_row) in enumerate(pairwise(rows))
        if row.width > 1 and not row.fits(first) and next_row.fits(row)
    ]
    if not tables:
        return
    count, row = max(tables, key=itemgetter(0))
    is_footer = count < sum(one.fits(first) for one in rows if one.number < row.number)
    if not is_footer and not _is_data(row, [one for one in rows if one.number > row.number]):
        raise Refused(
            f"{row.where(source)} has {count_text(row.width, 'cell')}, but line {first.number} is taken as the header "
            f"and has {first.width}; if line {row.number} is the header, leave out the title with --skip-lines "
            f"{row.number - 1}; if it is a record, correct it, or replace the header with --skip-lines {first.number} "
            "--columns NAME,..."
        )


def check_header(source: str, header: Line, names: Sequence[str], rows: Sequence[Line]) -> None:
    """Report that the header may be data, or that a row before the first record is none. Raises `Doubt`."""
    rows = [row for row in rows if row.cells != header.cells]
    if _is_data(header, rows):
        problem = f"{header.where(source)} looks like data, but is taken as the header"
        doubt(f"{problem}; if the file has no header, name the columns with --columns NAME,...", name=Mistake.LOST_ROW)
    for index, row in enumerate(rows):
        words, values, texts = _compared(row, rows[index + 1 :])
        if not words:
            return  # the records have begun, so any later word stands for a missing number
        # One word beside other text is usual in a record too, as in `tea,free`.
        follows_gap = index == 0 and row.number > header.number + 1
        if not values and len(names) > 1 and (len(set(words)) > 1 or not texts or follows_gap):
            columns = "NAME,..." if "," in "".join(names) else shlex.quote(",".join(names))
            doubt(
                f"{row.where(source)} has words where the rows below have values, but would become a record; if it is "
                f"the header, add --skip-lines {row.number - 1}"
                + f"; if it holds units, add --skip-lines {row.number} --columns {columns}"
                * (index == 0),
                name=Mistake.EXTRA_ROW,
            )
            return


def check_first_row(source: str, row: Line, below: Sequence[Line]) -> None:
    """Report a header in a file whose columns the user has named. Raises `Doubt`."""
    words, values, _ = _compared(row, below)
    if words and not values and len(row.cells) > 1:
        problem = f"{row.where(source)} looks like a header, but would become a record"
        doubt(f"{problem}; to replace it with --columns, add --skip-lines {row.number}", name=Mistake.EXTRA_ROW)


def _compared(row: Line, below: Sequence[Line]) -> tuple[list[str], list[str], list[str]]:
    """Sort a row's cells into words above values (such as numbers), values above their like, and cells above text."""
    words, values, texts = list[str](), list[str](), list[str]()
    for index, cell in enumerate(row.cells):
        column, kind = _column(below, index), _kind_of(cell)
        if cell.casefold() in _MISSING or not column:
            continue
        ((usual, count),) = Counter(map(_kind_of, column)).most_common(1)
        if usual is None or 2 * count <= len(column):
            texts.append(cell)
        elif kind is None:
            (values if cell in column else words).append(cell)
        # A year above amounts names its column, unless it has no label to its left.
        elif kind == usual or (kind, usual) == ("number", "period") or (index == 0 and kind == "period"):
            values.append(cell)
    return words, values, texts


def _is_data(row: Line, below: Sequence[Line]) -> bool:
    """Return whether a row resembles the rows below it at least as much as it differs from them."""
    if list(row.cells) == ["", *map(str, range(row.width - 1))]:
        return False  # no name for the row labels, and then the columns' positions, as pandas writes by default
    words, values, _ = _compared(row, below)
    if not below:
        values = list(filter(_kind_of, row.cells))
    elif _counts_up(row) and not any(map(_counts_up, below)) and (row.cells[0] == "0" or len(values) < row.width):
        values = [cell for cell in values if not cell.isdecimal()]  # such as `station,1,2,3` or `0,1,2`, not `1,2,3`
    if words:
        return row.cells[0] not in words and len(values) >= len(words)
    return bool(values) or any(_recurs(cell, _column(below, index)) for index, cell in enumerate(row.cells))


def _counts_up(row: Line) -> bool:
    """Return whether a row's numbers rise evenly, as hours or positions do. Too few of them may do so by chance."""
    steps = [int(right) - int(left) for left, right in pairwise(re.findall(r"(?m)^\d{1,9}$", "\n".join(row.cells)))]
    return len(set(steps)) == 1 and steps[0] > 0 and len(steps) >= (2 if steps[0] == 1 else 3)


def _recurs(cell: str, column: Sequence[str]) -> bool:
    """Return whether a text is repeated below, or differs from all cells there only in its digits, as A-1001 does."""
    patterns = {re.sub(r"\d+", "#", one) for one in (cell, *column)}
    return _kind_of(cell) is None and (column.count(cell) > 1 or (len(patterns) == 1 and bool(column)))


def _kind_of(cell: str) -> str | None:
    found = _KINDS.fullmatch(cell)
    return found.lastgroup if found else None


def _column(rows: Sequence[Line], index: int) -> list[str]:
    cells = (row.cells[index] for row in rows if index < len(row.cells))
    return [cell for cell in cells if cell.casefold() not in _MISSING]
