"""Read CSV as spreadsheets save it, in bounded memory, into rows by column name.

A line such as `sep=;` above the header names the separator, which is otherwise the most frequent one in the header.
Empty rows, empty columns at the right and repetitions of the header are skipped. Inside a quoted cell, each line ending
becomes LF.
"""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from typing import BinaryIO, Final, NamedTuple

from ottla.cli.commands.produce.record_columns import warn_of_record_columns
from ottla.cli.common.input_lines import read_text_lines, too_large
from ottla.cli.common.output import Refused, count_text, say
from ottla.config.values import INT32_MAX
from ottla.inputs.doubts import doubt, only_warning

SEPARATORS: Final = ",;\t|"

_SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?\1*', re.IGNORECASE)
_QUOTED: Final = re.compile(r'(?<![^,;\t| ])"(?>[^"]++|"")*+(?:"|\Z)')
_NUMBER: Final = re.compile(r"-?\d+([.,]\d+)?")
_TITLE_HINT: Final = "if a title precedes the header, use --skip-lines"


class QuotedEmpty(str):
    """The cell `""`. It is an empty string, whereas a cell with nothing in it has no value."""


@dataclass(frozen=True, slots=True)
class CsvOptions:
    """How to read CSV. None stands for what the file shows."""

    separator: str | None = None
    skip_lines: int = 0
    columns: Sequence[str] | None = None
    dropped: Sequence[str] = ()
    reports_repeated_header: bool = True


class CsvRow(NamedTuple):
    """The cells of one row by column name, the file's separator, and the columns to leave out of the value."""

    where: str
    cells: dict[str, str]
    separator: str
    dropped: Sequence[str]


async def read_rows(
    stream: BinaryIO, source: str, max_bytes: int, encoding: str | None, options: CsvOptions
) -> AsyncIterator[Iterator[CsvRow]]:
    """Yield lazy runs of rows. Each must be used up before the next, and raises `Refused` at an invalid row."""
    csv.field_size_limit(INT32_MAX)  # `max_bytes` applies instead
    table = _Table(source, max_bytes, options)
    async for lines in read_text_lines(stream, source, max_bytes, encoding):
        yield table.feed(lines)
    table.finish()


class _Table:
    """One file. Lines of a row whose quoted cell is still open wait in `_pending`."""

    def __init__(self, source: str, max_bytes: int, options: CsvOptions) -> None:
        self._source = source
        self._max_bytes = max_bytes
        self._skip_lines = options.skip_lines
        self._separator = options.separator
        self._is_guessed = options.separator is None
        self._columns = None if options.columns is None else _checked_names(options.columns, "--columns")
        self._dropped = options.dropped
        self._reports_repeated_header = options.reports_repeated_header
        self._is_padded: bool | None = None
        self._pending: list[str] = []
        self._number = 1
        """The line number of the first pending line."""

    def feed(self, lines: list[str]) -> Iterator[CsvRow]:
        may_close = not self._pending or any('"' in line for line in lines)
        self._pending += [line + "\n" for line in lines]
        if may_close and (self._is_padded is not None or self._start()):
            yield from self._rows()
        if sum(map(len, self._pending)) > self._max_bytes:
            raise too_large(f"{self._where()}, where a quoted cell starts", self._max_bytes)

    def finish(self) -> None:
        if self._pending:
            raise Refused(f"{self._where()}: a quoted cell is never closed")
        if self._columns is None:
            doubt(f"{self._source} is empty; expected a header and rows")

    def _where(self) -> str:
        return f"{self._source}, line {self._number}"

    def _start(self) -> bool:
        """Drop what precedes the first row and settle the dialect. Return False if that row is still to come."""
        for index, line in enumerate(self._pending):
            if self._number + index <= self._skip_lines:
                continue
            if declared := _SEPARATOR_LINE.fullmatch(line.removesuffix("\n")):
                self._separator, self._is_guessed = self._separator or declared[1], False
            elif line.strip(f'{SEPARATORS}" \n') or (self._columns and line == '""\n'):
                break
        else:
            index = len(self._pending)
        del self._pending[:index]
        self._number += index
        first, newline, _ = _QUOTED.sub('""', "".join(self._pending)).partition("\n")
        if not newline:
            return False
        self._separator = self._separator or self._guess_separator(first)
        self._is_padded = 0 < first.count(self._separator + " ") == first.count(self._separator)
        return True

    def _guess_separator(self, header: str) -> str:
        (best, count), (other, other_count) = Counter({each: header.count(each) for each in SEPARATORS}).most_common(2)
        if count and count == other_count:
            raise Refused(f"{self._where()}: {best!r} or {other!r} could separate the columns; choose with --separator")
        if best == "," and other_count and self._columns is None:
            with only_warning():  # commas are common inside names and numbers, but the guess may be right
                doubt(
                    f"{self._where()}: ',' is taken as the separator, but the header also has {other!r}; choose with "
                    "--separator (this run continues, so if ',' is wrong, repeat it with a new topic)"
                )
        return best

    def _rows(self) -> Iterator[CsvRow]:
        assert self._separator is not None
        lines, self._pending, first = self._pending, [], self._number
        reader = csv.reader(lines, delimiter=self._separator, skipinitialspace=bool(self._is_padded), strict=True)
        try:
            for cells in reader:
                text = "".join(lines[self._number - first : reader.line_num])
                if row := self._row(self._with_quoted_empty(cells, text), text):
                    yield CsvRow(self._where(), row, self._separator, self._dropped)
                self._number = first + reader.line_num
        except csv.Error as error:
            if "end of data" not in str(error):
                problem = f"text follows a closing quote in line {first + reader.line_num - 1}"
                raise Refused(f'{self._where()}: {problem}; write a quote inside a quoted cell as ""') from None
            self._pending = lines[self._number - first :]

    def _with_quoted_empty(self, cells: list[str], text: str) -> list[str]:
        """The library does not say which cells were quoted, so find each in the row's text."""
        if '""' not in text or "" not in cells:
            return cells
        position = 0
        for index, cell in enumerate(cells):
            while self._is_padded and text.startswith(" ", position):
                position += 1
            if text.startswith('"', position):
                position += 2 + cell.count('"')
                cells[index] = cell or QuotedEmpty()
            position += len(cell) + 1
        return cells

    def _row(self, cells: list[str], line: str) -> dict[str, str] | None:
        """Return None for an empty row or a header."""
        is_empty_string = len(cells) == len(self._columns or ()) == 1 and isinstance(cells[0], QuotedEmpty)
        if not (is_empty_string or any(map(str.strip, cells))):
            return None
        if self._columns is None:
            remedies = (
                f", or replace the header with --skip-lines {self._number} --columns NAME,...; "
                f"if the file has no header, add only --columns; {_TITLE_HINT}"
            )
            self._columns = _checked_names(cells, self._where(), remedies)
            if len(self._columns) == 1 and self._columns[0].startswith(("# ", "```")):
                raise Refused(f"{self._where()} looks like a comment instead of the header; use --skip-lines")
            if any(map(_NUMBER.fullmatch, self._columns)):
                doubt(f"{self._where()} is taken as the header; if the file has none, name the columns with --columns")
            warn_of_record_columns(self._source, self._columns, self._dropped)
            return None
        expected = len(self._columns)
        if len(cells) < expected or any(map(str.strip, cells[expected:])):
            if len(cells) < expected:
                hint = f"add a {self._separator!r} for each missing cell, or remove the line if it is not a row"
            else:
                hint = f"quote cells that contain {self._separator!r}, and {_TITLE_HINT}"
            names = ", ".join(self._columns[:20])
            raise Refused(
                f"{self._where()}: {count_text(len(cells), 'cell')}, but the header has {expected} ({names}); {hint}"
            )
        if expected == 1 and self._is_guessed and (found := re.search(r"[;\t]", _QUOTED.sub("", line))):
            raise Refused(f"{self._where()}: the header has no {found[0]!r}; set --separator, or {_TITLE_HINT}")
        if _name(cells[0]) == self._columns[0] and list(map(_name, cells[:expected])) == self._columns:
            if self._reports_repeated_header:
                say(f"{self._where()} repeats the header and is skipped")
            return None
        return dict(zip(self._columns, cells, strict=False))


def _name(cell: str) -> str:
    return " ".join(cell.replace("\u200b", "").split())


def _checked_names(cells: Sequence[str], where: str, other_remedies: str = "") -> list[str]:
    names = list(map(_name, cells))
    while names and not names[-1]:
        names.pop()  # a spreadsheet saves the empty columns that were ever formatted
    if not names or "" in names:
        raise Refused(f"{where}: column {[*names, ''].index('') + 1} has no name; name it{other_remedies}")
    for name, count in Counter(names).items():
        if count > 1:
            raise Refused(f"{where}: {count} columns are named {name!r}; rename them{other_remedies}")
    return names
