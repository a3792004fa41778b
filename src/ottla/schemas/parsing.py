"""Parses a schema of any format. A format's code and libraries are imported on first use."""

from __future__ import annotations

from importlib import import_module
from typing import Final

from ottla.schemas.model import ParsedSchema, SchemaType, Source
from ottla.schemas.references import dependencies

_MODULES: Final = {
    SchemaType.AVRO: "ottla.schemas.avro.schema",
    SchemaType.JSON: "ottla.schemas.json_schema.schema",
    SchemaType.PROTOBUF: "ottla.schemas.protobuf.schema",
}


def parse(source: Source) -> ParsedSchema:
    """Validate a schema and resolve its references. Raises `InvalidSchema`."""
    dependencies(source)  # enforces the limits for every format
    parsed: ParsedSchema = import_module(_MODULES[source.type]).parse(source)
    return parsed
