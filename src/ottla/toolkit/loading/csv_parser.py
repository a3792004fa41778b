"""Split the lines of a CSV file into cells, as they arrive.

A line such as `sep=;` above the header names the separator, which is otherwise the most frequent one in the header.
Inside a quoted cell, each line ending becomes LF.
"""

import csv
import re
from collections import Counter
from itertools import accumulate
from typing import Final, NamedTuple

from ottla.common.config.values import INT32_MAX
from ottla.common.inputs.doubts import Doubt, doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.errors import MessageTooLarge
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.csv_header import SAMPLE_ROWS, Line
from ottla.toolkit.loading.input_lines import too_large
from ottla.toolkit.loading.options import CsvOptions

SEPARATORS: Final = ",;\t|"

_SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?\1*', re.IGNORECASE)
_QUOTED: Final = re.compile(r'(?<![^,;\t| ])"(?>[^"]++|"")*+(?:"|\Z)')
_SPACE_AFTER_QUOTES: Final = re.compile(r'"" [^ ,;|\t][^\t]*')
"""A line as R's `write.table` writes it, after the text between its quotes has been removed."""
_OTHER_SEPARATOR: Final = re.compile(r"[;\t]")
_NO_QUOTES_HINT: Final = "if quotes are ordinary characters in this file, add --no-quotes"


class QuotedEmpty(str):
    """The cell `""`. It is an empty string, whereas a cell with nothing in it has no value."""


_EMPTY_CELLS: Final = {None: "", "": QuotedEmpty()}
"""Our cells for those that `csv.QUOTE_NOTNULL` gives."""


class Parsed(NamedTuple):
    """The first line and the cells of each complete row, and what is wrong with the next row."""

    numbers: list[int]
    rows: list[list[str]]
    problem: Refused | Doubt | MessageTooLarge | None = None


class CsvParser:
    """One file. Lines of a row whose quoted cell is still open wait in `_pending`.

    Attributes:
        separator: The one that is given or, after the first row, the one that the file shows.
        has_one_column: Whether the first row shows no separator, and none is given.
    """

    def __init__(self, source: str, max_bytes: int, options: CsvOptions) -> None:
        csv.field_size_limit(INT32_MAX)  # `max_bytes` applies instead
        self.separator = options.separator or ""
        self.has_one_column = False
        self._source = source
        self._max_bytes = max_bytes
        self._options = options
        self._is_guessed = options.separator is None
        self._is_padded: bool | None = None
        self._first_tab_count = 0
        self._pending: list[str] = []
        self._number = 1
        """The line number of the first pending line."""

    def feed(self, lines: list[str]) -> Parsed:
        """Return the rows that these lines complete. Raises `Refused` or `Doubt` if the separator is uncertain."""
        may_close = not self._pending or any('"' in line for line in lines)
        self._pending += lines
        parsed = self._parse() if may_close and (self._is_padded is not None or self._start()) else Parsed([], [])
        if parsed.problem is None and sum(map(len, self._pending)) > self._max_bytes:
            error = too_large(f"{self._where(self._number)}, where a quoted cell starts", self._max_bytes)
            return parsed._replace(problem=MessageTooLarge(f"{error}; {_NO_QUOTES_HINT}"))
        return parsed

    def finish(self) -> None:
        """Raise `Refused` if the file ends inside a row."""
        if self._pending:
            raise Refused(f"{self._where(self._number)}: a quoted cell is never closed; {_NO_QUOTES_HINT}")

    def _where(self, number: int) -> str:
        return f"{self._source}, line {number}"

    def _without_quoted_text(self, text: str) -> str:
        return _QUOTED.sub('""', text) if self._options.has_quotes else text

    def _start(self) -> bool:
        """Drop what precedes the first row and settle the dialect. Return False if that row is still to come."""
        for index, line in enumerate(self._pending):
            if self._number + index <= self._options.skip_lines:
                continue
            if declared := _SEPARATOR_LINE.fullmatch(line.removesuffix("\n")):
                self.separator, self._is_guessed = self.separator or declared[1], False
            elif line.strip(f'{SEPARATORS}" \n') or (self._options.columns and line == '""\n'):
                break
        else:
            index = len(self._pending)
        del self._pending[:index]
        self._number += index
        *sample, _ = self._without_quoted_text("".join(self._pending)).split("\n", SAMPLE_ROWS)
        if not sample:
            return False
        first = sample[0]
        self.separator = self.separator or self._guess_separator(first, list(filter(str.strip, sample[1:])))
        self.has_one_column = self._is_guessed and self.separator not in first
        self._first_tab_count = first.count("\t")
        self._is_padded = 0 < first.count(self.separator + " ") == first.count(self.separator)
        return True

    def _guess_separator(self, header: str, rows: list[str]) -> str:
        if _SPACE_AFTER_QUOTES.fullmatch(header):
            return " "
        (best, count), (other, other_count) = Counter({each: header.count(each) for each in SEPARATORS}).most_common(2)
        problem = f"{self._where(self._number)}: {best!r} or {other!r} could separate the columns"
        if count and count == other_count:
            raise Refused(f"{problem}; choose with --separator")
        # Commas are common inside names and numbers, as in `depth, m;mass, kg`.
        fits_all = bool(rows) and all(row.count(other) == other_count for row in rows)
        if best == "," and other_count and fits_all and not self._options.columns:
            doubt(f"{problem}; choose with --separator", name=Mistake.WRONG_FORMAT)
        return best

    def _parse(self) -> Parsed:
        lines, self._pending, first = self._pending, [], self._number
        rows, line_count, error = self._read(lines)
        has_line_breaks = line_count != len(rows)
        if has_line_breaks:
            numbers = list(accumulate((1 + "".join(cells).count("\n") for cells in rows), initial=first))
        else:
            numbers = list(range(first, first + len(rows) + 1))
        self._number = numbers[-1]
        if self.has_one_column or (has_line_breaks and self.separator == "\t"):
            for index in range(len(rows)):
                try:
                    self._check_lines(numbers[index], lines[numbers[index] - first : numbers[index + 1] - first])
                except (Refused, Doubt) as problem:
                    return Parsed(numbers[:index], rows[:index], problem)
        if error is None or "end of data" in str(error):
            self._pending = lines[self._number - first :]
            return Parsed(numbers[:-1], rows)
        reason = f"text follows a closing quote in line {first + line_count - 1}"
        advice = f'write a quote inside a quoted cell as "", or choose another --separator; {_NO_QUOTES_HINT}'
        return Parsed(numbers[:-1], rows, Refused(f"{self._where(self._number)}: {reason}; {advice}"))

    def _read(self, lines: list[str]) -> tuple[list[list[str]], int, csv.Error | None]:
        """Return the complete rows, the number of lines that were read, and the error that ended the reading."""
        has_quotes = self._options.has_quotes
        may_have_quoted_empty = has_quotes and '""' in "".join(lines)
        reader = csv.reader(
            lines,
            delimiter=self.separator,
            skipinitialspace=bool(self._is_padded),
            quoting=csv.QUOTE_NOTNULL if may_have_quoted_empty else csv.QUOTE_MINIMAL if has_quotes else csv.QUOTE_NONE,
            strict=True,
        )
        rows: list[list[str]] = []
        error = None
        try:
            rows.extend(reader)  # it keeps the rows before an error
        except csv.Error as found:
            error = found
        if may_have_quoted_empty:
            rows = [cells if all(cells) else [cell or _EMPTY_CELLS[cell] for cell in cells] for cells in rows]
        return rows, reader.line_num, error

    def _check_lines(self, number: int, lines: list[str]) -> None:
        """Check the lines of one row for signs that the file has another dialect. Raises `Refused` or `Doubt`."""
        found = _OTHER_SEPARATOR.search(self._without_quoted_text(lines[0])) if self.has_one_column else None
        if found and lines[0].strip(f"{SEPARATORS} \n"):
            raise Refused(
                f"{Line(number, [lines[0].strip()]).where(self._source)} has a {found[0]!r}, but the first row has "
                f"none; if this line is the header, leave out the title with --skip-lines {number - 1}; if the file "
                "has one column, add --separator ,"
            )
        # An opening quote in one row and a closing quote in a later one would join all rows between them.
        tab_counts = {line.count("\t") for line in lines}
        if len(lines) > 1 and self.separator == "\t" and tab_counts == {self._first_tab_count}:
            problem = f"{self._where(number)}: a quoted cell joins {len(lines)} lines that look like whole rows"
            doubt(f"{problem}; {_NO_QUOTES_HINT}", "joined rows", name=Mistake.WRONG_FORMAT)
