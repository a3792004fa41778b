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


def parse(source: Source, *, registered: bool = False) -> ParsedSchema:
    """Validate a schema and resolve its references. Raises `InvalidSchema`.

    Pass `registered` for a schema that a registry already holds. Other registries accept faults, such as invalid
    defaults, that do not prevent decoding or comparing.
    """
    module = import_module(_MODULES[source.type])
    parsed: ParsedSchema
    if source.type == SchemaType.PROTOBUF:
        dependencies(source)  # enforces the limits
        parsed = module.parse(source)
    else:
        parsed = module.parse(source, registered=registered)
    return parsed
