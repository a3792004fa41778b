"""Get a schema from a user's file or model."""

import re
import sys
from collections.abc import Iterable
from contextlib import nullcontext
from pathlib import PurePath
from typing import Final

from ottla.client.registry.client import RegistryClient
from ottla.client.registry.errors import RegistryError
from ottla.client.registry.model import Schema
from ottla.common.schemas.json_text import load
from ottla.common.schemas.limits import MAX_SCHEMA_BYTES
from ottla.common.schemas.model import InvalidSchema, Reference, SchemaType
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.options import Model
lazy from ottla.client.registry.serializers import RegistrySerializer

_SUFFIXES: Final = {".avsc": SchemaType.AVRO, ".avro": SchemaType.AVRO, ".proto": SchemaType.PROTOBUF}
_ONLY_IN_AVRO: Final = ("record", "error", "enum", "fixed", "map", "int", "long", "float", "double", "bytes")
_ONLY_IN_JSON: Final = frozenset({"$schema", "$id", "$ref", "properties", "oneOf", "anyOf", "allOf"})


async def model_schema(
    registry: RegistryClient, subject: str, model: Model, *, registers: bool, normalize: bool = False
) -> Schema:
    """Return the schema that a `RegistrySerializer` with this model would register under the subject.

    Each import of a Protobuf class is a subject of its own. `registers` allows this call to add those subjects.
    """
    serializer = RegistrySerializer(registry, model.value, auto_register=registers, normalize=normalize)
    try:
        return await serializer._planned_schema(subject)
    except RegistryError as error:
        if not error.is_not_found:
            raise
        problem = f"the registry lacks a file that {model} imports ({str(error).rstrip('.')})"
        raise Refused(f"{problem}; register that file first, with its import path as the subject") from None


def read_schema(path: str, kind: str | None = None, references: Iterable[Reference] = ()) -> Schema:
    """Read a schema file, or standard input for `-`. Without `kind`, the name or content decides. Raises `Refused`."""
    source = "standard input" if path == "-" else path
    with nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
        data = file.read(MAX_SCHEMA_BYTES + 1)
    if len(data) > MAX_SCHEMA_BYTES:
        raise Refused(f"{source} exceeds the limit of {MAX_SCHEMA_BYTES:,} bytes for a schema")
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise Refused(f"{source}, line {line}: not UTF-8; save the schema as UTF-8") from None
    if "\0" in text or not text.strip():
        raise Refused(f"{source} is {'not UTF-8 text' if text.strip() else 'empty'}; expected a schema")
    text = re.sub(r"\r\n?", "\n", text)
    found = SchemaType(kind.upper()) if kind else _SUFFIXES.get(PurePath(path).suffix.lower())
    return Schema(text, found or _detect_type(text, source), tuple(references))


def _detect_type(text: str, source: str) -> SchemaType:
    if re.search(r"^\s*((syntax|edition)\s*=|message\s+\w+\s*\{)", text, re.MULTILINE):
        return SchemaType.PROTOBUF
    try:
        document = load(text, comments=True)
    except InvalidSchema as error:
        raise Refused(f"{source}: {error}") from None
    if isinstance(document, str | list) or (isinstance(document, dict) and document.get("type") in _ONLY_IN_AVRO):
        return SchemaType.AVRO
    if isinstance(document, dict) and (document.keys() & _ONLY_IN_JSON or document.get("type") == "object"):
        return SchemaType.JSON
    raise Refused(f"{source}: cannot tell the schema's format; give it with --type avro, json or protobuf")
