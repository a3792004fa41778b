"""What `ottla produce` knows from a Pydantic model, beyond the model's schema.

The schema declares a `Decimal` as any string, and has none of the validators. So input can match the schema although
the model refuses it, and would then stop every consumer. That is why each record is read back before it is sent.

What is stored is the model's instance, as `RegistrySerializer` writes it: with its defaults and computed fields, and
with a UUID in lower case. Otherwise SQL would find nulls, and a key would differ from the application's.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from types import NoneType
from typing import Any

from ottla.client.registry.pydantic_models.model_types import classes_of, models_of
from ottla.client.registry.pydantic_models.reader import ModelReader
from ottla.client.registry.pydantic_models.writer import ModelWriter
from ottla.client.runtime.foreign_errors import format_error
from ottla.common.schemas.model import InvalidValue
from ottla.common.schemas.shapes import Kind, Shape
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.options import Model


def read_back(model: Model, title: str | None, encode: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Return a function like `encode` that stores the instance. It raises `InvalidValue` if there is none."""
    try:
        reader = ModelReader(model.value)
    except (ValueError, ImportError) as error:
        advice = "to use only its schema, run `ottla schemas register`, and produce with --encode"
        raise Refused(f"{model} cannot read records: {error}; {advice}") from None

    writer = ModelWriter(model.value)

    def read(payload: bytes) -> Any:
        try:
            return reader.from_json(title, payload)
        except InvalidValue:
            raise
        except Exception as error:  # Pydantic passes on most exceptions of a validator
            raise InvalidValue(f"{model} cannot read it: {format_error(error)}") from None

    def checked(value: Any) -> bytes:
        payload = encode(value)
        instance = read(payload)
        with suppress(InvalidValue):  # a secret cannot be written, so such a record stays as it was given
            written = writer.as_json(instance)
            if read(written) == instance:
                return written
            # A validator may change its field again at each reading. The other fields can still get their defaults.
            if isinstance(value, dict) and read(complete := encode(json.loads(written) | value)) == instance:
                return complete
        return payload

    return checked


def with_decimals(model: Model, shape: Shape) -> Shape:
    """Mark the model's `Decimal` fields in its schema's shape, so that their cells are read as numbers."""
    classes: dict[str, set[type]] = {}
    for member in models_of(model.value):
        for name, field in member.model_fields.items():
            classes.setdefault(field.serialization_alias or name, set()).update(classes_of(field.annotation))
    fields = dict(shape.fields)
    for name, field in shape.fields.items():
        if classes.get(name, set()) - {NoneType} == {Decimal} and field.kinds & ~Kind.NULL == Kind.TEXT:
            fields[name] = replace(field, kinds=field.kinds & Kind.NULL | Kind.DECIMAL)
    return replace(shape, fields=fields)
