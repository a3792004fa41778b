"""Read CSV as spreadsheets save it, in bounded memory, into runs of rows that are given as columns.

Empty rows, empty columns at the right and repetitions of the header are skipped.

Whether a row is among the last ones is known only at the end of the input. So the rows that --skip-footer may leave out
are held back until further rows follow, and so is a row that looks like totals. All other rows are passed on at once.
"""

from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import dropwhile
from operator import not_
from typing import BinaryIO, Final

from ottla.common.inputs.doubts import Doubt, doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.inputs.wording import count_text
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.csv_header import SAMPLE_ROWS, Line, check_first_row, check_header, check_title
from ottla.toolkit.loading.csv_parser import CsvParser, QuotedEmpty
from ottla.toolkit.loading.csv_totals import Totals
from ottla.toolkit.loading.input_lines import read_text_lines, with_start
from ottla.toolkit.loading.input_record import RUN_RECORDS
from ottla.toolkit.loading.options import CsvOptions
from ottla.toolkit.loading.record_columns import check_record_columns
from ottla.toolkit.reporting import Reporter

ROW_LABEL: Final = "row_label"
"""The name of a first column that has none in the header, which is how pandas and R write their row labels."""

_LAST_ROWS: Final = 3
"""Totals are looked for in this many rows at the end."""
_TITLE_HINT: Final = "if a title precedes the header, use --skip-lines"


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

    def followed_by(self, later: CsvRows) -> CsvRows:
        """Return these rows and the later ones."""
        columns: dict[str, Sequence[str]] = {
            name: [*cells, *later.columns[name]] for name, cells in self.columns.items()
        }
        return replace(self, numbers=[*self.numbers, *later.numbers], columns=columns)


async def read_rows(
    stream: BinaryIO,
    source: str,
    max_bytes: int,
    encoding: str | None,
    options: CsvOptions,
    reporter: Reporter,
    *,
    is_checked: bool,
) -> AsyncIterator[Iterator[CsvRows]]:
    """Yield lazy series of runs. Each must be used up before the next, and raises `Refused` at an invalid row.

    A file that `is_checked` has been read before, so its header and totals are not judged, and no notice is repeated.
    """
    table = _Table(source, max_bytes, options, reporter, is_checked=is_checked)
    chunks = read_text_lines(stream, source, max_bytes, encoding)
    first_lines = options.skip_lines + SAMPLE_ROWS + options.skip_footer
    async for lines, _ in with_start(chunks, source, lambda start: len(start) < first_lines, reporter.warn):
        yield table.feed(lines)
    yield table.finish()


class _Table:
    """The header and the records of one file."""

    def __init__(
        self, source: str, max_bytes: int, options: CsvOptions, reporter: Reporter, *, is_checked: bool
    ) -> None:
        self._source = source
        self._options = options
        self._reporter = reporter
        self._parser = CsvParser(source, max_bytes, options)
        self._names = [] if options.columns is None else _checked_names(options.columns, "--columns")
        self._is_checked = is_checked
        self._header = list(self._names)
        """The names as the file spells them."""
        self._header_number = 0
        self._header_starts: set[str] = set()
        """What the first cell of a repeated header or an empty row may be. It is empty until the first row is read."""
        self._footer: list[tuple[int, list[str]]] = []
        """The latest rows that are not empty, as many as --skip-footer leaves out."""
        self._totals: Totals | None = None
        self._held: CsvRows | None = None
        """The latest rows, from the first one on that looks like totals."""
        self._times_counted: list[int] = []
        """What `Totals` has said of each held row."""

    def feed(self, lines: list[str]) -> Iterator[CsvRows]:
        """Yield the rows that these lines complete, and then raise the error of an invalid one, if there is one."""
        is_start = not self._header_starts
        numbers, rows, problem = self._parser.feed(lines)
        if problem is not None and is_start and self._parser.has_one_column:
            raise problem  # the lines before it may all be titles
        if self._options.skip_footer:
            numbers, rows = self._without_footer(numbers, rows)
        if rows and is_start:
            self._take_header(numbers, rows)
        for start in range(0, len(rows), RUN_RECORDS):
            yield from self._valid_runs(numbers[start : start + RUN_RECORDS], rows[start : start + RUN_RECORDS])
        if problem is not None:
            raise problem

    def finish(self) -> Iterator[CsvRows]:
        self._parser.finish()
        if self._footer and (len(self._footer) < self._options.skip_footer or not self._names):
            found = count_text(len(self._footer) - (not self._names), "row")
            raise Refused(f"--skip-footer is {self._options.skip_footer}, but {self._source} has only {found}")
        if self._held is not None:
            self._doubt_totals(self._held, has_subtotals=self._times_counted[0] > 1)
            yield self._held

    def _where(self, number: int) -> str:
        return f"{self._source}, line {number}"

    def _is_empty(self, cells: list[str]) -> bool:
        is_empty_string = len(cells) == 1 and isinstance(cells[0], QuotedEmpty) and len(self._names) < 2
        return not (is_empty_string or any(map(str.strip, cells)))

    def _without_footer(self, numbers: list[int], rows: list[list[str]]) -> tuple[list[int], list[list[str]]]:
        """Put the rows that were held back before these, and hold back the new last ones."""
        numbers = [number for number, _ in self._footer] + numbers
        rows = [cells for _, cells in self._footer] + rows
        self._footer = []
        while rows and len(self._footer) < self._options.skip_footer:
            number, cells = numbers.pop(), rows.pop()
            if not self._is_empty(cells):
                self._footer.append((number, cells))
        self._footer.reverse()
        return numbers, rows

    def _take_header(self, numbers: list[int], rows: list[list[str]]) -> None:
        """Check the first rows, and remove the header from them."""
        lines = map(Line, numbers[:SAMPLE_ROWS], ([cell.strip() for cell in cells] for cells in rows), strict=False)
        sample = [line for line in lines if line.width]
        if self._names:
            if sample and not self._repeats_header(sample[0].cells):
                check_first_row(self._source, sample[0], sample[1:])
            self._header_starts = {"", self._names[0]}
        elif sample:
            header, *below = sample
            self._names = self._header_names(header, below)
            self._header = list(map(_name, header.cells[: len(self._names)]))
            self._header_number = header.number
            self._header_starts = {"", self._header[0], header.cells[0]}
            count = numbers.index(header.number) + 1
            del numbers[:count], rows[:count]
        else:
            del numbers[:], rows[:]
        if self._names and not self._is_checked:
            self._totals = Totals(len(self._names))

    def _header_names(self, header: Line, below: list[Line]) -> list[str]:
        where = self._where(header.number)
        if header.width == 1 and header.cells[0].startswith(("# ", "```")):
            raise Refused(f"{where} looks like a comment instead of the header; use --skip-lines")
        check_title(self._source, header, below)
        has_row_labels = not header.cells[0] and (not below or any(row.cells[0] for row in below))
        remedies = (
            f", or replace the header with --skip-lines {header.number} --columns NAME,...; "
            f"if the file has no header, add only --columns; {_TITLE_HINT}"
        )
        names = _checked_names([ROW_LABEL, *header.cells[1:]] if has_row_labels else header.cells, where, remedies)
        if not self._is_checked:
            check_header(self._source, header, names, below)
        check_record_columns(self._source, names, self._options.dropped)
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
        run = CsvRows(self._source, numbers, dict(zip(self._names, columns, strict=True)), self._parser.separator)
        if self._totals is None:
            yield run
            return
        self._totals.add([cells[:-_LAST_ROWS] for cells in columns])
        for row in zip(*(cells[-_LAST_ROWS:] for cells in columns), strict=True):
            self._times_counted.append(self._totals.add_row(row))
        self._times_counted = list(dropwhile(not_, self._times_counted[-_LAST_ROWS:]))
        if self._held is not None:
            run = self._held.followed_by(run)
        end = len(run.numbers)
        cut = end - len(self._times_counted)
        self._held = run.part(cut, end) if cut < end else None
        if cut:
            yield run.part(0, cut) if cut < end else run

    def _doubt_totals(self, held: CsvRows, *, has_subtotals: bool) -> None:
        row = Line(held.numbers[0], [cells[0].strip() for cells in held.columns.values()])
        if has_subtotals:  # --skip-footer would leave them in, and so double every sum of the topic
            remedy = "the rows above seem to include subtotals, so remove all of these from the file"
        else:
            below = len(held.numbers) - 1
            rows = f"it and the {count_text(below, 'row')} below it are no records" if below else "it is no record"
            remedy = f"if {rows}, add --skip-footer {self._options.skip_footer + len(held.numbers)}"
        problem = f"{row.where(self._source)} looks like a row of totals, but would become a record"
        doubt(f"{problem}; {remedy}", name=Mistake.EXTRA_ROW)

    def _is_record(self, number: int, cells: list[str]) -> bool:
        """Return False for an empty row or a repeated header. Raises `Refused` for a row that does not fit."""
        expected = len(self._names)
        if self._is_empty(cells):
            return False
        if len(cells) < expected or any(map(str.strip, cells[expected:])):
            raise self._misfit(number, len(cells))
        if not (cells[0].strip() in self._header_starts and self._repeats_header(cells)):
            return True
        if expected == 1:
            problem = f"{self._where(number)} is skipped as a repeated header; remove it, or rename the column"
            doubt(problem, name=Mistake.LOST_ROW)
        elif not self._is_checked:
            self._reporter.say(f"{self._where(number)} repeats the header and is skipped")
        return False

    def _misfit(self, number: int, cell_count: int) -> Refused:
        """Return the error for a row with another number of cells than the header."""
        expected, separator = len(self._names), self._parser.separator
        is_near_start = number <= self._options.skip_lines + SAMPLE_ROWS
        if cell_count < expected:
            hints = [f"add a {separator!r} for each missing cell, or remove the line if it is not a row"]
        else:
            hints = [f"quote cells that contain {separator!r}"]
        if cell_count > expected and is_near_start and self._header_number:
            options = f"--skip-lines {self._header_number} --columns NAME,..."
            hints.append(f"if the header lacks a name, replace it with {options}")
        if is_near_start:
            hints.append(_TITLE_HINT)
        hints.append("if a footer begins here, use --skip-footer")
        found, names = count_text(cell_count, "cell"), ", ".join(self._names[:20])
        return Refused(f"{self._where(number)}: {found}, but the header has {expected} ({names}); {'; '.join(hints)}")

    def _repeats_header(self, cells: Sequence[str]) -> bool:
        return list(map(_name, cells[: len(self._names)])) == self._header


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
