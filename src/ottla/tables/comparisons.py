"""Checks that numbers and strings compare as their types, and reports the fields in which they would not."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla.tables.columns import JSON, leaves_of, values_at
from ottla.tables.errors import Path, TableError
from ottla.tables.plans import FieldOrigin, ValueUse

_SCALAR: Final = r'["\-0-9NI]'
_HARMFUL: Final = {
    ValueUse.AS_SCALAR: _SCALAR,
    ValueUse.AS_INTEGER: r'["tfNI]|-?(\d+[.eE]|I)',
    ValueUse.AS_STRING: '"',
}
"""The starts of the JSON values for which a use can go wrong."""
_RESPELT_NUMBER: Final = r"(^|[:,\[])-?\d+(\.\d*0|(\.\d+)?[eE][-+]?\d+)($|[,\]}])"
"""A number such as 25.0, which others may write differently."""
_BRANCHES: Final = ("int", "long", "float", "double", "string", "bytes")
"""The fields that hold a number or a string in the struct of an Avro union."""
_NUMBER: Final = r"^-?\d{1,300}(\.\d+)?([eE][-+]?\d\d?)?$"
_TIME: Final = r"^(-?\d+):(\d\d):(\d\d(?:\.\d+)?)$"


def has_scalars(texts: pa.Array) -> bool:
    """Return whether any of these JSON texts is a number or a string."""
    return _has_match(texts, f"^{_SCALAR}")


def _has_match(texts: pa.Array, pattern: str) -> bool:
    return bool(pc.any(pc.match_substring_regex(texts, pattern)).as_py())


def json_problem(table: str, path: Path, *, is_inside: bool = False) -> str:
    """Say that SQL would treat a field's values as text, and what to write instead."""
    name = ".".join(path)
    field = ".".join(one if re.fullmatch(r"\w+", one) else '"{}"'.format(one.replace('"', '""')) for one in path)
    value = f"{field}.NAME" if is_inside else field
    return (
        f"the field {name!r} of {table!r} is JSON, since no single type holds its values, and SQL would treat them as "
        f"text; write try_cast({value} as double) for its numbers or ({value}->>'$') for its strings"
        + (f", or set --type {name}=TYPE" * (not is_inside))
    )


class Checks:
    """Checks a query's uses of one table against the values that it reads, so that harmless ones pass.

    Attributes:
        doubts: The uses that are valid but probably mistakes, by field.
    """

    def __init__(self, table: str, schema: pa.Schema, uses: Iterable[tuple[ValueUse, FieldOrigin]]) -> None:
        self._table = table
        self.doubts: dict[Path, str] = {}
        self._branches_seen: dict[Path, set[str]] = {}
        leaves = list(leaves_of(pa.struct(schema)))
        self._checks = [
            (use, path, origin)
            for use, origin in sorted(uses, key=lambda one: (one[0].value, one[1]))
            for path, leaf in leaves
            if _leads_to(origin.path, path) and _concerns(use, origin.path, path, leaf)
        ]

    def __bool__(self) -> bool:
        return bool(self._checks)

    def check(self, batch: pa.RecordBatch) -> None:
        """Raises `TableError`."""
        for use, path, origin in self._checks:
            texts, name = values_at(batch[path[0]], path[1:]), ".".join(path)
            if use is ValueUse.STRUCT_ORDER:
                if texts.null_count < len(texts):
                    self._branches_seen.setdefault(path[:-1], set()).add(path[-1])
                if len(branches := sorted(self._branches_seen.get(path[:-1], ()))) > 1:
                    union = ".".join(path[:-1])
                    raise TableError(
                        f"the field {union!r} of {self._table!r} is a union, which SQL would order by its branches; "
                        f"name one, or write coalesce({', '.join(f'{union}.{one}' for one in branches)})"
                    )
            elif use is ValueUse.TEXT_ORDER:
                if path not in self.doubts and _is_misordered(texts):
                    self.doubts[path] = (
                        f"the field {name!r} of {self._table!r} holds numbers as strings, which SQL orders as text; "
                        f"cast it to a number, or write {name} || '' to order it as text"
                    )
            elif use is ValueUse.AS_GROUP:
                if _has_match(texts, _RESPELT_NUMBER):
                    problem = json_problem(self._table, path, is_inside=origin.is_inside)
                    self.doubts[path] = f"25 and 25.0 would count as different: {problem}"
            elif _has_match(texts, _harmful(use, origin)):
                raise TableError(json_problem(self._table, path, is_inside=origin.is_inside))


def _harmful(use: ValueUse, origin: FieldOrigin) -> str:
    """Return a pattern for a field's texts. For a value inside them, it also finds others of that name, or all."""
    before = rf'"{origin.member}"\s*:' if origin.member else r"^|[:,\[]" if origin.is_inside else "^"
    return rf"({before})\s*({_HARMFUL[use]})"


def _concerns(use: ValueUse, used: Path, path: Path, leaf: pa.DataType) -> bool:
    if use is ValueUse.STRUCT_ORDER:
        return len(path) == len(used) + 1 and path[-1] in _BRANCHES
    return bool(leaf == (pa.string() if use is ValueUse.TEXT_ORDER else JSON))


def _leads_to(used: Path, leaf: Path) -> bool:
    return all(one.lower() == other.lower() for one, other in zip(used, leaf, strict=False))


def _is_misordered(texts: pa.Array) -> bool:
    """Return whether most texts are numbers or times such as 100:00:00, whose order is not that of the texts."""
    texts = pc.unique(texts.drop_null())
    numerals = pc.replace_substring_regex(texts, _TIME, r"\1\2\3")
    is_number = pc.match_substring_regex(numerals, _NUMBER)
    numbers = numerals.filter(is_number).take(pc.sort_indices(texts.filter(is_number))).cast(pa.float64())
    return 2 * len(numbers) > len(texts) and bool(pc.any(pc.greater(numbers[:-1], numbers[1:])).as_py())
