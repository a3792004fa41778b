"""Print columns as the JSON that a schema's encoder takes, so that an export can be produced with its own schema."""

import json
from decimal import Decimal
from typing import Any

import pyarrow as pa
from pyarrow import types

from ottla.common.schemas.avro.encoder import AvroEncoder
from ottla.common.schemas.avro.logical import logical_type
from ottla.common.schemas.avro.scalars import Output, ValueForm, label
from ottla.common.schemas.json_text import compact, load_value
from ottla.common.schemas.model import SchemaType
from ottla.common.schemas.shapes import Kind, json_kinds, json_parts
from ottla.toolkit.tables.columns import JSON
from ottla.toolkit.tables.errors import Unfit
from ottla.toolkit.tables.formats.avro_types import decimal_scale, is_variable_decimal, time_type
from ottla.toolkit.tables.printing import Spelling, json_texts, seconds_text
from ottla.toolkit.tables.sparse import stands_for_absence


def spelling_for(kind: SchemaType, schema: Any, *, is_export: bool) -> Spelling:
    """Return the spelling for a parsed schema. Only in an export is a null known to stand for a missing field."""
    if kind is SchemaType.AVRO:
        return _Avro(schema.root, AvroEncoder(ValueForm.JSON))
    if kind is SchemaType.PROTOBUF:
        return _Protobuf(is_export)
    return _JsonSchema([schema.root]) if is_export else Spelling()


class _Avro(Spelling):
    """`node` is None for a field that the schema lacks. It is printed as usual, and the encoder then refuses it."""

    bytes_are_latin1 = True

    def __init__(self, node: Any, encoder: AvroEncoder) -> None:
        branches = [one for one in node.schemas if one.type != "null"] if node and node.type == "union" else [node]
        self._node, self._encoder = branches[0] if len(branches) == 1 else node, encoder

    def inside(self, name: str | None) -> Spelling:
        if name is None:
            return _Avro(getattr(self._node, "items", None) or getattr(self._node, "values", None), self._encoder)
        fields = getattr(self._node, "fields", ())
        return _Avro(next((one.type for one in fields if one.name == name), None), self._encoder)

    def omits_null(self, field: pa.Field) -> bool:
        """A record has all its fields, so only a map can lack a name."""
        return stands_for_absence(field) and getattr(self._node, "type", None) == "map"

    def texts(self, array: pa.Array) -> list[str] | None:
        node, kind = self._node, array.type
        if node is None:
            return None
        if node.type == "union":
            return self._union_texts(array) if types.is_struct(kind) else None
        if (types.is_timestamp(kind) or types.is_date(kind)) and (stored := time_type(node)) is not None:
            return self._time_texts(array, stored)
        scale = None if logical_type(node) else decimal_scale(node)
        if (types.is_decimal(kind) or kind == JSON) and (scale is not None or is_variable_decimal(node)):
            return [text if text == "null" else _stored_decimal(text, scale) for text in json_texts(array)]
        return None

    def _time_texts(self, array: pa.Array, stored: pa.DataType) -> list[str] | None:
        """The encoder takes only the stored count for nanoseconds, Connect's times, and years beyond 9999."""
        if logical_type(self._node):
            try:
                return json_texts(array)
            except Unfit:
                pass
        is_stored_local = getattr(stored, "tz", None) is None
        is_column_local = getattr(array.type, "tz", None) is None
        if stored.id != array.type.id or is_stored_local != is_column_local:
            return None
        return json_texts(array.cast(stored).view(pa.int32() if stored.bit_width == 32 else pa.int64()))

    def _union_texts(self, array: pa.Array) -> list[str] | None:
        """A struct with a field for each branch. As in `consume --decode`, a value names its branch only if it must."""
        branches = {label(one): one for one in self._node.schemas}
        columns = {
            name: one for name, one in zip(array.type.names, array.flatten(), strict=True) if one.is_valid().true_count
        }
        if not columns.keys() <= branches.keys():
            return None
        union, texts = self._encoder.union(self._node), ["null"] * len(array)
        for name, column in columns.items():
            for row, text in enumerate(json_texts(column, _Avro(branches[name], self._encoder))):
                if text != "null":
                    if texts[row] != "null":
                        return None  # a record whose fields happen to have such names
                    is_plain = union.selects(Output(), load_value(text), branches[name])
                    texts[row] = text if is_plain else f"{{{json.dumps(name)}:{text}}}"
        return texts


def _stored_decimal(text: str, scale: int | None) -> str:
    """Return the bytes of Connect's decimal or, without a scale, Debezium's record of both."""
    if not isinstance(load_value(text), int | float):
        return text
    numerator, denominator = (number := Decimal(text)).as_integer_ratio()
    places = max(0, -int(number.as_tuple().exponent)) if scale is None else scale
    digits, rest = divmod(numerator * 10 ** max(0, places), denominator * 10 ** max(0, -places))
    if rest:
        raise Unfit(f"{text} does not fit a decimal of scale {scale}")
    stored = digits.to_bytes((~digits if digits < 0 else digits).bit_length() // 8 + 1, signed=True).decode("latin-1")
    return compact({"scale": places, "value": stored} if scale is None else stored)


class _Protobuf(Spelling):
    def __init__(self, is_export: bool) -> None:
        self._is_export = is_export

    def omits_null(self, field: pa.Field) -> bool:
        """An unset `google.protobuf.Value` is null in an export. Printing that null would set the field."""
        return self._is_export

    def texts(self, array: pa.Array) -> list[str] | None:
        if not types.is_duration(array.type):
            return None
        counts = array.cast(pa.duration("ns")).view(pa.int64()).to_pylist()
        return ["null" if count is None else f'"{seconds_text(count)}s"' for count in counts]


class _JsonSchema(Spelling):
    def __init__(self, nodes: list[Any]) -> None:
        self._parts = [part for node in nodes for part in json_parts(node)]

    def _nodes_of(self, name: str | None) -> list[Any]:
        if name is None:
            return [part.get(keyword) for part in self._parts for keyword in ("items", "additionalProperties")]
        return [part.get("properties", {}).get(name) for part in self._parts]

    def inside(self, name: str | None) -> Spelling:
        return _JsonSchema(self._nodes_of(name))

    def omits_null(self, field: pa.Field) -> bool:
        kinds = [kind for kind in map(json_kinds, self._nodes_of(field.name)) if kind]
        is_required = any(field.name in part.get("required", ()) for part in self._parts)
        if stands_for_absence(field) and not is_required:
            return True
        return not any(Kind.NULL in kind for kind in kinds) if kinds else not is_required
