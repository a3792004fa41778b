"""Compare a row that has an `_error` with its stored value, field by field. Exports of 0.8.0 have no hash for that.

The file does not say which types were given or inferred, so each field may have been read in its own way. A null needs
more care than other cells: the value either did not fit, or a script has masked it, and then it must not be sent.
`_error` tells them apart, because it names the first field that did not fit.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from typing import Any

import pyarrow as pa
from pyarrow import types

from ottla.schemas.json_text import compact, load_value
from ottla.tables.columns import NO_COLUMN, ReadAs
from ottla.tables.errors import Path, TableError, Unfit
from ottla.tables.json_values import JsonReader
from ottla.tables.printing import json_texts
from ottla.tables.strings import DAY_FIRST, MONTH_FIRST, Reading


class _Difference(Enum):
    CHANGED = auto()
    """No export makes this cell of the stored value."""
    NULLED = auto()
    """The cell is null, although an option would have made the value fit, as for "12" in a column of integers."""
    UNFIT = auto()
    """The cell is null, and its column cannot hold the value."""
    WITHOUT_COLUMN = auto()


def error_explains_row(error: str, part: str, stored: Any, row: Any, kind: pa.DataType) -> bool:
    """Return whether a row differs from its stored "key" or "value" only by what did not fit. Both are parsed JSON."""
    differences = list(_differences(stored, row, kind, ()))
    if not differences:
        return True
    (first_path, first), *later = differences
    is_named = error.startswith(f"the {part} does not fit: {Unfit('', first_path)}")
    lacks_column = error.endswith(NO_COLUMN)
    expected_first = {_Difference.WITHOUT_COLUMN} if lacks_column else {_Difference.NULLED, _Difference.UNFIT}
    expected_later = {_Difference.WITHOUT_COLUMN, _Difference.UNFIT} if lacks_column else {_Difference.UNFIT}
    return is_named and first in expected_first and all(difference in expected_later for _, difference in later)


def _differences(stored: Any, cell: Any, kind: pa.DataType, path: Path) -> Iterator[tuple[Path, _Difference]]:
    """Yield the differences in the order in which `JsonReader` checks a value."""
    are_objects = type(stored) is dict and type(cell) is dict
    if types.is_struct(kind) and are_objects:
        for name, value in stored.items():
            if name not in cell and value is not None:
                yield (*path, name), _Difference.WITHOUT_COLUMN
        for name in stored | cell:
            if name in cell:
                yield from _differences(stored.get(name), cell[name], kind[name].type, (*path, name))
    elif types.is_map(kind) and are_objects and stored.keys() == cell.keys():
        for name, value in stored.items():
            yield from _differences(value, cell[name], kind.item_type, path)
    elif types.is_list(kind) and type(stored) is list and type(cell) is list and len(stored) == len(cell):
        for value, item in zip(stored, cell, strict=True):
            yield from _differences(value, item, kind.value_type, path)
    elif (difference := _difference_of_cell(stored, cell, kind)) is not None:
        yield path, difference


def _difference_of_cell(stored: Any, cell: Any, kind: pa.DataType) -> _Difference | None:
    stored_text, cell_text = compact(stored), compact(cell)
    if stored_text == cell_text:
        return None
    if types.is_null(kind):  # a script's column of None; an export gives a field without values the type JSON
        return _Difference.CHANGED
    if types.is_nested(kind):
        has_shape = type(stored) in (dict, list) and (type(stored) is dict) != types.is_list(kind)
        return _Difference.UNFIT if cell is None and not has_shape else _Difference.CHANGED
    possible = _possible_cells(stored_text, kind)
    if cell_text in possible:
        return None
    if cell is not None:
        return _Difference.CHANGED
    return _Difference.NULLED if possible else _Difference.UNFIT


@lru_cache(maxsize=1024)
def _possible_cells(text: str, kind: pa.DataType) -> frozenset[str]:
    """Return what a value becomes if the type of its column is given or inferred, all as JSON text."""
    cells = []
    with suppress(ValueError, TableError, pa.ArrowException):
        reader, given = JsonReader(), ReadAs(kind, given=frozenset({()}))
        if reader.problem_of(text.encode(), given) is None:
            # A decimal with too many digits gives null here. That check comes last, so `_error` may name a later field.
            cells += json_texts(reader.read([text.encode()], given._replace(is_lenient=True)))
    if isinstance(value := load_value(text), str):
        for reading in (Reading(kind), DAY_FIRST, MONTH_FIRST):
            if reading.type == kind:
                with suppress(ValueError, pa.ArrowException):
                    cells += json_texts(reading.of(pa.array([value])))
    return frozenset(cells)
