"""Print rows as CSV, a column at a time.

A null is an empty cell, and an empty string is quoted. Arrow's own writer would quote every string.
"""

from collections.abc import Sequence
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.toolkit.search.spreadsheets import FORMULA_PATTERN, FORMULA_SIGNS, FormulaGuard
from ottla.toolkit.tables.printing import TEXT, cell_texts, enclosed, matching, rewritten, text_scalar

_QUOTED_CHARACTERS: Final = '",\r\n'


def csv_header(names: Sequence[str], guard: FormulaGuard | None) -> pa.Array:
    """Return the line of the names, as `csv_lines` does."""
    return csv_lines([pa.array([name], TEXT) for name in names], guard)


def csv_lines(columns: Sequence[pa.Array], guard: FormulaGuard | None) -> pa.Array:
    """Return the line of each row, without its end. Raises `Unfit`."""
    cells = [_cells(column, guard) for column in columns]
    return pc.binary_join_element_wise(*cells, text_scalar(","), null_handling="replace")


def csv_bytes(lines: pa.Array) -> pa.Buffer:
    """Return lines as they stand in a file."""
    ended = enclosed(lines, "", "\n")
    return pc.binary_join(pa.LargeListArray.from_arrays([0, len(ended)], ended), text_scalar(""))[0].as_buffer()


def _cells(column: pa.Array, guard: FormulaGuard | None) -> pa.Array:
    texts = cell_texts(column)
    if pa.types.is_primitive(column.type) or pa.types.is_decimal(column.type):  # numbers, booleans and times
        return texts
    if guard is not None and _may_contain(texts, FORMULA_SIGNS):
        texts = rewritten(texts, matching(texts, FORMULA_PATTERN), guard)
    if _may_contain(texts, _QUOTED_CHARACTERS):
        needs_quotes = matching(texts, f"^$|[{_QUOTED_CHARACTERS}]")
    else:
        needs_quotes = pc.equal(texts, text_scalar(""))
    if not needs_quotes.true_count:
        return texts
    escaped = pc.replace_substring(texts, '"', '""') if _may_contain(texts, '"') else texts
    return pc.if_else(needs_quotes, enclosed(escaped, '"', '"'), texts)


def _may_contain(texts: pa.Array, characters: str) -> bool:
    """Return False only if no text has any of the characters.

    Arrow stores a column's texts in one buffer. Searching that for a byte is far faster than searching each text.
    """
    _validity, _offsets, data = texts.buffers()
    content = data.to_pybytes() if data is not None else b""
    return any(character.encode()[0] in content for character in characters)
