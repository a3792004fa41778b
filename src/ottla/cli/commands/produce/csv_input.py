"""Read CSV as spreadsheets save it, in bounded memory, into runs of rows that are given as columns.

A line such as `sep=;` above the header names the separator, which is otherwise the most frequent one in the header.
Empty rows, empty columns at the right and repetitions of the header are skipped. Inside a quoted cell, each line ending
becomes LF.
"""

import csv
import re
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import BinaryIO, Final

from ottla.cli.commands.produce.csv_header import SAMPLE_ROWS, Line, check_first_row, check_header
from ottla.cli.commands.produce.csv_totals import Totals
from ottla.cli.commands.produce.input_record import RUN_RECORDS
from ottla.cli.commands.produce.record_columns import check_record_columns
from ottla.cli.common.input_lines import read_text_lines, too_large, with_start
from ottla.cli.common.output import Refused, count_text, say
from ottla.config.values import INT32_MAX
from ottla.inputs.doubts import Doubt, doubt

SEPARATORS: Final = ",;\t|"

_SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?\1*', re.IGNORECASE)
_QUOTED: Final = re.compile(r'(?<![^,;\t| ])"(?>[^"]++|"")*+(?:"|\Z)')
_OTHER_SEPARATOR: Final = re.compile(r"[;\t]")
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


@dataclass(frozen=True, slots=True)
class CsvRows:
    """Consecutive rows of a file. `numbers` has the first line of each row, and `columns` their cells by name."""

    source: str
    numbers: Sequence[int]
    columns: dict[str, Sequence[str]]
    separator: str

    def where(self, index: int) -> str:
        """Return the place of a row, for messages."""
        return f"{self.source}, line {self.numbers[index]}"

    def part(self, start: int, stop: int) -> CsvRows:
        """Return the rows from `start` up to `stop`."""
        columns = {name: cells[start:stop] for name, cells in self.columns.items()}
        return replace(self, numbers=self.numbers[start:stop], columns=columns)


async def read_rows(
    stream: BinaryIO, source: str, max_bytes: int, encoding: str | None, options: CsvOptions, *, is_checked: bool
) -> AsyncIterator[Iterator[CsvRows]]:
    """Yield lazy series of runs. Each must be used up before the next, and raises `Refused` at an invalid row.

    A file that `is_checked` has been read before, so it is not searched for totals, and its notices are not repeated.
    """
    csv.field_size_limit(INT32_MAX)  # `max_bytes` applies instead
    table = _Table(source, max_bytes, options, is_checked=is_checked)
    chunks = read_text_lines(stream, source, max_bytes, encoding)
    async for lines, _ in with_start(chunks, source, lambda start: len(start) < options.skip_lines + SAMPLE_ROWS):
        yield table.feed(lines)
    yield table.finish()


class _Table:
    """One file. Lines of a row whose quoted cell is still open wait in `_pending`."""

    def __init__(self, source: str, max_bytes: int, options: CsvOptions, *, is_checked: bool) -> None:
        self._source = source
        self._max_bytes = max_bytes
        self._skip_lines = options.skip_lines
        self._separator = options.separator or ""
        self._is_guessed = options.separator is None
        self._names = [] if options.columns is None else _checked_names(options.columns, "--columns")
        self._dropped = options.dropped
        self._is_checked = is_checked
        self._is_padded: bool | None = None
        self._has_one_column = False
        """Whether the first row shows no separator, and none is given."""
        self._header_starts: set[str] = set()
        """What the first cell of a repeated header or an empty row may be. It is empty until the first row is read."""
        self._pending: list[str] = []
        self._number = 1
        """The line number of the first pending line."""
        self._totals: Totals | None = None
        self._suspect: CsvRows | None = None
        """The latest row, if it looks like totals. It is held back until it is known whether it is the last."""

    def feed(self, lines: list[str]) -> Iterator[CsvRows]:
        may_close = not self._pending or any('"' in line for line in lines)
        self._pending += lines
        if may_close and (self._is_padded is not None or self._start()):
            yield from self._runs()
        if sum(map(len, self._pending)) > self._max_bytes:
            raise too_large(f"{self._where(self._number)}, where a quoted cell starts", self._max_bytes)

    def finish(self) -> Iterator[CsvRows]:
        if self._suspect is not None:
            doubt(f"{self._suspect.where(0)} looks like a row of totals, but would become a record; remove it")
            yield self._suspect
        if self._pending:
            raise Refused(f"{self._where(self._number)}: a quoted cell is never closed")

    def _where(self, number: int) -> str:
        return f"{self._source}, line {number}"

    def _start(self) -> bool:
        """Drop what precedes the first row and settle the dialect. Return False if that row is still to come."""
        for index, line in enumerate(self._pending):
            if self._number + index <= self._skip_lines:
                continue
            if declared := _SEPARATOR_LINE.fullmatch(line.removesuffix("\n")):
                self._separator, self._is_guessed = self._separator or declared[1], False
            elif line.strip(f'{SEPARATORS}" \n') or (self._names and line == '""\n'):
                break
        else:
            index = len(self._pending)
        del self._pending[:index]
        self._number += index
        *sample, _ = _QUOTED.sub('""', "".join(self._pending)).split("\n", SAMPLE_ROWS)
        if not sample:
            return False
        first = sample[0]
        self._separator = self._separator or self._guess_separator(first, list(filter(str.strip, sample[1:])))
        self._has_one_column = self._is_guessed and self._separator not in first
        self._is_padded = 0 < first.count(self._separator + " ") == first.count(self._separator)
        return True

    def _guess_separator(self, header: str, rows: list[str]) -> str:
        (best, count), (other, other_count) = Counter({each: header.count(each) for each in SEPARATORS}).most_common(2)
        problem = f"{self._where(self._number)}: {best!r} or {other!r} could separate the columns"
        if count and count == other_count:
            raise Refused(f"{problem}; choose with --separator")
        # Commas are common inside names and numbers, as in `depth, m;mass, kg`.
        fits_all = bool(rows) and all(row.count(other) == other_count for row in rows)
        if best == "," and other_count and fits_all and not self._names:
            doubt(f"{problem}; choose with --separator")
        return best

    def _runs(self) -> Iterator[CsvRows]:
        """Yield the complete rows of the pending lines, and then raise the error of an invalid one, if there is one."""
        is_start = not self._header_starts
        numbers, rows, problem = self._parse()
        if problem is not None and is_start and self._has_one_column:
            raise problem  # the lines before it may all be titles
        if rows and is_start:
            self._take_header(numbers, rows)
        for start in range(0, len(rows), RUN_RECORDS):
            yield from self._valid_runs(numbers[start : start + RUN_RECORDS], rows[start : start + RUN_RECORDS])
        if problem is not None:
            raise problem

    def _parse(self) -> tuple[list[int], list[list[str]], Refused | None]:
        """Return the first line and the cells of each complete row, and what is wrong with the next row."""
        lines, self._pending, first = self._pending, [], self._number
        reader = csv.reader(lines, delimiter=self._separator, skipinitialspace=bool(self._is_padded), strict=True)
        rows: list[list[str]] = []
        error = None
        try:
            rows.extend(reader)  # it keeps the rows before an error
        except csv.Error as found:
            error = found
        if reader.line_num == len(rows):
            numbers = list(range(first, first + len(rows) + 1))
        else:
            numbers = list(accumulate((1 + "".join(cells).count("\n") for cells in rows), initial=first))
        if '""' in "".join(lines):
            for index, cells in enumerate(rows):
                if "" in cells:
                    self._mark_quoted_empty(cells, "".join(lines[numbers[index] - first : numbers[index + 1] - first]))
        self._number = numbers.pop()
        for index, number in enumerate(numbers if self._has_one_column else ()):
            if problem := self._other_separator(number, lines[number - first]):
                return numbers[:index], rows[:index], problem
        if error is None or "end of data" in str(error):
            self._pending = lines[self._number - first :]
            return numbers, rows, None
        reason = f"text follows a closing quote in line {first + reader.line_num - 1}"
        return (
            numbers,
            rows,
            Refused(f'{self._where(self._number)}: {reason}; write a quote inside a quoted cell as ""'),
        )

    def _other_separator(self, number: int, line: str) -> Refused | None:
        """Return the error for a row that shows a separator, although the first row has none."""
        if (found := _OTHER_SEPARATOR.search(_QUOTED.sub("", line))) is None or not line.strip(f"{SEPARATORS} \n"):
            return None
        advice = f"if this line is the header, add --skip-lines {number - 1}; otherwise set --separator"
        return Refused(f"{self._where(number)}: the header has no {found[0]!r}; {advice}")

    def _mark_quoted_empty(self, cells: list[str], text: str) -> None:
        """The library does not say which cells were quoted, so find each in the row's text."""
        position = 0
        for index, cell in enumerate(cells):
            while self._is_padded and text.startswith(" ", position):
                position += 1
            if text.startswith('"', position):
                position += 2 + cell.count('"')
                cells[index] = cell or QuotedEmpty()
            position += len(cell) + 1

    def _take_header(self, numbers: list[int], rows: list[list[str]]) -> None:
        """Check the first rows, and remove the header from them."""
        sample = [Line(*row) for row in zip(numbers[:SAMPLE_ROWS], rows, strict=False) if any(map(str.strip, row[1]))]
        if self._names:
            if sample and not self._repeats_header(sample[0].cells):
                check_first_row(self._source, sample[0], sample[1:])
            self._header_starts = {"", self._names[0]}
        elif sample:
            header, *below = sample
            self._names = self._header_names(header, below)
            self._header_starts = {"", self._names[0], header.cells[0].strip()}
            count = numbers.index(header.number) + 1
            del numbers[:count], rows[:count]
        else:
            del numbers[:], rows[:]
        if self._names and not self._is_checked:
            self._totals = Totals(len(self._names))

    def _header_names(self, header: Line, below: list[Line]) -> list[str]:
        where = self._where(header.number)
        if len(header.filled) == 1 and header.filled[0].startswith(("# ", "```")):
            raise Refused(f"{where} looks like a comment instead of the header; use --skip-lines")
        try:
            check_header(self._source, header, below)
        except Doubt:
            _checked_names(header.cells, where, _remedies(header.number))  # a refusal comes before a doubt
            raise
        names = _checked_names(header.cells, where, _remedies(header.number))
        check_record_columns(self._source, names, self._dropped)
        return names

    def _valid_runs(self, numbers: list[int], rows: list[list[str]]) -> Iterator[CsvRows]:
        """Leave out empty rows and repeated headers. An invalid row is refused after those before it are yielded."""
        width = len(self._names)
        if width > 1 and set(map(len, rows)) == {width}:
            columns = list(zip(*rows, strict=True))
            if self._header_starts.isdisjoint(map(str.strip, columns[0])):
                yield from self._without_totals(numbers, columns)
                return
        kept: dict[int, list[str]] = {}
        try:
            for number, cells in zip(numbers, rows, strict=True):
                if self._is_record(number, cells):
                    kept[number] = cells[:width]
        except Refused, Doubt:
            yield from self._without_totals(list(kept), list(zip(*kept.values(), strict=True)))
            raise
        yield from self._without_totals(list(kept), list(zip(*kept.values(), strict=True)))

    def _without_totals(self, numbers: list[int], columns: Sequence[Sequence[str]]) -> Iterator[CsvRows]:
        if not numbers:
            return
        run = CsvRows(self._source, numbers, dict(zip(self._names, columns, strict=True)), self._separator)
        if self._totals is None:
            yield run
            return
        if self._suspect is not None:
            self._totals.add(list(self._suspect.columns.values()))
            yield self._suspect
            self._suspect = None
        self._totals.add([cells[:-1] for cells in columns])
        if self._totals.is_total([cells[-1] for cells in columns]):
            self._suspect = run.part(len(numbers) - 1, len(numbers))
            run = run.part(0, len(numbers) - 1)
        else:
            self._totals.add([cells[-1:] for cells in columns])
        if run.numbers:
            yield run

    def _is_record(self, number: int, cells: list[str]) -> bool:
        """Return False for an empty row or a repeated header. Raises `Refused` for a row that does not fit."""
        expected = len(self._names)
        is_empty_string = len(cells) == expected == 1 and isinstance(cells[0], QuotedEmpty)
        if not (is_empty_string or any(map(str.strip, cells))):
            return False
        if len(cells) < expected or any(map(str.strip, cells[expected:])):
            if len(cells) < expected:
                hint = f"add a {self._separator!r} for each missing cell, or remove the line if it is not a row"
            else:
                hint = f"quote cells that contain {self._separator!r}"
            if number <= self._skip_lines + SAMPLE_ROWS:
                hint += f"; {_TITLE_HINT}"
            found, names = count_text(len(cells), "cell"), ", ".join(self._names[:20])
            raise Refused(f"{self._where(number)}: {found}, but the header has {expected} ({names}); {hint}")
        if not (cells[0].strip() in self._header_starts and self._repeats_header(cells)):
            return True
        if expected == 1:
            doubt(f"{self._where(number)} is skipped as a repeated header; remove it, or rename the column")
        elif not self._is_checked:
            say(f"{self._where(number)} repeats the header and is skipped")
        return False

    def _repeats_header(self, cells: Sequence[str]) -> bool:
        return list(map(_name, cells[: len(self._names)])) == self._names


def _remedies(number: int) -> str:
    return (
        f", or replace the header with --skip-lines {number} --columns NAME,...; "
        f"if the file has no header, add only --columns; {_TITLE_HINT}"
    )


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
