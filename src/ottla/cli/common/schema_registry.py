"""The schema registry of the running command, and the schema files and references that commands take."""

import re
import sys
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from http import HTTPStatus
from pathlib import PurePath
from typing import Any, Final

import click

from ottla.cli.common.client_config import client_properties
from ottla.cli.common.options import DEFAULT_BOOTSTRAP, DEFAULT_REGISTRY
from ottla.cli.common.output import Refused, Unreachable
from ottla.cli.common.schema_source import Model
from ottla.client.registry.client import RegistryClient
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.registry.model import Schema
from ottla.client.registry.settings import RegistrySettings
from ottla.common.schemas.extra import MissingExtra
from ottla.common.schemas.json_text import load
from ottla.common.schemas.limits import MAX_SCHEMA_BYTES
from ottla.common.schemas.model import InvalidSchema, InvalidValue, Reference, SchemaType
lazy from ottla.client.registry.serializers import RegistrySerializer

_SETTINGS: Final = RegistrySettings(request_timeout_ms=10_000, max_retries=1)
"""Less patient than a program's, because a user is waiting."""

_SUFFIXES: Final = {".avsc": SchemaType.AVRO, ".avro": SchemaType.AVRO, ".proto": SchemaType.PROTOBUF}
_ONLY_IN_AVRO: Final = ("record", "error", "enum", "fixed", "map", "int", "long", "float", "double", "bytes")
_ONLY_IN_JSON: Final = frozenset({"$schema", "$id", "$ref", "properties", "oneOf", "anyOf", "allOf"})


def registry_url() -> str | None:
    """Return the running command's registry. A local one is no default for another cluster, whose ids it lacks."""
    properties = client_properties()
    url = properties.get("schema.registry.url")
    return None if url is None and properties.bootstrap != DEFAULT_BOOTSTRAP else url or DEFAULT_REGISTRY


def registry_client(**defaults: Any) -> RegistryClient:
    """Return a client for the running command's registry. Raises `click.ClickException` or `ConfigError`."""
    if (url := registry_url()) is None:
        raise click.UsageError("name the cluster's registry with --registry URL, OTTLA_REGISTRY or schema.registry.url")
    try:
        return RegistryClient(url, settings=client_properties().registry_settings(replace(_SETTINGS, **defaults)))
    except MissingExtra as error:
        raise click.ClickException(str(error)) from None


@asynccontextmanager
async def using(registry: RegistryClient) -> AsyncIterator[None]:
    """Reuse connections during a block, and turn the registry's errors into those of a command."""
    try:
        async with registry:
            yield
    except RegistryUnavailable as error:
        raise registry_outage(error) from None
    except RegistryError as error:
        hint = "; use -X basic.auth.user.info=USER:PASSWORD, or -X basic.auth.credentials.source=SASL_INHERIT"
        lacks_login = error.status == HTTPStatus.UNAUTHORIZED and "requires credentials" in str(error)
        raise Refused(" ".join(str(error).split()).rstrip(".") + hint * lacks_login) from None
    except (InvalidSchema, InvalidValue) as error:
        raise Refused(str(error)) from None


def registry_outage(error: RegistryUnavailable) -> Refused:
    """Return the command's error. Its exit code is 3, so that a script tries again, unless the registry has a fault."""
    if error.status != HTTPStatus.INTERNAL_SERVER_ERROR:
        return Unreachable(f"{error}. Is a registry running? Set its address with --registry URL")
    # A registry without its cluster also responds with status 500, but with a longer code, such as 50001.
    return Refused(str(error)) if error.code == HTTPStatus.INTERNAL_SERVER_ERROR else Unreachable(str(error))


def split_version(text: str) -> tuple[str, int | None]:
    """Split SUBJECT[:VERSION]. `latest` is the same as no version."""
    found = re.fullmatch(r"(.+):([0-9]{1,10}|latest)", text)
    return (text, None) if found is None else (found[1], None if found[2] == "latest" else int(found[2]))


async def resolve_references(registry: RegistryClient, pairs: Iterable[str]) -> list[Reference]:
    """Parse NAME=SUBJECT[:VERSION], looking up the latest version where none is given."""
    references = []
    for pair in pairs:
        name, _, target = pair.partition("=")
        if not (name and target):
            raise click.BadParameter(f"expected NAME=SUBJECT[:VERSION], got {pair!r}", param_hint="--reference")
        subject, version = split_version(target)
        references.append(
            Reference(name, subject, (await registry.version(subject)).version if version is None else version)
        )
    return references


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
