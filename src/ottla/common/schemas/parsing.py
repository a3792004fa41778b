"""Parses a schema of any format. A format's code and libraries are imported on first use."""

from ottla.common.schemas.model import ParsedSchema, SchemaType, Source
lazy from ottla.common.schemas.avro import schema as avro
lazy from ottla.common.schemas.json_schema import schema as json_schema
lazy from ottla.common.schemas.protobuf import schema as protobuf


def parse(source: Source, *, registered: bool = False) -> ParsedSchema:
    """Validate a schema and resolve its references. Raises `InvalidSchema`.

    Pass `registered` for a schema that a registry already holds. Other registries accept faults, such as invalid
    defaults, that do not prevent decoding or comparing.
    """
    if source.type == SchemaType.AVRO:
        return avro.parse(source, registered=registered)
    if source.type == SchemaType.JSON:
        return json_schema.parse(source, registered=registered)
    return protobuf.parse(source)
