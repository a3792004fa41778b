"""Reads records of any format as instances of models."""

import codecs
from typing import Any

from ottla.client.registry.pydantic_models.analysis import analysed
from ottla.client.registry.pydantic_models.declarations import check_aliases, check_bytes
from ottla.client.registry.pydantic_models.model_types import models_of
from ottla.schemas.model import ParsedSchema


class ModelReader:
    """Makes instances of a model, or of a union of models, from records. Its methods raise `InvalidValue`."""

    def __init__(self, annotation: Any) -> None:
        self._annotation = annotation
        _, _, self._validator = analysed(annotation, is_writing=False)
        for model in models_of(annotation):
            check_aliases(model)
            check_bytes(model)

    def __reduce__(self) -> tuple[Any, ...]:
        return ModelReader, (self._annotation,)  # an `Outline` cannot be pickled

    def from_json(self, title: str | None, payload: bytes) -> Any:
        """Read the payload of a JSON Schema with this title."""
        return self._validator.from_json(payload.removeprefix(codecs.BOM_UTF8), title)

    def with_schema(self, schema: ParsedSchema, payload: bytes) -> Any:
        """Read the payload of an Avro or Protobuf schema."""
        decode = schema.decode_named if self._validator.has_unions else schema.decode
        return self._validator.from_python(decode(payload))
