"""Pydantic models as keys and values. This module is imported only once a program has passed a model.

Pydantic encodes and validates, which is many times faster than checking a record against a JSON Schema. So the
registered schema is derived from the model, and describes what Pydantic writes: aliases as names, and decimals as text.
"""

from __future__ import annotations

import codecs
import dataclasses
import json
import math
import operator
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, reduce
from inspect import getattr_static
from itertools import combinations
from typing import Any, Final

from pydantic import VERSION, BaseModel, RootModel, TypeAdapter
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue
from pydantic_core import PydanticSerializationError, core_schema, to_json

from ottla.client.registry.model import Schema
from ottla.client.registry.model_places import Outline, is_custom, parts_of
from ottla.client.registry.model_records import RecordMaker
from ottla.client.registry.model_types import models_of
from ottla.client.registry.model_validation import ModelValidator
from ottla.inputs.doubts import Doubts, doubt
from ottla.schemas.json_text import shortened
from ottla.schemas.mismatch import Mismatch
from ottla.schemas.model import InvalidValue, ParsedSchema, SchemaType, Source
from ottla.schemas.named import BranchRecord, is_named
from ottla.schemas.parsing import parse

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
        if schema["type"] == "any" or (is_custom(schema.get("function")) and "return_schema" not in schema):
            return {}
        return super().ser_schema(schema)


def _closed(schema: JsonSchemaValue) -> JsonSchemaValue:
    if "properties" in schema:  # a root model may be a list, for example
        schema.setdefault("additionalProperties", False)
    if "required" in schema:  # no reader needs a computed field, so adding one must not be incompatible
        computed = {name for name, field in schema.get("properties", {}).items() if field.get("readOnly")}
        schema["required"] = [name for name in schema["required"] if name not in computed]
    return schema


class _UnionsAsAnyOf(_ClosedSchemas):
    """Generates the same schema whether or not a union names its discriminator.

    Pydantic then writes `oneOf` in place of `anyOf`, which a registry refuses as a change although no record differs.
    """

    def tagged_union_schema(self, schema: core_schema.TaggedUnionSchema) -> JsonSchemaValue:
        return self.union_schema(core_schema.union_schema(list(schema["choices"].values())))


class ModelWriter:
    """Encodes the instances of a model, or of a union of models. Its methods raise `InvalidValue`.

    Attributes:
        schemas: The spellings of the JSON Schema that is derived from the model, the preferred one first.
        may_break_schema: Whether even a valid instance may not match it, so that `with_schema` must check each one.
    """

    def __init__(self, annotation: Any) -> None:
        models = models_of(annotation)
        self._annotation = annotation
        self._label, self._outline, self._validator = _analysed(annotation, is_writing=True)
        self._members = {model: _MemberWriter(model, self._outline) for model in models}
        self.schemas = [Schema(text, SchemaType.JSON) for text in dict.fromkeys(_schema_texts(models))]
        self.may_break_schema = any(member.may_break_schema for member in self._members.values())
        is_overridden = getattr_static(models[0], "model_validate") is not getattr_static(BaseModel, "model_validate")
        self._validate = models[0].model_validate if annotation is models[0] and is_overridden else None
        inner_places = self._outline.root.with_inner_places()[1:]
        self._inner_tagged = {model.cls for place in inner_places for model in place.models if model.literals}
        self._doubts = Doubts()
        self._reads_back = len(models) > 1 and not self._outline.root.is_tagged

    def __reduce__(self) -> tuple[Any, ...]:
        return ModelWriter, (self._annotation,)  # an `Outline` cannot be pickled

    def as_json(self, value: Any) -> bytes:
        """Return the payload for one of `schemas`."""
        member = self._members.get(type(value))
        if member is None:
            member, value = self.member_of(value)
        payload = member.as_json(value)
        if (self._inner_tagged or type(value) is not member.model) and (problem := self._foreign_tag(value)):
            try:  # a custom serializer or `SerializeAsAny` may make the tag valid
                self._own_schema.encode(json.loads(payload))
            except InvalidValue as error:
                raise InvalidValue(problem, path=error.path) from error
        if self._reads_back:
            self._check_readable(member, payload, None)
        return payload

    def with_schema(self, kind: SchemaType, schema: ParsedSchema, message: str | None, value: Any) -> bytes:
        """Return the payload for any schema, which checks it."""
        member, instance = self.member_of(value)
        if kind is SchemaType.JSON:
            text = member.as_json(instance)
            if self._reads_back:
                self._check_readable(member, text, getattr(schema, "title", None))
            return schema.encode(json.loads(text))
        payload = schema.encode(member.as_record(instance), message=message)
        if problem := self._foreign_tag(instance):
            self._doubts.report(problem)  # the schema allows the tag, so a reader with another model may take it
        return payload

    @cached_property
    def _own_schema(self) -> ParsedSchema:
        return parse(Source(SchemaType.JSON, self.schemas[-1].text), registered=True)

    def _foreign_tag(self, value: BaseModel) -> str | None:
        """Describe an instance of a subclass whose tag the declared model would not read, if the value has one."""
        if type(value) in self._members and not any(map(type.__subclasses__, self._inner_tagged)):
            return None
        for model, instance in self._outline.root.instances(value):
            for key in () if type(instance) is model.cls else model.literals:
                tag = getattr(instance, model.fields[key].attribute, None)
                if tag is not None and not model.allows_tag(key, tag):
                    own, declared = type(instance).__name__, model.cls.__name__
                    return (
                        f"a {own} has the {key} {shortened(repr(tag))}, which {declared} does not allow; "
                        f"declare {declared} | {own} in place of {declared}"
                    )
        return None

    def member_of(self, value: Any) -> tuple[_MemberWriter, BaseModel]:
        """Accept an instance, a dict, or an instance of a subclass whose fields would all be written."""
        if type(value) in self._members:
            return self._members[type(value)], value
        if (model := self._model_of(value)) and (added := type(value).model_fields.keys() - model.model_fields.keys()):
            raise InvalidValue(
                f"a {type(value).__name__} has fields that the schema of {model.__name__} lacks: "
                f"{', '.join(sorted(added))}; convert it, or give the serializer that model"
            )
        if model is not None:  # validating an instance would run its `after` validators again
            if self._outline.root.has_discriminator and (problem := self._foreign_tag(value)):
                raise InvalidValue(problem)
            return self._members[model], value
        instance = self._validator.from_python(value, self._validate)
        if (model := self._model_of(instance)) is None:
            raise InvalidValue(f"a validator has returned a {type(instance).__name__}; expected a {self._label}")
        return self._members[model], instance

    def _model_of(self, value: object) -> type[BaseModel] | None:
        return next((cls for cls in type(value).__mro__ if cls in self._members), None)

    def _check_readable(self, member: _MemberWriter, payload: bytes, title: str | None) -> None:
        """JSON does not name its model, so without a tag only the fields can tell a reader which one it is."""
        with suppress(InvalidValue):
            if self._model_of(self._validator.from_json(payload, title)) is member.model:
                return
        raise InvalidValue(
            f"in JSON, this {member.model.__name__} would not be read back as one from {self._label}; give each model "
            'a Literal field that tells it apart, or a subject of its own with strategy="topic_record"'
        )

    def warn_of_twins(self) -> None:
        """Warn of a field whose models look the same in JSON. It is no error, since a reader may not need the model."""
        for place in self._outline.root.unions:
            is_checked = place is self._outline.root and self._reads_back
            if not (is_checked or place.is_guarded or place.is_ordered or place.has_discriminator):
                for first, second in combinations([model.cls for model in place.models], 2):
                    if _field_types(first) == _field_types(second):
                        doubt(
                            f"in a {self._label}, JSON cannot tell a {first.__name__} from a {second.__name__}, so "
                            "`into` may confuse them; give each model a Literal field that tells it apart"
                        )


class _MemberWriter:
    """Encodes the instances of one class."""

    def __init__(self, model: type[BaseModel], outline: Outline) -> None:
        self.model = model
        self._serializer = model.__pydantic_serializer__
        self._root = outline.root
        self._records = RecordMaker(model, outline)
        parts = list(parts_of(model.__pydantic_core_schema__))
        self.may_break_schema = any(map(_may_break_schema, parts))
        self._may_hold_floats = any(part["type"] in ("float", "any") for part in parts)
        self._round_trip = any(map(_needs_round_trip, parts))

    def as_json(self, instance: BaseModel) -> bytes:
        try:
            payload = self._serializer.to_json(instance, by_alias=True, round_trip=self._round_trip, warnings="error")
        except PydanticSerializationError as error:
            raise InvalidValue(f"the value is not a valid {self.model.__name__}: {error}") from error
        if self._may_hold_floats and b"null" in payload:
            self._refuse_non_finite(instance)
        return payload

    def as_record(self, instance: BaseModel) -> Any:
        fields = self._serializer.to_python(instance, by_alias=True, round_trip=self._round_trip, warnings=False)
        return self._records.convert(fields, instance, self._root)

    def _refuse_non_finite(self, instance: BaseModel) -> None:
        """JSON has no NaN or infinity. Pydantic writes null instead, which changes the value or breaks the schema."""
        fields = self._serializer.to_python(instance, by_alias=True, warnings=False)
        with_constants = to_json(fields, inf_nan_mode="constants", bytes_mode="hex", serialize_unknown=True)
        if b"NaN" not in with_constants and b"Infinity" not in with_constants:  # much faster than the search below
            return
        for path in _non_finite_paths(fields):
            raise Mismatch("JSON has no form for NaN or infinity", path).public(self.model.__name__)


class ModelReader:
    """Makes instances of a model, or of a union of models, from records. Its methods raise `InvalidValue`."""

    def __init__(self, annotation: Any) -> None:
        self._annotation = annotation
        self._label, outline, self._validator = _analysed(annotation, is_writing=False)
        root = outline.root
        self._names = {name for model in root.models for name in model.names}
        has_tags = any(model.literals for model in root.models)
        self._relies_on_names = root.has_own_schemas and not (has_tags or root.has_discriminator or root.is_guarded)
        self._doubts = Doubts()
        for model in models_of(annotation):
            _check_aliases(model)
            _check_bytes(model)

    def __reduce__(self) -> tuple[Any, ...]:
        return ModelReader, (self._annotation,)  # an `Outline` cannot be pickled

    def from_json(self, title: str | None, payload: bytes) -> Any:
        """Read the payload of a JSON Schema with this title."""
        instance = self._validator.from_json(payload.removeprefix(codecs.BOM_UTF8), title)
        if self._relies_on_names and title:
            self._check_name(title, instance)
        return instance

    def with_schema(self, schema: ParsedSchema, payload: bytes) -> Any:
        """Read the payload of an Avro or Protobuf schema."""
        decode = schema.decode_named if self._validator.has_unions else schema.decode
        data = decode(payload)
        instance = self._validator.from_python(data)
        if self._relies_on_names and isinstance(data, BranchRecord):
            self._check_name(data.name, instance)
        return instance

    def _check_name(self, name: str, instance: object) -> None:
        """A record that is named like no model may be a new kind of event, which only happens to fit an old one."""
        if not is_named(name, self._names):
            self._doubts.report(
                f"a record named {shortened(name)} is read as a {type(instance).__name__}, because no model of "
                f"{self._label} has that name; add its model, or give one that name, as class name or title"
            )


def _analysed(annotation: Any, *, is_writing: bool) -> tuple[str, Outline, ModelValidator]:
    """Return the name, the outline and the validator of a model or union."""
    models = models_of(annotation)
    for model in models:
        _make_ready(model)
        if len(models) > 1 and issubclass(model, RootModel):
            raise TypeError(
                f"{model.__name__} is a RootModel, which cannot be part of a union; list its models instead"
            )
    label = " | ".join(model.__name__ for model in models)
    adapter: TypeAdapter[Any] = TypeAdapter(annotation)
    outline = Outline(adapter.core_schema)
    outline.root.has_own_schemas = len(models) > 1
    return label, outline, ModelValidator(label, outline, adapter.validator, is_writing=is_writing)


def _schema_texts(models: Sequence[type[BaseModel]]) -> Iterator[str]:
    """Subjects have either spelling of a discriminator, and no registry lets `anyOf` become `oneOf`."""
    for generator in (_ClosedSchemas, _UnionsAsAnyOf):
        if len(models) > 1:
            union: TypeAdapter[Any] = TypeAdapter(reduce(operator.or_, models))
            document = union.json_schema(mode="serialization", schema_generator=generator)
        else:
            document = models[0].model_json_schema(mode="serialization", schema_generator=generator)
            document.setdefault("title", models[0].__name__)  # a recursive model is only a `$ref`
        yield json.dumps(document)


def _field_types(model: Any) -> dict[str, object]:
    if issubclass(model, BaseModel):
        return {field.alias or name: (field.annotation, field.metadata) for name, field in model.model_fields.items()}
    return {field.name: (field.type, []) for field in dataclasses.fields(model)}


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
    for part in parts_of(model.__pydantic_core_schema__):
        config = part.get("config", {})
        written, read = config.get("ser_json_bytes", "utf8"), config.get("val_json_bytes", "utf8")
        if written not in ("utf8", read):
            raise ValueError(
                f"{model.__name__} writes bytes as {written}, but reads them as {read}; set val_json_bytes={written!r}"
            )


def _fields(model: type[BaseModel]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the name and core schema of each field, also of nested models, dataclasses and typed dicts."""
    for part in parts_of(model.__pydantic_core_schema__):
        if part["type"] in ("model-fields", "typed-dict"):
            yield from part["fields"].items()
        elif part["type"] == "dataclass-field":
            yield part["name"], part
