"""Print the rows of a query as JSON Lines, as CSV, or as a table. Needs the `tables` extra."""

import json
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, islice
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
lazy from rich.cells import cell_len

from ottla.cli.common.escaping import escape, escape_json
from ottla.cli.common.output import TABLE_PAGE_ROWS, count_text, print_table, say, warn
from ottla.toolkit.search.spreadsheets import FormulaGuard
from ottla.toolkit.tables.csv_text import csv_bytes, csv_header, csv_lines
from ottla.toolkit.tables.printing import cell_texts, joined, json_array

FOLDED_WIDTH: Final = 32
"""A wider column may be folded to this width to make room for others. A timestamp fits."""
_GAP: Final = 3

type Batches = Iterable[Sequence[pa.Array]]
"""The columns of some rows at a time."""
type _Row = Sequence[str | None]


def print_json_lines(names: Sequence[str], batches: Batches) -> None:
    keys = [json.dumps(name, ensure_ascii=False) + ":" for name in names]
    prefixes = ["{" + keys[0], *("," + key for key in keys[1:])]
    sys.stdout.flush()
    for columns in batches:
        members = chain.from_iterable(zip(prefixes, map(json_array, columns), strict=True))
        lines = pc.replace_substring_regex(joined(*members, "}"), "[\r\n\t]", " ")  # only the layout of JSON values
        sys.stdout.buffer.write("".join([escape_json(line) + "\n" for line in lines.to_pylist()]).encode())


def print_csv(names: Sequence[str], batches: Batches, guard: FormulaGuard | None, *, start: bytes) -> None:
    """`start` precedes the header, except on a terminal."""
    is_terminal = sys.stdout.isatty()
    rows = (csv_lines(columns, guard) for columns in batches)
    first_rows = list(islice(rows, 1))  # if these cannot be printed, neither is the header
    sys.stdout.buffer.write(b"" if is_terminal else start)
    for lines in chain([csv_header(names, guard)], first_rows, rows):
        if is_terminal:
            sys.stdout.buffer.write("".join([escape(line) + "\n" for line in lines.to_pylist()]).encode())
        else:
            sys.stdout.buffer.write(csv_bytes(lines))


def print_rows(names: Sequence[str], batches: Batches, guard: FormulaGuard | None) -> None:
    """Print a table that fits the terminal, or else one that is separated by tabs."""
    rows = _rows_of(batches)
    first_page = list(islice(rows, TABLE_PAGE_ROWS))
    if sys.stdout.isatty():
        _print_fitted(names, first_page, rows)
    elif guard is None:
        print_table(names, chain(first_page, rows))
    else:  # the guard comes last, because a tab that is escaped starts no cell
        guarded = ([cell and guard(escape(cell)) for cell in row] for row in chain(first_page, rows))
        print_table([guard(escape(name)) for name in names], guarded)


def report_guarded(guard: FormulaGuard | None) -> None:
    """Say how many cells were changed, if any."""
    if guard is not None and guard.changed:
        warn(
            f"put an apostrophe into {count_text(guard.changed, 'cell')} that a spreadsheet could run as a formula; "
            "--exact writes the cells unchanged, for other programs"
        )


def _rows_of(batches: Batches) -> Iterator[_Row]:
    for columns in batches:
        yield from zip(*(cell_texts(column).to_pylist() for column in columns), strict=True)


def _print_fitted(names: Sequence[str], first_page: list[_Row], rest: Iterable[_Row]) -> None:
    """Leave out the columns for which there is no room, and name them."""
    shown = _fitting_columns([names, *first_page])
    print_table(names[:shown], (row[:shown] for row in chain(first_page, rest)))
    if shown < len(names):
        left_out = ", ".join(names[shown : shown + 20]) + (", ..." if len(names) > shown + 20 else "")
        say(f"{shown} of {len(names)} columns are shown; select the others, or use --json or --csv: {left_out}")


def _fitting_columns(rows: Sequence[_Row]) -> int:
    widest = (max(cell_len(escape(cell or "")) for cell in column) for column in zip(*rows, strict=True))
    ends = accumulate(min(width, FOLDED_WIDTH) + _GAP for width in widest)
    return max(1, sum(end <= shutil.get_terminal_size().columns for end in ends))
