"""Combine Arrow types, and convert arrays between them only where no value changes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.tables.errors import Path, Unfit
from ottla.tables.printing import UNITS, json_texts

JSON: Final = pa.json_()
"""Text that holds any value exactly. It is the type of a field for which no other type does."""

DECIMAL_DIGITS: Final = 38
"""The most that DuckDB and Polars support."""

MAX_FIELDS: Final = 500
"""A JSON object with more names is probably a map from ids, and is kept as JSON text."""

NO_COLUMN: Final = "the table has no such field"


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
        return pa.decimal128(DECIMAL_DIGITS, max(getattr(kind, "scale", 0) for kind in both))
    if all(map(types.is_timestamp, both)) and one.tz == other.tz:
        return max(both, key=lambda kind: UNITS.index(kind.unit))
    return pa.binary() if set(both) == {pa.string(), pa.binary()} else JSON


def replaced(kind: pa.DataType, leaves: Mapping[pa.DataType, pa.DataType]) -> pa.DataType:
    """Return a type in which some types are replaced at any depth, and every field is nullable."""
    if kind in leaves:
        return leaves[kind]
    if types.is_struct(kind):
        return pa.struct({field.name: replaced(field.type, leaves) for field in kind})
    if types.is_map(kind):
        return pa.map_(kind.key_type, replaced(kind.item_type, leaves))
    return pa.list_(replaced(kind.value_type, leaves)) if types.is_list(kind) else kind


def array_of(values: list[Any], kind: pa.DataType) -> pa.Array:
    """Build an array from values that have exactly this shape. Arrow would ignore further fields and fractions."""
    try:
        array = pa.array(values, replaced(kind, {JSON: pa.string()})).cast(kind)
        array.validate(full=True)
    except (ValueError, OverflowError, pa.ArrowTypeError) as error:
        raise Unfit(f"a value is out of its column's range: {error}") from None
    return array


def converted(array: pa.Array, target: pa.DataType, defaults: Mapping[Path, pa.Array], path: Path = ()) -> pa.Array:
    """Convert an array. A field that it lacks gets the one value in `defaults`, or null. Raises `Unfit`."""
    source = array.type
    if source == target:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), target)
    nulls = array.is_null()
    if target == JSON:
        return pc.if_else(nulls, None, pa.array(json_texts(array), pa.string())).cast(JSON)
    if types.is_struct(source) and types.is_struct(target):
        given = dict(zip(source.names, array.flatten(), strict=True))
        for name in source.names:
            if name not in target.names and given[name].null_count < len(array):
                raise Unfit(NO_COLUMN, (*path, name))
        for name in set(target.names) - given.keys():
            given[name] = defaults.get((*path, name), pa.nulls(1)).take(pa.repeat(0, len(array)))
        children = [converted(given[field.name], field.type, defaults, (*path, field.name)) for field in target]
        return pa.StructArray.from_arrays(children, fields=list(target), mask=nulls)
    if types.is_list(source) and types.is_list(target):
        items = converted(array.values, target.value_type, defaults, path)
        return pa.ListArray.from_arrays(array.offsets, items, target, mask=nulls)
    if types.is_map(source) and types.is_map(target):
        keys = converted(array.keys, target.key_type, defaults, path)
        items = converted(array.items, target.item_type, defaults, path)
        return pa.MapArray.from_arrays(array.offsets, keys, items, target, mask=nulls)
    if not _is_checked_by_arrow(source, target):
        raise Unfit(f"expected {target}, got {source}", path)
    try:
        is_widened = types.is_integer(source) and types.is_decimal(target)  # Arrow demands room for any integer
        return (array.cast(pa.decimal128(DECIMAL_DIGITS)) if is_widened else array).cast(target)
    except pa.ArrowInvalid as error:
        raise Unfit(error, path) from None


def _is_checked_by_arrow(source: pa.DataType, target: pa.DataType) -> bool:
    """Return whether Arrow's cast fails where it would change a value. Others round, or drop a time zone."""
    if types.is_integer(source):
        return bool(types.is_integer(target) or types.is_floating(target) or types.is_decimal(target))
    if types.is_timestamp(source) and types.is_timestamp(target):
        return (source.tz is None) == (target.tz is None)
    if types.is_decimal(source):
        return bool(types.is_decimal(target))
    return {source, target} == {pa.string(), pa.binary()} or (source, target) == (pa.float32(), pa.float64())
