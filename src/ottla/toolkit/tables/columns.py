"""Combine Arrow types, and convert arrays between them only where no value changes.

A type that is learnt from records may have *open* leaves, which further records can change: null, a struct without
fields, and a 256-bit decimal, which has just the digits that were seen.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.toolkit.tables.errors import Path, Unfit
from ottla.toolkit.tables.notation import Notation
from ottla.toolkit.tables.printing import UNITS, json_texts, list_items
from ottla.toolkit.tables.strings import MISSING, Reading, nulled, parsed

JSON: Final = pa.json_()
"""Text that holds any value exactly. It is the type of a field for which no other type does."""

MAP: Final = pa.map_(pa.string(), pa.null())
"""What the user's type `map` stands for. The records decide the type of the members."""

DECIMAL_DIGITS: Final = 38
"""The most that DuckDB and Polars support."""

MAX_FIELDS: Final = 500
"""A JSON object with more names is probably a map from ids, and is kept as JSON text."""

NUMERAL: Final = pa.large_string()
"""The text of a decimal whose schema fixes no scale that a column can have. Its values decide the column's type."""

_FLOATS_AND_TEXTS: Final = (pa.float32(), pa.float64(), pa.string(), NUMERAL)
_JAVA_NUMBERS: Final = {(pa.int64(), 8): ">q", (pa.int64(), 4): ">i", (pa.float64(), 8): ">d"}
"""What Kafka's LongSerializer, IntegerSerializer and DoubleSerializer write, by the type and the number of bytes."""
NO_FIELDS: Final = pa.struct([])
NO_COLUMN: Final = "the table has no such field"


class ReadAs(NamedTuple):
    """What values are read as.

    Attributes:
        type: Their type.
        given: The fields whose type the user has set. They convert between numbers and text, and round to a double.
        is_partial: Whether further top-level fields are left out, instead of being reported.
        is_lenient: Whether a field that does not fit is null, and a further one is left out, at any depth.
        inferred: The fields whose type was inferred from their values.
        notation: How the strings of the given fields spell numbers and times.
    """

    type: pa.DataType
    given: frozenset[Path] = frozenset()
    is_partial: bool = False
    is_lenient: bool = False
    inferred: Mapping[Path, Reading] | None = None
    notation: Notation = Notation()

    def inside(self, kind: pa.DataType) -> ReadAs:
        """Return what a field or the items are read as."""
        return self._replace(type=kind, is_partial=self.is_lenient)


def decimal_for(whole_digits: int, scale: int) -> pa.DataType:
    """Return the open type of numbers with so many digits before and after the point."""
    return pa.decimal256(whole_digits + scale, scale) if whole_digits + scale <= DECIMAL_DIGITS else JSON


def with_room(leaf: pa.DataType) -> pa.DataType:
    """Return the type for a column. An open decimal gets room for more digits than were seen."""
    return pa.decimal128(DECIMAL_DIGITS, leaf.scale) if types.is_decimal256(leaf) else leaf


def merged(one: pa.DataType, other: pa.DataType) -> pa.DataType:
    """Return a type for the values of both. Structs get the fields of both."""
    both = (one, other)
    if one == other or types.is_null(other):
        return one
    if types.is_null(one):
        return other
    if all(map(types.is_struct, both)):
        fields = {field.name: field.type for field in one}
        for field in other:
            fields[field.name] = merged(fields.get(field.name, pa.null()), field.type)
        return pa.struct(fields) if len(fields) <= max(MAX_FIELDS, 2 * min(len(one), len(other))) else JSON
    if all(map(types.is_list, both)):
        return pa.list_(merged(one.value_type, other.value_type))
    if all(map(types.is_map, both)) and (key := merged(one.key_type, other.key_type)) != JSON:
        return pa.map_(key, merged(one.item_type, other.item_type))
    if all(map(types.is_signed_integer, both)) or all(map(types.is_unsigned_integer, both)):
        return max(both, key=lambda kind: kind.bit_width)
    if all(types.is_integer(kind) or types.is_floating(kind) for kind in both) and any(map(types.is_floating, both)):
        return pa.float64()
    if all(types.is_integer(kind) or types.is_decimal(kind) for kind in both):
        scale = max(getattr(kind, "scale", 0) for kind in both)
        seen = [kind.precision - kind.scale for kind in both if types.is_decimal256(kind)]
        return decimal_for(max(seen), scale) if seen else pa.decimal128(DECIMAL_DIGITS, scale)
    if all(map(types.is_timestamp, both)) and one.tz == other.tz:
        return max(both, key=lambda kind: UNITS.index(kind.unit))
    return pa.binary() if set(both) == {pa.string(), pa.binary()} else JSON


def mapped(kind: pa.DataType, change: Callable[[Path, pa.DataType], pa.DataType], path: Path = ()) -> pa.DataType:
    """Return a type with each leaf changed, and every field nullable. Lists and maps add nothing to a path."""
    if types.is_struct(kind) and kind.num_fields:
        return pa.struct({field.name: mapped(field.type, change, (*path, field.name)) for field in kind})
    if types.is_map(kind):
        return pa.map_(kind.key_type, mapped(kind.item_type, change, path))
    return pa.list_(mapped(kind.value_type, change, path)) if types.is_list(kind) else change(path, kind)


def replaced(kind: pa.DataType, leaves: Mapping[pa.DataType, pa.DataType]) -> pa.DataType:
    """Return a type in which some leaves are replaced, and every field is nullable."""
    return mapped(kind, lambda _, leaf: leaves.get(leaf, leaf))


def leaves_of(kind: pa.DataType, path: Path = ()) -> Iterator[tuple[Path, pa.DataType]]:
    """Yield the path and the type of each leaf."""
    if types.is_struct(kind) and kind.num_fields:
        for field in kind:
            yield from leaves_of(field.type, (*path, field.name))
    elif types.is_map(kind) or types.is_list(kind):
        yield from leaves_of(kind.item_type if types.is_map(kind) else kind.value_type, path)
    else:
        yield path, kind


def objects_in(kind: pa.DataType, path: Path = ()) -> Iterator[Path]:
    """Yield the path of each struct, and of each field of JSON text."""
    if types.is_map(kind) or types.is_list(kind):
        yield from objects_in(kind.item_type if types.is_map(kind) else kind.value_type, path)
    elif kind == JSON:
        yield path
    elif types.is_struct(kind):
        yield path
        for field in kind:
            yield from objects_in(field.type, (*path, field.name))


def values_at(array: pa.Array, path: Path) -> pa.Array:
    """Return all values of a leaf, in whichever rows and lists they are."""
    if types.is_map(array.type):
        return values_at(array.items, path)
    if types.is_list(array.type):
        return values_at(list_items(array), path)
    if path:
        return values_at(pc.struct_field(array, [array.type.get_field_index(path[0])]), path[1:])
    return array.storage if array.type == JSON else array


def mixed_in(rows: pa.Table | pa.RecordBatch, paths: Iterable[Path]) -> set[Path]:
    """Return those fields of JSON text that hold numbers or strings in these rows, and not only objects or arrays."""
    return {
        path
        for path in paths
        if path[0] in rows.schema.names
        for chunk in pa.chunked_array(rows[path[0]]).chunks
        if pc.match_substring_regex(values_at(chunk, path[1:]), r'^["\-0-9NI]').true_count
    }


def is_open(leaf: pa.DataType) -> bool:
    """Return whether a leaf's type is that of the records so far, and says nothing about further ones."""
    return bool(types.is_null(leaf) or leaf == NO_FIELDS or types.is_decimal256(leaf))


def filled(kind: pa.DataType, wider: pa.DataType) -> pa.DataType:
    """Return a type whose open leaves are taken from a wider one. The others stay as they are."""
    if types.is_struct(kind) and kind.num_fields and types.is_struct(wider):
        fields = {field.name: field.type for field in wider}
        return pa.struct({field.name: filled(field.type, fields.get(field.name, field.type)) for field in kind})
    if types.is_list(kind) and types.is_list(wider):
        return pa.list_(filled(kind.value_type, wider.value_type))
    return wider if any(is_open(leaf) for _, leaf in leaves_of(kind)) else kind


def array_of(values: list[Any], kind: pa.DataType, path: Path = ()) -> pa.Array:
    """Build an array from values that have exactly this shape. Arrow would ignore further fields and fractions."""
    try:
        array = pa.array(values, replaced(kind, {JSON: pa.string()})).cast(kind)
        array.validate(full=True)
    except (ValueError, OverflowError, pa.ArrowTypeError) as error:
        if len(values) == 1:  # the search for the record has ended, so find the field
            for inner, leaf, inner_path in _members(values[0], kind, path):
                array_of([inner], leaf, inner_path)
        raise Unfit(f"a value is out of its column's range: {error}", path) from None
    return array


def _members(value: Any, kind: pa.DataType, path: Path) -> list[tuple[Any, pa.DataType, Path]]:
    if types.is_struct(kind):
        return [(value.get(field.name), field.type, (*path, field.name)) for field in kind]
    if types.is_map(kind):
        return [(item, kind.item_type, path) for item in dict(value).values()]
    return [(item, kind.value_type, path) for item in value] if types.is_list(kind) else []


def converted(array: pa.Array, target: ReadAs, defaults: Mapping[Path, pa.Array], path: Path = ()) -> pa.Array:
    """Convert an array. A field that it lacks gets the one value in `defaults`, or null. Raises `Unfit`."""
    source, kind = array.type, target.type

    def inner(values: pa.Array, inner_kind: pa.DataType, *name: str) -> pa.Array:
        return converted(values, target.inside(inner_kind), defaults, (*path, *name))

    if target.inferred and path in target.inferred and target.inferred[path].source == source:
        return target.inferred[path].of(array)
    if source == kind and not (target.inferred and kind.num_fields):
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), kind)
    nulls = array.is_null()
    if kind == JSON:
        texts = array.cast(pa.string()) if source == NUMERAL else pa.array(json_texts(array), pa.string())
        return pc.if_else(nulls, None, texts).cast(JSON)
    if types.is_struct(source) and types.is_struct(kind):
        found = dict(zip(source.names, array.flatten(), strict=True))
        for name in source.names:
            if name not in kind.names and found[name].null_count < len(array) and not target.is_partial:
                raise Unfit(NO_COLUMN, (*path, name))
        for name in set(kind.names) - found.keys():
            found[name] = defaults.get((*path, name), pa.nulls(1)).take(pa.repeat(0, len(array)))
        children = [inner(found[field.name], field.type, field.name) for field in kind]
        return pa.StructArray.from_arrays(children, fields=list(kind), mask=nulls)
    if types.is_list(source) and types.is_list(kind):
        return pa.ListArray.from_arrays(array.offsets, inner(array.values, kind.value_type), kind, mask=nulls)
    if types.is_map(source) and types.is_map(kind):
        keys = converted(array.keys, ReadAs(kind.key_type), {}, path)
        return pa.MapArray.from_arrays(array.offsets, keys, inner(array.items, kind.item_type), kind, mask=nulls)
    try:
        return _cast(array, target, path)
    except pa.ArrowInvalid as error:
        if not target.is_lenient:
            raise Unfit(error, path) from None
    if len(array) == 1:
        return pa.nulls(1, kind)
    middle = len(array) // 2  # find the values that do not fit
    return pa.concat_arrays([inner(array[:middle], kind), inner(array[middle:], kind)])


def _cast(array: pa.Array, target: ReadAs, path: Path) -> pa.Array:
    """Convert the values of a leaf. Raises `ArrowInvalid`."""
    source, kind, is_given = array.type, target.type, path in target.given
    if is_given and source == pa.string() and (types.is_primitive(kind) or types.is_decimal(kind)):
        return parsed(target.notation.all_usual(nulled(array, MISSING), kind), kind)
    if is_given and source == pa.binary() and not path and kind in (pa.int64(), pa.float64()):
        return pa.array([None if data is None else _java_number(data, kind) for data in array.to_pylist()], kind)
    if is_given and _is_number_or_text(source) and _is_number_or_text(kind):
        # Through the digits, since Arrow's casts between numbers may round.
        digits = pa.array(json_texts(array), pa.string()) if types.is_decimal(source) else array.cast(pa.string())
        return pc.if_else(array.is_null(), None, digits).cast(kind)
    if (types.is_date(source) or types.is_timestamp(source)) and types.is_integer(kind):  # the count that is stored
        return array.view(pa.int32() if source.bit_width == 32 else pa.int64()).cast(kind)
    if not _is_checked_by_arrow(source, kind):
        raise pa.ArrowInvalid(f"expected {kind}, got {source}")
    if types.is_integer(source) and types.is_decimal(kind):  # Arrow demands room for any integer
        array = array.cast(pa.decimal128(DECIMAL_DIGITS))
    return array.cast(kind)


def _java_number(data: bytes, kind: pa.DataType) -> Any:
    if (layout := _JAVA_NUMBERS.get((kind, len(data)))) is None:
        raise pa.ArrowInvalid(f"expected the 8 bytes of Java's Long or Double, or 4 of an Integer, got {len(data)}")
    return struct.unpack(layout, data)[0]


def _is_number_or_text(kind: pa.DataType) -> bool:
    return bool(types.is_integer(kind) or types.is_decimal(kind)) or kind in _FLOATS_AND_TEXTS


def _is_checked_by_arrow(source: pa.DataType, target: pa.DataType) -> bool:
    """Return whether Arrow's cast fails where it would change a value. Others round, or drop a time zone."""
    if types.is_integer(source):
        return bool(types.is_integer(target) or types.is_floating(target) or types.is_decimal(target))
    if types.is_timestamp(source) and types.is_timestamp(target):
        return (source.tz is None) == (target.tz is None)
    if types.is_decimal(source) or source == NUMERAL:
        return bool(types.is_decimal(target))
    return {source, target} == {pa.string(), pa.binary()} or (source, target) == (pa.float32(), pa.float64())
