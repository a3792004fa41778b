"""Reads records of any format as instances of models."""

import codecs
from contextlib import suppress
from typing import Any

from pydantic_core import from_json

from ottla.client.registry.pydantic_models.analysis import analysed
from ottla.client.registry.pydantic_models.declarations import check_bytes, check_validation
from ottla.client.registry.pydantic_models.model_types import models_of
from ottla.client.registry.pydantic_models.places import ModelField, Place
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import ParsedSchema


class ModelReader:
    """Makes instances of a model, or of a union of models, from records. Its methods raise `InvalidValue`."""

    def __init__(self, annotation: Any) -> None:
        self._annotation = annotation
        self._label, outline, self._validator = analysed(annotation, is_writing=False)
        self._root = outline.root
        lists = [fields for place in self._root.with_inner_places() for fields in place.field_lists]
        self._has_unread_aliases = any(_has_unread_alias(field) for fields in lists for field in fields)
        for model in models_of(annotation):
            check_validation(model)
            check_bytes(model)

    def __reduce__(self) -> tuple[Any, ...]:
        return ModelReader, (self._annotation,)  # an `Outline` cannot be pickled

    def from_json(self, title: str | None, payload: bytes) -> Any:
        """Read the payload of a JSON Schema with this title."""
        payload = payload.removeprefix(codecs.BOM_UTF8)
        if self._has_unread_aliases:
            data = None
            with suppress(ValueError):  # the validator reports invalid JSON
                data = from_json(payload)
            self._check_aliases(data)
        return self._validator.from_json(payload, title)

    def with_schema(self, schema: ParsedSchema, payload: bytes) -> Any:
        """Read the payload of an Avro or Protobuf schema."""
        data = schema.decode_named(payload) if self._validator.has_unions else schema.decode(payload)
        if self._has_unread_aliases:
            self._check_aliases(data)
        return self._validator.from_python(data)

    def _check_aliases(self, data: object) -> None:
        try:
            _refuse_unread_aliases([self._root], data, ())
        except Mismatch as error:
            raise error.public(self._label) from None


def _has_unread_alias(field: ModelField) -> bool:
    return field.keys[0] not in field.read_keys


def _refuse_unread_aliases(places: list[Place], data: object, path: tuple[str | int, ...]) -> None:
    """Raise `Mismatch` if an object has a field only under its `serialization_alias`, which Pydantic does not read.

    The field would silently take its default. `places` are several where a union's models have a field of one name.
    """
    if isinstance(data, list):
        for index, item in enumerate(data):
            _refuse_unread_aliases([place.item(index) for place in places], item, (*path, index))
    if not isinstance(data, dict):
        return
    lists = [fields for place in places for fields in place.field_lists]
    for fields in lists:
        for field in filter(_has_unread_alias, fields):
            alias = field.keys[0]
            others_keys = (key for other in lists if other is not fields for each in other for key in each.read_keys)
            if alias in data and data.keys().isdisjoint(field.read_keys) and alias not in others_keys:
                raise Mismatch(
                    f"the record has the field {field.attribute!r} only as {alias!r}, which the model writes but does "
                    f"not read; declare alias={alias!r} in place of serialization_alias",
                    path,
                )
    for key, item in data.items():
        inner = [model.places[key] for place in places for model in place.models if key in model.places]
        inner += [place.entry(key) for place in places]
        _refuse_unread_aliases(list(dict.fromkeys(inner)), item, (*path, key))
