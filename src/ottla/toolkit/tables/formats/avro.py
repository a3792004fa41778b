"""Avro values as columns. fastavro reads them in bulk, with a schema that is rewritten to give what Arrow takes.

The rewritten schema has the same encoding. Times lose their logical type and stay counts, fields get the names of the
latest version, and each branch of a mixed union becomes a record of one field, so that the value shows its branch.
"""

import os
from decimal import Decimal
from io import BytesIO
from typing import Any, Final

import fastavro
import pyarrow as pa

from ottla.common.schemas.avro.encoder import AvroEncoder
from ottla.common.schemas.avro.logical import logical_type
from ottla.common.schemas.avro.scalars import ValueForm, label, long_bytes
from ottla.common.schemas.avro.schema import AvroSchema
from ottla.common.schemas.avro.unions import RECORDS
from ottla.common.schemas.json_text import compact
from ottla.common.schemas.model import InvalidSchema, InvalidValue
from ottla.toolkit.search.connect_types import MAX_DIGITS
from ottla.toolkit.tables.columns import DECIMAL_DIGITS, JSON, NUMERAL, array_of
from ottla.toolkit.tables.errors import Path, Unfit
from ottla.toolkit.tables.formats.avro_types import decimal_scale, is_variable_decimal, time_type
from ottla.toolkit.tables.formats.json_types import MAX_DEPTH
from ottla.toolkit.tables.formats.readers import MAX_SCHEMA_FIELDS, TypedReader

_TYPES: Final = {
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "float": pa.float32(),
    "double": pa.float64(),
    "bytes": pa.binary(),
    "string": pa.string(),
}
_MARK_FIELD: Final = "(mark)"
_MARK: Final = os.urandom(8)
"""Follows each payload. It shows a value that is too short or too long, which would shift the next ones."""


class _Choices(list[Any]):
    """The branches of a union or the symbols of an enum. In a plain list, fastavro takes a corrupt -1 for the last."""

    def __getitem__(self, index: Any) -> Any:
        if index < 0:
            raise IndexError(index)
        return list.__getitem__(self, index)

    def __len__(self) -> int:
        return 0  # the compiled reader adds this to a negative index first


def _guard_indexes(schema: Any) -> Any:
    """Put `_Choices` into a parsed schema."""
    if isinstance(schema, list):
        return _Choices(map(_guard_indexes, schema))
    if isinstance(schema, dict):
        for key in schema.keys() & {"type", "items", "values", "symbols"}:
            schema[key] = _guard_indexes(schema[key])
        for field in schema.get("fields", ()):
            _guard_indexes(field)
    return schema


def _numeral(digits: bytes, scale: int) -> str:
    if max(len(digits), abs(scale)) > MAX_DIGITS:
        raise Unfit(f"it has a decimal of more than {MAX_DIGITS:,} digits")
    return f"{Decimal(f'{int.from_bytes(digits, signed=True)}e{-scale}'):f}"


def _scaled_numeral(digits: bytes, schema: Any, _: Any) -> str:
    return _numeral(digits, schema["scale"])


fastavro.read.LOGICAL_READERS["record-ottla-numeral"] = lambda parts, *_: _numeral(parts["value"], parts["scale"])
for _stored in ("bytes", "fixed"):
    fastavro.read.LOGICAL_READERS[f"{_stored}-ottla-numeral"] = _scaled_numeral


class AvroReader(TypedReader):
    """Reads one version of a schema. Raises `InvalidSchema` if it is too large.

    Args:
        schema: The writer's schema.
        latest: The latest version, whose aliases and defaults apply.
    """

    def __init__(self, schema: AvroSchema, latest: AvroReader | None = None) -> None:
        self._schema = schema
        self._name = getattr(schema.root, "name", None)
        self._latest = latest if latest is not None and latest._name == self._name else None
        self._fields: dict[Path, Any] = {}
        self._aliases: dict[Path, str] = {}
        self._open_records: dict[str, str] = {}
        self._names = 0
        self._lacks_type = False
        self._as_json: dict[str, str] = {}
        """The top-level fields that are kept as JSON text, by their names in this version and in the table."""
        rewritten, self.type = self._rewrite(schema.root, (), 0)
        if self._lacks_type:
            self.type = JSON
        # The mark is a further field, which Arrow ignores. A record that may contain itself needs another around it.
        self._is_wrapped = schema.root.type not in RECORDS or self.type in (JSON, NUMERAL) or bool(self._as_json)
        entry = self._record({"value": rewritten}) if self._is_wrapped else rewritten
        entry["fields"].append({"name": _MARK_FIELD, "type": {"type": "fixed", "name": "Mark", "size": len(_MARK)}})
        block = self._record({"entries": {"type": "array", "items": entry}})  # fastavro parses only a record just once
        self._block = _guard_indexes(fastavro.parse_schema(block))
        if self._latest is not None:
            self.defaults = {path: found for path in self._latest._fields if (found := self._default_of(path))}

    def decode(self, payloads: list[bytes]) -> pa.Array:
        # Our own decoder bounds its work, so it goes first where fastavro could recurse or loop without limit.
        documents = list(map(self._document, payloads)) if self._as_json or self.type == JSON else []
        if self.type == JSON:
            return array_of(list(map(_text, documents)), JSON)
        try:
            block = BytesIO(long_bytes(len(payloads)) + _MARK.join(payloads) + _MARK + b"\0")
            read: Any = fastavro.schemaless_reader(block, self._block, None)
            entries = read["entries"]
            values = [one["value"] if self._is_wrapped else one for one in entries if one[_MARK_FIELD] == _MARK]
        except Unfit:
            raise
        except Exception:  # fastavro raises many types
            values = []
        if len(values) != len(payloads):
            self._document(payloads[0])  # for its message, once the search has come down to this payload
            raise Unfit("it does not match its schema")
        for name, column in self._as_json.items():
            for value, document in zip(values, documents, strict=True):
                value[column] = _text(document[name])
        return array_of(values, self.type)

    def _document(self, payload: bytes) -> Any:
        try:
            return self._schema.decode(payload, as_json=True)
        except InvalidValue as error:
            raise Unfit(f"it does not match its schema: {error}") from None

    def _default_of(self, path: Path) -> pa.Array | None:
        assert self._latest is not None
        field = self._latest._fields[path]
        if path in self._fields or not field.has_default or field.default is None:
            return None
        try:
            payload = AvroEncoder(ValueForm.DEFAULT).encode(field.type, field.default)
            return AvroReader(AvroSchema(field.type, frozenset())).decode([payload])
        except ValueError:  # older registries accepted invalid defaults
            return None

    def _rewrite(self, node: Any, path: Path, depth: int) -> tuple[Any, pa.DataType]:
        """Return a type's rewritten schema and its Arrow type. If it has none, set `_lacks_type`."""
        self._lacks_type |= depth > MAX_DEPTH
        if is_variable_decimal(node):
            return self._record({"scale": "int", "value": "bytes"}) | {"logicalType": "ottla-numeral"}, NUMERAL
        if node.type in RECORDS:
            return self._rewrite_record(node, path, depth)
        if node.type == "union":
            return self._rewrite_union(node, path, depth)
        if node.type == "array":
            items, kind = self._rewrite(node.items, path, depth + 1)
            return {"type": "array", "items": items}, pa.list_(kind)
        if node.type == "map":
            values, kind = self._rewrite(node.values, path, depth + 1)
            return {"type": "map", "values": values}, pa.map_(pa.string(), kind)
        if node.type == "enum":
            return {"type": "enum", "name": self._new_name(), "symbols": node.symbols}, pa.string()
        rewritten, kind = {"type": node.type}, _TYPES.get(node.type, pa.binary())
        if node.type == "fixed":
            rewritten |= {"name": self._new_name(), "size": node.size}
        self._lacks_type |= node.type == "null" or rewritten.get("size") == 0
        if (scale := decimal_scale(node)) is not None:
            if not 0 <= scale <= DECIMAL_DIGITS:
                return rewritten | {"logicalType": "ottla-numeral", "scale": scale}, NUMERAL
            precision = node.props["precision"] if logical_type(node) else MAX_DIGITS
            rewritten |= {"logicalType": "decimal", "precision": precision, "scale": scale}
            return rewritten, pa.decimal128(min(precision, DECIMAL_DIGITS), scale)
        plain = rewritten if node.type == "fixed" else node.type  # fastavro reads a bare name faster
        return plain, time_type(node) or kind

    def _rewrite_record(self, node: Any, path: Path, depth: int) -> tuple[Any, pa.DataType]:
        self._lacks_type |= node.fullname in self._open_records or not node.fields
        if node.fullname in self._open_records:
            return self._open_records[node.fullname], JSON
        own_name = self._open_records[node.fullname] = self._new_name()
        schemas, kinds = {}, {}
        renamed = self._latest._aliases if self._latest else {}
        for field in node.fields:
            name = renamed.get((*path, field.name), field.name)
            name = field.name if name in kinds or name in node.fields_dict else name
            self._fields[*path, name] = field
            self._aliases |= {(*path, alias): name for alias in field.props["aliases"] if alias not in node.fields_dict}
            schemas[name], kinds[name] = self._rewrite(field.type, (*path, name), depth + 1)
            if self._lacks_type and not depth:
                self._as_json[field.name], kinds[name], self._lacks_type = name, JSON, False
        del self._open_records[node.fullname]
        return self._record(schemas, own_name), pa.struct(kinds)

    def _rewrite_union(self, node: Any, path: Path, depth: int) -> tuple[Any, pa.DataType]:
        is_mixed = sum(branch.type != "null" for branch in node.schemas) > 1
        schemas, kinds = [], {}
        for branch in node.schemas:
            schema, name = "null", label(branch)
            if branch.type != "null":
                schema, kinds[name] = self._rewrite(branch, (*path, name) if is_mixed else path, depth + 1)
            schemas.append(self._record({name: schema}) if is_mixed and name in kinds else schema)
        return schemas, pa.struct(kinds) if is_mixed else next(iter(kinds.values()), pa.null())

    def _record(self, fields: dict[str, Any], name: str = "") -> dict[str, Any]:
        entries = [{"name": field, "type": schema} for field, schema in fields.items()]
        return {"type": "record", "name": name or self._new_name(), "fields": entries}

    def _new_name(self) -> str:
        self._names += 1
        if self._names + len(self._fields) > MAX_SCHEMA_FIELDS:
            raise InvalidSchema(f"it expands to more than {MAX_SCHEMA_FIELDS:,} fields")
        return f"Type{self._names}"


def _text(document: Any) -> str | None:
    return None if document is None else compact(document)
