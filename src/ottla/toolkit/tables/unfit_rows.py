"""Compare a row that has an `_error` with its stored value, field by field. Exports of 0.8.0 have no hash for that.

The file does not say which types were given or inferred, so each field may have been read in its own way. A null needs
more care than other cells: the value either did not fit, or a script has masked it, and then it must not be sent.
`_error` names one field and the type that it did not fit, so it explains only that null.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

import pyarrow as pa
from pyarrow import types

from ottla.common.schemas.json_text import compact, load_value
from ottla.toolkit.tables.columns import NO_COLUMN, ReadAs, converted
from ottla.toolkit.tables.errors import Path, TableError, Unfit
from ottla.toolkit.tables.formats.json_values import JsonReader
from ottla.toolkit.tables.printing import json_texts
from ottla.toolkit.tables.strings import DAY_FIRST, EMPTY, MONTH_FIRST, Reading


def error_explains_row(error: str, part: str, stored: Any, row: Any, kind: pa.DataType) -> bool:
    """Return whether a row differs from its stored "key" or "value" only as the error says. Both are parsed JSON."""
    match list(_differences(stored, row, kind, ())):
        case []:
            return True
        case [(path, problems)]:
            return any(error.startswith(f"the {part} does not fit: {Unfit(one, path)}") for one in problems)
    return False


def _differences(stored: Any, cell: Any, kind: pa.DataType, path: Path) -> Iterator[tuple[Path, list[str]]]:
    """Yield each field that differs, with the beginnings of the errors that would explain it."""
    are_objects = type(stored) is dict and type(cell) is dict
    if types.is_struct(kind) and are_objects:
        for name in stored | cell:
            if name in cell:
                yield from _differences(stored.get(name), cell[name], kind[name].type, (*path, name))
            elif stored[name] is not None:
                yield (*path, name), [NO_COLUMN]
    elif types.is_map(kind) and are_objects and stored.keys() == cell.keys():
        for name, value in stored.items():
            yield from _differences(value, cell[name], kind.item_type, path)
    elif types.is_list(kind) and type(stored) is list and type(cell) is list and len(stored) == len(cell):
        for value, item in zip(stored, cell, strict=True):
            yield from _differences(value, item, kind.value_type, path)
    elif compact(cell) != (text := compact(stored)) and compact(cell) not in _possible_cells(text, kind):
        yield path, _misfits_of(stored, kind) if cell is None else []


def _misfits_of(stored: Any, kind: pa.DataType) -> list[str]:
    """Return how the errors of 0.8.0 begin for a column of this type. A script's column may have another type."""
    name = "an array" if types.is_list(kind) else "an object" if types.is_nested(kind) else kind
    problems = [f"expected {name}, got"]
    if types.is_decimal(kind) or types.is_timestamp(kind):
        problems.append("a value is out of its column's range")
    try:  # Arrow converts the payloads of Kafka Connect, and has its own words
        converted(pa.array([str(stored)]), ReadAs(kind, given=frozenset({()})), {})
    except (ValueError, pa.ArrowException) as error:
        problems.append(str(error))
    return problems


@lru_cache(maxsize=1024)
def _possible_cells(text: str, kind: pa.DataType) -> frozenset[str]:
    """Return what a value becomes if the type of its column is given or inferred, all as JSON text."""
    cells = []
    with suppress(ValueError, TableError, pa.ArrowException):
        cells += json_texts(JsonReader().read([text.encode()], ReadAs(kind, given=frozenset({()}))))
    if isinstance(value := load_value(text), str):
        for reading in (Reading(kind, missing=EMPTY), DAY_FIRST, MONTH_FIRST):
            if reading.type == kind:
                with suppress(ValueError, pa.ArrowException):
                    cells += json_texts(reading.of(pa.array([value])))
    return frozenset(cells)
