"""Tell a name that a JSON object lacks from one whose value is null.

`{"a": 1}` and `{"b": 2}` share a struct with both names, so the first is printed as `{"a": 1, "b": null}`. Such an
object is *sparse*. Only the records show which nulls were stored, so they are compared with the rows during a read.
An export keeps the result in the metadata of each field, where it stays through a renaming and goes with a removal.

`produce` leaves out every null of a field that is marked `absent`, unless the name belongs to an Avro record or a JSON
Schema requires it. If a name was absent from some objects and null in others, all its nulls are loaded. A rare name
that is always null may be missing from the export altogether.

There are no marks in a table with `schema=`, or in exports of 0.9.0 and earlier. A script loses the marks if it
rebuilds a column without its Arrow type.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.common.records.record import Record
from ottla.toolkit.tables.choosing import type_option
from ottla.toolkit.tables.errors import Path
from ottla.toolkit.tables.printing import Spelling, list_items

_MARK: Final = b"ottla.null"
"""The entry of a field's metadata that says what its nulls stand for."""
_ABSENT: Final = b"absent"
_ABSENT_OR_NULL: Final = b"absent or null"
_MAX_OPTIONS: Final = 10
_ROWS_AT_EACH_END: Final = 100
_MAX_PATTERN_LENGTH: Final = 20_000

type StoredIn = Callable[[list[Record], set[str]], Iterable[tuple[str, list[Any]]]]
"""Takes records and the names of columns, and gives each name with the parsed JSON behind that column."""


class AbsentNames:
    """Watches some objects, given by their paths, while their rows are read."""

    def __init__(self, objects: Iterable[Path]) -> None:
        self._objects = set(objects)
        self._absent: set[Path] = set()
        """The fields that some object lacks."""
        self._null: set[Path] = set()
        """The fields that are null in some object that has them."""

    @property
    def watches_objects(self) -> bool:
        return bool(self._objects)

    @property
    def sparse_objects(self) -> set[Path]:
        return {path[:-1] for path in self._absent}

    def add(self, rows: pa.RecordBatch, records: list[Record], stored_in: StoredIn, *, is_verbatim: bool) -> None:
        """Explain the nulls in some rows. Parsing all their records again would triple the time of an export.

        A field with one stored null keeps all its nulls. Its absences then matter only for a warning, so they are
        looked for only at both ends of the rows.

        Args:
            rows: The rows.
            records: The record of each row.
            stored_in: Parses records.
            is_verbatim: Whether the values are plain JSON, and no option turns a string such as "NA" into null.
        """
        rows = rows.select(list({path[0] for path in self._objects}))
        nulls = self._nulls_in(rows)
        for end in (slice(_ROWS_AT_EACH_END), slice(-_ROWS_AT_EACH_END, None)):
            self._compare(rows[end], records[end], stored_in)
        if not (undecided := nulls.keys() - self._null):
            return
        if is_verbatim and "_key" not in rows.schema.names:
            suspects = _may_store_null(records, {path[-1] for path in undecided})
            rows, records = rows.take(suspects), [records[at] for at in suspects.to_pylist()]
            self._absent |= undecided & (nulls - self._nulls_in(rows)).keys()
        self._compare(rows, records, stored_in)

    def _nulls_in(self, rows: pa.RecordBatch) -> Counter[Path]:
        counts = chain.from_iterable(_null_counts(rows[name], (name,)) for name in rows.schema.names)
        return Counter({path: count for path, count in counts if path[:-1] in self._objects})

    def _compare(self, rows: pa.RecordBatch, records: list[Record], stored_in: StoredIn) -> None:
        nulls = self._nulls_in(rows)
        absences: dict[Path, int] = {}
        for column, values in stored_in(records, {path[0] for path in nulls}):
            absences.update(_absence_counts(values, rows[column].type, (column,)))
        self._absent.update(path for path in nulls if absences[path])
        self._null.update(path for path in nulls if nulls[path] > absences[path])

    def marked(self, schema: pa.Schema) -> pa.Schema:
        """Return the same columns, with a mark on each field that some object lacks."""
        return pa.schema(self._marked_type(pa.struct(schema), ()), schema.metadata)

    def _marked_type(self, kind: pa.DataType, path: Path) -> pa.DataType:
        if types.is_struct(kind):
            return pa.struct([self._marked_field(field, (*path, field.name)) for field in kind])
        if types.is_map(kind):
            return pa.map_(kind.key_type, self._marked_type(kind.item_type, path))
        return pa.list_(self._marked_type(kind.value_type, path)) if types.is_list(kind) else kind

    def _marked_field(self, field: pa.Field, path: Path) -> pa.Field:
        field = field.with_type(self._marked_type(field.type, path))
        if path not in self._absent:
            return field
        return field.with_metadata({_MARK: _ABSENT_OR_NULL if path in self._null else _ABSENT})


def _may_store_null(records: list[Record], names: set[str]) -> pa.Array:
    """Return the positions of the values in which `null` follows one of these names, or a name with an escape."""
    pattern = rf'("({"|".join(map(re.escape, names))})|\\.[^"]*)"\s*:\s*null'
    values = pa.array([record.value for record in records], pa.binary())
    matches = pc.match_substring_regex(values, pattern if len(pattern) < _MAX_PATTERN_LENGTH else "null")
    return pc.indices_nonzero(matches)


def _null_counts(array: pa.Array, path: Path) -> Iterator[tuple[Path, int]]:
    """Yield each field that is null in some objects, with their number."""
    if types.is_map(array.type):
        entries = pa.list_(array.type.field(0))  # `array.items` ignores the bounds of a slice
        yield from _null_counts(list_items(array.cast(entries)).field(1), path)
    elif types.is_list(array.type):
        yield from _null_counts(list_items(array), path)
    elif types.is_struct(array.type):
        for name, member in zip(array.type.names, array.flatten(), strict=True):
            if count := member.null_count - array.null_count:  # the members of a null object are null too
                yield (*path, name), count
            yield from _null_counts(member, (*path, name))


def _absence_counts(values: list[Any], kind: pa.DataType, path: Path) -> Iterator[tuple[Path, int]]:
    """Yield each field of a type, with the number of objects among the parsed values that lack it."""
    objects = [value for value in values if type(value) is dict]
    if types.is_map(kind):
        yield from _absence_counts([member for one in objects for member in one.values()], kind.item_type, path)
    elif types.is_list(kind):
        yield from _absence_counts([item for one in values if type(one) is list for item in one], kind.value_type, path)
    elif types.is_struct(kind):
        present = Counter(chain.from_iterable(objects))
        for field in kind:
            name = field.name
            yield (*path, name), len(objects) - present[name]
            if field.type.num_fields:
                yield from _absence_counts([one[name] for one in objects if name in one], field.type, (*path, name))


def stands_for_absence(field: pa.Field) -> bool:
    """Return whether each null in a field of an export means that the object lacked the name."""
    return (field.metadata or {}).get(_MARK) == _ABSENT


def ambiguous_fields(kind: pa.DataType, path: Path = ()) -> Iterator[Path]:
    """Yield the fields of an export that were absent from some objects, and null in others."""
    if types.is_map(kind) or types.is_list(kind):
        yield from ambiguous_fields(kind.item_type if types.is_map(kind) else kind.value_type, path)
    elif types.is_struct(kind):
        for field in kind:
            if (field.metadata or {}).get(_MARK) == _ABSENT_OR_NULL:
                yield (*path, field.name)
            yield from ambiguous_fields(field.type, (*path, field.name))


class WithoutAbsentNames(Spelling):
    """Plain JSON, in which each object of an export has only its own names."""

    def omits_null(self, field: pa.Field) -> bool:
        return stands_for_absence(field)


def options_for(objects: Collection[Path]) -> str:
    """Return the options with which these objects keep their own names, for a message."""
    outermost = sorted(path for path in objects if not any(path[:end] in objects for end in range(len(path))))
    options = " ".join(type_option(path, "map") for path in outermost[:_MAX_OPTIONS])
    return f"{options} (or =json, if the members are objects too)"
