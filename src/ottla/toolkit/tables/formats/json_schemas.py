"""The fields that JSON Schemas declare. A table has them all, even on a day on which no record has a value for one.

The values still decide a field's type. The schema decides it only if there are none.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final

import pyarrow as pa
from pyarrow import types

from ottla.common.schemas.shapes import Kind, json_kinds, json_parts
from ottla.toolkit.tables.columns import MAX_FIELDS
from ottla.toolkit.tables.formats.json_types import MAX_DEPTH, MAX_LEAVES, is_name

_SCALARS: Final = {
    Kind.BOOLEAN: pa.bool_(),
    Kind.INTEGER: pa.int64(),
    Kind.NUMBER: pa.float64(),
    Kind.INTEGER | Kind.NUMBER: pa.float64(),
}
"""A string gets the null type, because Pydantic declares a `Decimal` as a string, and SQL cannot add up strings."""


def declared_type(roots: Sequence[Any]) -> pa.DataType:
    """Return a type with the fields of all these parsed schemas. It is null wherever they leave the type open."""
    fields_left = MAX_LEAVES  # a short schema that uses its definitions repeatedly can declare billions

    def type_of(nodes: Sequence[Any], outer: frozenset[int], depth: int) -> pa.DataType:
        """`outer` has the nodes around this place, at which a recursive schema ends."""
        nonlocal fields_left
        parts = {id(part): part for node in nodes for part in json_parts(node) if id(part) not in outer}
        if depth >= MAX_DEPTH or fields_left <= 0:
            return pa.null()
        kinds, fields = Kind(0), defaultdict(list)
        for part in parts.values():
            kinds |= json_kinds(part) & ~Kind.NULL
            for name in filter(is_name, part.get("properties", ())):
                fields[name].append(part["properties"][name])
        inner = outer.union(parts), depth + 1
        if 0 < len(fields) <= MAX_FIELDS:
            fields_left -= len(fields)
            return pa.struct({name: type_of(field, *inner) for name, field in fields.items()})
        if any("array" in part.get("type", ()) for part in parts.values()):
            return pa.list_(type_of([part.get("items") for part in parts.values()], *inner))
        return _SCALARS.get(kinds, pa.null())

    return type_of(roots, frozenset(), 0)


def completed(learnt: pa.DataType, declared: pa.DataType, *, takes_types: bool) -> pa.DataType:
    """Add the fields that a learnt type lacks, as null. With `takes_types`, each null gets its declared type."""
    if types.is_struct(learnt) and types.is_struct(declared):
        fields = {field.name: field.type for field in learnt}
        for field in declared:
            fields[field.name] = completed(fields.get(field.name, pa.null()), field.type, takes_types=takes_types)
        return pa.struct(fields)
    if types.is_list(learnt) and types.is_list(declared):
        return pa.list_(completed(learnt.value_type, declared.value_type, takes_types=takes_types))
    return declared if takes_types and types.is_null(learnt) else learnt
