"""Reads records of any format as instances of models."""

from __future__ import annotations

import codecs
from typing import Any

from ottla.client.registry.pydantic_models.analysis import analysed
from ottla.client.registry.pydantic_models.declarations import check_aliases, check_bytes
from ottla.client.registry.pydantic_models.model_types import models_of
from ottla.inputs.doubts import Doubts
from ottla.schemas.json_text import shortened
from ottla.schemas.model import ParsedSchema
from ottla.schemas.named import BranchRecord, is_named


class ModelReader:
    """Makes instances of a model, or of a union of models, from records. Its methods raise `InvalidValue`."""

    def __init__(self, annotation: Any) -> None:
        self._annotation = annotation
        self._label, outline, self._validator = analysed(annotation, is_writing=False)
        root = outline.root
        self._names = {name for model in root.models for name in model.names}
        has_tags = any(model.literals for model in root.models)
        self._relies_on_names = root.has_own_schemas and not (has_tags or root.has_discriminator or root.is_guarded)
        self._doubts = Doubts()
        for model in models_of(annotation):
            check_aliases(model)
            check_bytes(model)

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
        """Warn if no model has the record's name. It may be a new kind of event that happens to fit an old model."""
        if not is_named(name, self._names):
            self._doubts.report(
                f"a record named {shortened(name)} is read as a {type(instance).__name__}, because no model of "
                f"{self._label} has that name; add its model, or give one that name, as class name or title"
            )
