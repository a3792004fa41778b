"""Print rows as CSV, a column at a time.

A null is an empty cell, and an empty string is quoted. Arrow's own writer would quote every string.
"""

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from ottla.toolkit.search.spreadsheets import FORMULA_PATTERN, FormulaGuard
from ottla.toolkit.tables.printing import TEXT, cell_texts, joined, matching, rewritten, text_scalar


def csv_header(names: Sequence[str], guard: FormulaGuard | None) -> pa.Array:
    """Return the line of the names, as `csv_lines` does."""
    return csv_lines([pa.array([name], TEXT) for name in names], guard)


def csv_lines(columns: Sequence[pa.Array], guard: FormulaGuard | None) -> pa.Array:
    """Return the line of each row, without its end. Raises `Unfit`."""
    cells = [_cells(column, guard) for column in columns]
    return pc.binary_join_element_wise(*cells, text_scalar(","), null_handling="replace")


def csv_bytes(lines: pa.Array) -> pa.Buffer:
    """Return lines as they stand in a file."""
    ended = joined(lines, "\n")
    return pc.binary_join(pa.LargeListArray.from_arrays([0, len(ended)], ended), text_scalar(""))[0].as_buffer()


def _cells(column: pa.Array, guard: FormulaGuard | None) -> pa.Array:
    texts = cell_texts(column)
    if pa.types.is_primitive(column.type) or pa.types.is_decimal(column.type):  # numbers, booleans and times
        return texts
    if guard is not None:
        texts = rewritten(texts, matching(texts, FORMULA_PATTERN), guard)
    needs_quotes = matching(texts, '^$|[",\r\n]')
    if not needs_quotes.true_count:
        return texts
    return pc.if_else(needs_quotes, joined('"', pc.replace_substring(texts, '"', '""'), '"'), texts)
