"""Write the rows of a query or an export as JSON Lines, as CSV, or as a table that fits the terminal."""

from __future__ import annotations

import codecs
import json
import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, islice
from typing import Any, Final

from ottla.cli.common.escaping import escape, escape_json
from ottla.cli.common.output import TABLE_PAGE_ROWS, print_table, say
from ottla.search.spreadsheets import without_formulas

FOLDED_WIDTH: Final = 32
"""A wider column may be folded to this width to make room for others. A timestamp fits."""
_GAP: Final = 3

Row = Sequence[str]
"""The JSON text of each cell."""


def rows_of(batches: Iterable[Sequence[Any]]) -> Iterator[Row]:
    """Take batches that are lists of Arrow arrays. Needs the `tables` extra."""
    from ottla.tables.printing import json_texts

    for columns in batches:
        yield from zip(*map(json_texts, columns), strict=True)


def print_json_lines(names: Sequence[str], rows: Iterable[Row]) -> None:
    keys = [json.dumps(name, ensure_ascii=False) + ":" for name in names]
    sys.stdout.flush()
    for row in rows:
        line = re.sub(r"[\r\n\t]", " ", ",".join(map(str.__add__, keys, row)))  # only the layout of JSON values
        sys.stdout.buffer.write(escape_json("{" + line + "}").encode() + b"\n")


def print_csv(names: Sequence[str], rows: Iterable[Row], *, is_for_spreadsheet: bool) -> None:
    is_terminal = sys.stdout.isatty()
    if is_for_spreadsheet and not is_terminal:
        sys.stdout.buffer.write(codecs.BOM_UTF8)  # or Excel assumes the system's code page
    for line in csv_lines(names, rows, is_for_spreadsheet=is_for_spreadsheet):
        sys.stdout.buffer.write((escape(line) if is_terminal else line).encode() + b"\n")


def csv_lines(names: Sequence[str], rows: Iterable[Row], *, is_for_spreadsheet: bool = False) -> Iterator[str]:
    """A null is an empty cell, and an empty string is quoted. Python 3.11's `csv` cannot tell them apart."""
    guarded = without_formulas if is_for_spreadsheet else str
    for cells in chain([names], map(_cells, rows)):
        yield ",".join(["" if cell is None else _quoted(guarded(cell)) for cell in cells])


def print_fitted(names: Sequence[str], rows: Iterable[Row]) -> None:
    """Print a table. On a terminal, leave out the columns for which there is no room, and name them."""
    cells = map(_cells, rows)
    first_page = list(islice(cells, TABLE_PAGE_ROWS))
    shown = _fitting_columns([names, *first_page]) if sys.stdout.isatty() else len(names)
    print_table(names[:shown], (row[:shown] for row in chain(first_page, cells)))
    if shown < len(names):
        left_out = ", ".join(names[shown : shown + 20]) + (", ..." if len(names) > shown + 20 else "")
        say(f"{shown} of {len(names)} columns are shown; select the others, or use --json or --csv: {left_out}")


def _fitting_columns(rows: Sequence[Sequence[str | None]]) -> int:
    from rich.cells import cell_len

    widest = (max(cell_len(escape(cell or "")) for cell in column) for column in zip(*rows, strict=True))
    ends = accumulate(min(width, FOLDED_WIDTH) + _GAP for width in widest)
    return max(1, sum(end <= shutil.get_terminal_size().columns for end in ends))


def _cells(row: Row) -> list[str | None]:
    """Unquote strings, and leave numbers and structures as they are."""
    return [None if text == "null" else json.loads(text) if text.startswith('"') else text for text in row]


def _quoted(cell: str) -> str:
    return '"' + cell.replace('"', '""') + '"' if not cell or re.search(r'[",\r\n]', cell) else cell
