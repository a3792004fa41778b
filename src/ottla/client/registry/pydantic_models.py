"""Pydantic models as keys and values. This module is imported only once a program has passed a model.

Pydantic encodes and validates, which is many times faster than checking a record against a JSON Schema. So the
registered schema is derived from the model, and describes what Pydantic writes: aliases as names, and decimals as text.
"""

from __future__ import annotations

import codecs
import json
import math
from collections.abc import Iterator, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final

from pydantic import VERSION, BaseModel, ValidationError
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue
from pydantic_core import PydanticSerializationError, core_schema, to_json, to_jsonable_python

from ottla.client.registry.model import Schema
from ottla.schemas.mismatch import Mismatch
from ottla.schemas.model import InvalidValue, ParsedSchema, SchemaType

OLDEST_PYDANTIC: Final = (2, 11)
"""The first release that can be asked to read a field by its name as well as by its alias."""


class _ClosedSchemas(GenerateJsonSchema):
    """Generates objects that allow no undeclared properties, unless a model has `extra="allow"`.

    The records of an open object may hold anything under any name. So a registry refuses a later version that gives
    a new name a type, even if that field is optional.
    """

    def model_schema(self, schema: core_schema.ModelSchema) -> JsonSchemaValue:
        return _closed(super().model_schema(schema))

    def dataclass_schema(self, schema: core_schema.DataclassSchema) -> JsonSchemaValue:
        return _closed(super().dataclass_schema(schema))

    def typed_dict_schema(self, schema: core_schema.TypedDictSchema) -> JsonSchemaValue:
        return _closed(super().typed_dict_schema(schema))

    def decimal_schema(self, schema: core_schema.DecimalSchema) -> JsonSchemaValue:
        """Some releases of Pydantic add a pattern, so that upgrading it would make the schema incompatible."""
        return {"type": "string"}

    def json_schema(self, schema: core_schema.JsonSchema) -> JsonSchemaValue:
        """A `Json` field is written as the text that it was parsed from. See `_needs_round_trip`."""
        return {"type": "string"}

    def ser_schema(self, schema: Any) -> JsonSchemaValue | None:
        """Allow any value where a serializer does not declare its output. Pydantic would assume the field's type."""
        function = schema.get("function")
        is_custom = function is not None and not (getattr(function, "__module__", None) or "").startswith("pydantic.")
        if schema["type"] == "any" or (is_custom and "return_schema" not in schema):
            return {}
        return super().ser_schema(schema)


def _closed(schema: JsonSchemaValue) -> JsonSchemaValue:
    if "properties" in schema:  # a root model may be a list, for example
        schema.setdefault("additionalProperties", False)
    if "required" in schema:  # no reader needs a computed field, so adding one must not be incompatible
        computed = {name for name, field in schema.get("properties", {}).items() if field.get("readOnly")}
        schema["required"] = [name for name in schema["required"] if name not in computed]
    return schema


class ModelWriter:
    """Encodes the instances of one model. Its methods raise `InvalidValue`.

    Attributes:
        schema: The JSON Schema that is derived from the model.
        may_break_schema: Whether even a valid instance may not match it, so that `with_schema` must check each one.
    """

    def __init__(self, model: type[BaseModel]) -> None:
        _make_ready(model)
        document = model.model_json_schema(mode="serialization", schema_generator=_ClosedSchemas)
        document.setdefault("title", model.__name__)  # a recursive model is only a `$ref`
        self.schema = Schema(json.dumps(document), SchemaType.JSON)
        self._model = model
        self._serializer = model.__pydantic_serializer__
        parts = list(_parts(model.__pydantic_core_schema__))
        self.may_break_schema = any(map(_may_break_schema, parts))
        self._may_hold_floats = any(part["type"] in ("float", "any") for part in parts)
        self._round_trip = any(map(_needs_round_trip, parts))

    def as_json(self, value: Any) -> bytes:
        """Return the payload for `schema`."""
        instance = value if type(value) is self._model else self._converted(value)
        try:
            payload = self._serializer.to_json(instance, by_alias=True, round_trip=self._round_trip, warnings="error")
        except PydanticSerializationError as error:
            raise InvalidValue(f"the value is not a valid {self._model.__name__}: {error}") from error
        if self._may_hold_floats and b"null" in payload:
            self._refuse_non_finite(instance)
        return payload

    def with_schema(self, kind: SchemaType, schema: ParsedSchema, message: str | None, value: Any) -> bytes:
        """Return the payload for any schema, which checks it."""
        if kind is SchemaType.JSON:
            return schema.encode(json.loads(self.as_json(value)))
        instance = value if type(value) is self._model else self._converted(value)
        fields = self._serializer.to_python(instance, by_alias=True, round_trip=self._round_trip, warnings=False)
        return schema.encode(_plain(fields), message=message)

    def _converted(self, value: Any) -> BaseModel:
        """Accept a dict, or an instance of a subclass whose fields would all be written."""
        model = self._model
        if isinstance(value, model) and (added := type(value).model_fields.keys() - model.model_fields.keys()):
            raise InvalidValue(
                f"a {type(value).__name__} has fields that the schema of {model.__name__} lacks: "
                f"{', '.join(sorted(added))}; convert it, or give the serializer that model"
            )
        try:
            return model.model_validate(value, by_alias=True, by_name=True)
        except ValidationError as error:
            raise _invalid(model, error) from error

    def _refuse_non_finite(self, instance: BaseModel) -> None:
        """JSON has no NaN or infinity. Pydantic writes null instead, which changes the value or breaks the schema."""
        fields = self._serializer.to_python(instance, by_alias=True, warnings=False)
        with_constants = to_json(fields, inf_nan_mode="constants", bytes_mode="hex", serialize_unknown=True)
        if b"NaN" not in with_constants and b"Infinity" not in with_constants:  # much faster than the search below
            return
        for path in _non_finite_paths(fields):
            raise Mismatch("JSON has no form for NaN or infinity", path).public(self._model.__name__)


class ModelReader:
    """Makes instances of one model from records. Its methods raise `InvalidValue`."""

    def __init__(self, model: type[BaseModel]) -> None:
        _make_ready(model)
        _check_aliases(model)
        _check_bytes(model)
        self._model = model
        self._validator = model.__pydantic_validator__

    def from_json(self, payload: bytes) -> Any:
        """Read the payload of a JSON Schema."""
        try:
            return self._validator.validate_json(payload.removeprefix(codecs.BOM_UTF8), by_alias=True, by_name=True)
        except ValidationError as error:
            raise _invalid(self._model, error) from error

    def with_schema(self, schema: ParsedSchema, payload: bytes) -> Any:
        """Read the payload of an Avro or Protobuf schema."""
        try:
            return self._validator.validate_python(schema.decode(payload), by_alias=True, by_name=True)
        except ValidationError as error:
            raise _invalid(self._model, error) from error


def _make_ready(model: type[BaseModel]) -> None:
    if tuple(map(int, VERSION.split(".")[:2])) < OLDEST_PYDANTIC:
        raise ImportError(f"Pydantic is at version {VERSION}; models in a registry need 2.11 or later")
    model.model_rebuild()  # does nothing unless the model has forward references or `defer_build`


def _may_break_schema(part: Mapping[str, Any]) -> bool:
    """Return whether Pydantic may write, without a warning, what its JSON Schema does not allow."""
    if part["type"] == "default" and part.get("default", ...) is None:  # as in `note: str = None`
        field = part["schema"]
        while field["type"].startswith("function-") and "schema" in field:  # validators
            field = field["schema"]
        return field["type"] not in ("nullable", "any", "none")
    return part.get("config", {}).get("ser_json_inf_nan") in ("constants", "strings")


def _needs_round_trip(part: Mapping[str, Any]) -> bool:
    """Return whether a model could not read Pydantic's usual output, but only that of `round_trip=True`.

    The usual output has `Json` fields parsed. It also has the computed fields, which a reader takes for extra ones.
    """
    if part["type"] == "model":
        return bool(part["cls"].model_computed_fields) and part["cls"].model_config.get("extra") in ("forbid", "allow")
    return bool(part["type"] == "json")


def _plain(value: Any) -> Any:
    """Convert what Pydantic dumps to the types that Avro and Protobuf take. Their logical types also take text."""
    match value:
        case Enum():
            return _plain(value.value)
        case None | str() | int() | float() | bytes() | date() | time() | timedelta():
            return value
        case dict():
            return {_plain(key): _plain(item) for key, item in value.items()}
        case list() | tuple() | set() | frozenset():
            return [_plain(item) for item in value]
        case Decimal():
            return f"{value:f}"
    try:
        return to_jsonable_python(value)  # such as a UUID or a URL
    except PydanticSerializationError:
        return value  # the schema refuses it, and names its place


def _invalid(model: type[BaseModel], error: ValidationError) -> InvalidValue:
    """Describe the first fault. Pydantic's own message quotes the input, which may be large or secret."""
    first = error.errors(include_url=False, include_context=False, include_input=False)[0]
    others = f" (and {error.error_count() - 1} more)" if error.error_count() > 1 else ""
    return Mismatch(first["msg"] + others, first["loc"]).public(model.__name__)


def _non_finite_paths(value: object, path: tuple[str | int, ...] = ()) -> Iterator[tuple[str | int, ...]]:
    if isinstance(value, float) and not math.isfinite(value):
        yield path
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from _non_finite_paths(item, (*path, str(key)))
    elif isinstance(value, list | tuple | set | frozenset):
        for index, item in enumerate(value):
            yield from _non_finite_paths(item, (*path, index))


def _check_aliases(model: type[BaseModel]) -> None:
    """Refuse a model that cannot read its own records. An optional field would silently take its default."""
    for name, field in _fields(model):
        written = field.get("serialization_alias") or name
        aliases = field.get("validation_alias")  # a name, a path, or a list of paths
        choices = aliases if isinstance(aliases, list) else []
        is_read = written in (name, aliases) or [written] in (aliases, *choices)
        if not is_read:
            raise ValueError(
                f"{model.__name__} writes the field {name!r} as {written!r}, but does not read it under that name; "
                f"declare alias={written!r} in place of serialization_alias"
            )


def _check_bytes(model: type[BaseModel]) -> None:
    """Refuse a model that would silently take the Base64 or hex text of its own bytes for the bytes themselves."""
    for part in _parts(model.__pydantic_core_schema__):
        config = part.get("config", {})
        written, read = config.get("ser_json_bytes", "utf8"), config.get("val_json_bytes", "utf8")
        if written not in ("utf8", read):
            raise ValueError(
                f"{model.__name__} writes bytes as {written}, but reads them as {read}; set val_json_bytes={written!r}"
            )


def _fields(model: type[BaseModel]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the name and core schema of each field, also of nested models, dataclasses and typed dicts."""
    for part in _parts(model.__pydantic_core_schema__):
        if part["type"] in ("model-fields", "typed-dict"):
            yield from part["fields"].items()
        elif part["type"] == "dataclass-field":
            yield part["name"], part


def _parts(schema: object) -> Iterator[Mapping[str, Any]]:
    """Yield a core schema and all those in it."""
    if isinstance(schema, list | tuple):
        for item in schema:
            yield from _parts(item)
    elif isinstance(schema, dict):
        is_schema = isinstance(schema.get("type"), str)  # as opposed to a dict of fields
        if is_schema:
            yield schema
        for key, item in schema.items():
            is_users_data = is_schema and key in ("default", "metadata")
            if not is_users_data:
                yield from _parts(item)
