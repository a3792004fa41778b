"""Schemas: the subjects, a subject's versions, the differences between two, and a schema by its id."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import wraps
from typing import Final
from uuid import UUID

from starlette.responses import Response

from ottla.client.registry.client import LATEST, RegistryClient, context_of
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.registry.model import RegisteredSchema, Schema
from ottla.common.schemas.extra import MissingExtra
from ottla.common.schemas.model import SchemaType
from ottla.server.console.formats import TEXT_BYTES, ShownContent, content, size
from ottla.server.console.problems import Rejected
from ottla.server.console.tables import paginate, search
from ottla.server.console.visit import Page, Visit, parse_integer
from ottla.toolkit.manage.schema_diff import diff_lines

CONCURRENT_REQUESTS: Final = 8
DIFF_CONTEXT: Final = 6
MAX_DIFF_LINES: Final = 5000
MAX_SUBJECT_LENGTH: Final = 4096
MAX_OFFERED: Final = 200
"""How many of a subject's latest versions are offered for selection."""


@dataclass(slots=True)
class SubjectRow:
    name: str
    latest: RegisteredSchema | None = None
    compatibility: str | None = None


def _with_registry(page: Callable[[Visit, RegistryClient], Awaitable[Response]]) -> Page:
    """Give a page the registry, or say how to get one."""

    @wraps(page)
    async def respond(visit: Visit) -> Response:
        try:
            registry = visit.registry()
        except MissingExtra:
            registry = None
        if registry is None:
            return visit.render("no_registry.html")
        async with registry:
            return await page(visit, registry)

    return respond


@_with_registry
async def index(visit: Visit, registry: RegistryClient) -> Response:
    table = paginate(visit, [SubjectRow(name) for name in search(visit, await registry.subjects(), str)], "name")
    rows = iter(table.rows)

    async def describe() -> None:
        for row in rows:
            try:
                row.latest = await registry.version(row.name)
                row.compatibility = await registry.compatibility(row.name)
            except RegistryUnavailable:
                return
            except RegistryError:  # deleted meanwhile, or not permitted
                continue

    await asyncio.gather(*(describe() for _ in range(CONCURRENT_REQUESTS)))
    return visit.render("subjects.html", table=table, url_of_registry=registry.url)


@_with_registry
async def subject(visit: Visit, registry: RegistryClient) -> Response:
    name = _subject(visit)
    versions = await registry.versions(name)
    shown = await registry.version(name, visit.integer("version", 1) or LATEST)
    compatibility = None
    with suppress(RegistryError):  # may need another permission
        compatibility = await registry.compatibility(name)
    return visit.render(
        "subject.html",
        name=name,
        versions=_offered(versions, shown.version),
        version_count=len(versions),
        shown=shown,
        text=_text(shown.schema),
        compatibility=compatibility,
        context=context_of(name),
    )


@_with_registry
async def differences(visit: Visit, registry: RegistryClient) -> Response:
    name = _subject(visit)
    versions = await registry.versions(name)
    shown = await registry.version(name, visit.integer("version", 1) or LATEST)
    previous = max((version for version in versions if version < shown.version), default=shown.version)
    base = await registry.version(name, visit.integer("base", 1) or previous)
    if max(len(base.schema.text), len(shown.schema.text)) > TEXT_BYTES:
        raise Rejected(f"Schemas of more than {size(TEXT_BYTES)} are not compared here. Use `ottla schemas diff`.")
    lines = await asyncio.to_thread(diff_lines, base.schema, shown.schema, DIFF_CONTEXT)
    return visit.render(
        "differences.html",
        name=name,
        versions=_offered(versions, base.version, shown.version),
        shown=shown,
        base=base,
        lines=lines[:MAX_DIFF_LINES],
        omitted=max(0, len(lines) - MAX_DIFF_LINES),
        marks=Counter(line[0] for line in lines),
    )


@_with_registry
async def by_id(visit: Visit, registry: RegistryClient) -> Response:
    schema_id: int | str
    try:
        schema_id = str(UUID(visit.text("id")))
    except ValueError:
        schema_id = parse_integer("id", visit.text("id"), 1)
    schema = await registry.schema(schema_id)
    usages = await registry.usages(schema_id) if isinstance(schema_id, int) else []
    return visit.render(
        "schema.html", id=schema_id, schema=schema, text=_text(schema), usages=paginate(visit, usages), context=""
    )


def _subject(visit: Visit) -> str:
    if not 0 < len(name := visit.text("name")) <= MAX_SUBJECT_LENGTH:
        raise Rejected(f"name: expected a subject of 1 to {MAX_SUBJECT_LENGTH:,} characters")
    return name


def _offered(versions: list[int], *chosen: int) -> list[int]:
    return sorted({*versions[-MAX_OFFERED:], *chosen}, reverse=True)


def _text(schema: Schema) -> ShownContent:
    return content(schema.text.encode(errors="replace"), "text" if schema.type is SchemaType.PROTOBUF else "json")
