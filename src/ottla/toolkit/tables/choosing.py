"""The names and types with which a user sets single columns."""

import re
import shlex
from collections.abc import Sequence
from typing import Final

import pyarrow as pa
from pyarrow import types

from ottla.toolkit.tables.columns import DECIMAL_DIGITS, JSON, MAP, replaced
from ottla.toolkit.tables.errors import Path

_TYPES: Final = {
    **dict.fromkeys(("bigint", "int64", "long", "integer", "int"), pa.int64()),
    **dict.fromkeys(("double", "float64"), pa.float64()),
    **dict.fromkeys(("string", "varchar", "text"), pa.string()),
    **dict.fromkeys(("boolean", "bool"), pa.bool_()),
    "date": pa.date32(),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
    "json": JSON,
    "map": MAP,
}


def parse_type(text: str) -> pa.DataType:
    """Return the type for a name of SQL's. Raises `ValueError`."""
    name = text.lower().replace(" ", "")
    found = re.fullmatch(r"decimal\(([0-9]{1,2}),([0-9]{1,2})\)", name)
    if found and max(1, int(found[2])) <= int(found[1]) <= DECIMAL_DIGITS:
        return pa.decimal128(int(found[1]), int(found[2]))
    if name not in _TYPES:
        raise ValueError(
            "expected the type bigint, double, decimal(DIGITS,SCALE) with up to 38 digits, string, boolean, date, "
            f"timestamp, timestamptz, json or map, got {text!r}"
        )
    return _TYPES[name]


def type_option(path: Path, kind: str) -> str:
    """Return the option that gives a field a type, as it is typed in a shell. The field's name comes from records."""
    return f"--type {shlex.quote('.'.join(path) + '=' + kind)}"


def path_to(kind: pa.DataType, name: str) -> Path | None:
    """Find a field by its name or, failing that, by a path such as `after.amount`."""
    while types.is_list(kind) or types.is_map(kind):
        kind = kind.item_type if types.is_map(kind) else kind.value_type
    if not types.is_struct(kind):
        return None
    if name in kind.names:
        return (name,)
    for field in kind:
        if name.startswith(f"{field.name}.") and (rest := path_to(field.type, name[len(field.name) + 1 :])):
            return (field.name, *rest)
    return None


def with_field(kind: pa.DataType, path: Sequence[str]) -> pa.DataType:
    """Return a type with a further field of the null type. It is unchanged if the path leads through a scalar."""
    if path and types.is_list(kind):
        return pa.list_(with_field(kind.value_type, path))
    if not (path and (types.is_struct(kind) or types.is_null(kind))):
        return kind
    fields = {field.name: field.type for field in kind} if types.is_struct(kind) else {}
    if path[0] not in fields and path[0].lower() in map(str.lower, fields):  # the user has mistyped its case
        return kind
    return pa.struct(fields | {path[0]: with_field(fields.get(path[0], pa.null()), path[1:])})


def _as_map(kind: pa.DataType) -> pa.DataType:
    """A decoder has already made a map of the objects whose members it could learn. JSON holds any others."""
    if types.is_list(kind):
        return pa.list_(_as_map(kind.value_type))
    return kind if types.is_map(kind) else pa.map_(pa.string(), JSON)


def with_type(kind: pa.DataType, path: Path, wanted: pa.DataType) -> pa.DataType:
    """Return a type in which one field is changed. For a list or a map, a scalar type is that of its items."""
    if not path and wanted == MAP:
        return _as_map(kind)
    if not path and (types.is_nested(wanted) or wanted == JSON or not (types.is_list(kind) or types.is_map(kind))):
        return replaced(wanted, {})
    if types.is_list(kind):
        return pa.list_(with_type(kind.value_type, path, wanted))
    if types.is_map(kind):
        return pa.map_(kind.key_type, with_type(kind.item_type, path, wanted))
    return pa.struct({one.name: one.type for one in kind} | {path[0]: with_type(kind[path[0]].type, path[1:], wanted)})
