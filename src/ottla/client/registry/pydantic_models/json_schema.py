"""Derives the JSON Schema that describes what Pydantic writes: aliases as names, and decimals as text."""

import json
import operator
from collections.abc import Iterator, Sequence
from functools import reduce
from typing import Any, get_origin

from pydantic import BaseModel, TypeAdapter
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaValue
from pydantic_core import core_schema

from ottla.client.registry.pydantic_models.places import is_custom


def schema_texts(models: Sequence[type[BaseModel]], *, has_empty_defaults: bool = True) -> Iterator[str]:
    """Yield the models' JSON Schema twice: with `oneOf` for a union that has a discriminator, and then with `anyOf`.

    An existing subject may have either spelling, and no registry lets `anyOf` become `oneOf`.
    Without `has_empty_defaults`, the texts are those that releases up to 0.17 have registered.
    """
    generators = (_EmptyDefaults, _EmptyDefaultsAndAnyOf) if has_empty_defaults else (_ClosedSchemas, _UnionsAsAnyOf)
    for generator in generators:
        if len(models) > 1:
            union: TypeAdapter[Any] = TypeAdapter(reduce(operator.or_, models))
            document = union.json_schema(mode="serialization", schema_generator=generator)
        else:
            document = models[0].model_json_schema(mode="serialization", schema_generator=generator)
            document.setdefault("title", models[0].__name__)  # a recursive model is only a `$ref`
        yield json.dumps(document)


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
        """Describe a decimal as any string, so that no release of Pydantic can add a pattern to a registered schema."""
        return {"type": "string"}

    def json_schema(self, schema: core_schema.JsonSchema) -> JsonSchemaValue:
        """Describe a `Json` field as a string, because it is written as the text that it was parsed from."""
        return {"type": "string"}

    def ser_schema(self, schema: Any) -> JsonSchemaValue | None:
        """Allow any value where a serializer does not declare its output. Pydantic would assume the field's type."""
        if "return_schema" not in schema and (schema["type"] == "any" or is_custom(schema.get("function"))):
            return {}
        return super().ser_schema(schema)


def _closed(schema: JsonSchemaValue) -> JsonSchemaValue:
    """Forbid undeclared properties in an object's schema, and make its computed fields optional."""
    if "properties" in schema:  # a root model may be a list, for example
        schema.setdefault("additionalProperties", False)
    if "required" in schema:  # no reader needs a computed field, so adding one must not be incompatible
        computed = {name for name, field in schema.get("properties", {}).items() if field.get("readOnly")}
        schema["required"] = [name for name in schema["required"] if name not in computed]
    return schema


class _UnionsAsAnyOf(_ClosedSchemas):
    """Generates `anyOf` for every union, whether or not it names its discriminator.

    For a discriminator Pydantic writes `oneOf`, which a registry refuses as a change although no record differs.
    """

    def tagged_union_schema(self, schema: core_schema.TaggedUnionSchema) -> JsonSchemaValue:
        return self.union_schema(core_schema.union_schema(list(schema["choices"].values())))


class _EmptyDefaults(_ClosedSchemas):
    """States the default of a field such as `Field(default_factory=list)`, so that SQL can give it to old records.

    Other factories are not called, because they may return another value each time, as `uuid4` does.
    """

    # A field's own serializer may fail for an empty value. The field then has no default, which is no fault.
    ignored_warning_kinds = _ClosedSchemas.ignored_warning_kinds | {"non-serializable-default"}

    def get_default_value(self, schema: core_schema.WithDefaultSchema) -> Any:
        factory: Any = schema.get("default_factory")
        if (get_origin(factory) or factory) in (list, set, frozenset, tuple, dict):  # `list[str]` is a factory too
            return factory()
        return super().get_default_value(schema)


class _EmptyDefaultsAndAnyOf(_EmptyDefaults, _UnionsAsAnyOf):
    """Both changes together."""
