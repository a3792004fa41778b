"""Find the schema for a key or value that `ottla consume --decode --json` printed."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import click

from ottla.cli.commands.produce.json_input import WriterSchema
from ottla.cli.commands.produce.options import SchemaChoice, SchemaOptions
from ottla.cli.common.output import Refused
from ottla.cli.common.schema_registry import split_version, using
from ottla.client.registry.cache import Cache
from ottla.client.registry.client import RegistryClient, context_of, context_prefix, unless_missing
from ottla.client.registry.model import Schema
from ottla.client.registry.serializers import Encoding
from ottla.schemas.json_text import load_value
from ottla.schemas.model import ParsedSchema
from ottla.schemas.wire import frame, frame_in_header

_CAPACITY: Final = 1000


class _Target(NamedTuple):
    schema_id: int | str
    schema: Schema
    parsed: ParsedSchema


class Replayer:
    """Writes a decoded key or value with the schema that it names, unless the options select one.

    An id from another registry means nothing in this one. So if the topic's subject exists but lacks that schema, its
    latest version is used.
    """

    def __init__(
        self,
        connect: Callable[[], RegistryClient],
        topic: str,
        options: SchemaOptions,
        prepared: dict[str, Encoding],
    ) -> None:
        self._connect = connect
        self._topic = topic
        self._choices = {"key": options.key, "value": options.value}
        self._prepared = prepared
        self._targets: Cache[tuple[str, WriterSchema], _Target] = Cache(_CAPACITY)

    async def encode(self, name: str, text: str, writer: WriterSchema) -> tuple[bytes, tuple[str, bytes] | None]:
        """Return the "key" or "value", and the header that it needs, if any. Raises `InvalidValue` or `Refused`."""
        choice = self._choices[name]
        schema_id, schema, parsed = await self._targets.load((name, writer), partial(self._find, name, writer))
        payload = parsed.encode(load_value(text), from_json=True, message=(choice and choice.message) or writer.message)
        if isinstance(schema_id, int):
            return frame(schema_id, payload), None
        return frame_in_header(schema_id, payload, schema.type, is_key=name == "key")

    async def _find(self, name: str, writer: WriterSchema) -> _Target:
        choice = self._choices[name] or SchemaChoice(None, None, None)
        context = context_prefix(writer.context) or ""
        subject = split_version(choice.subject)[0] if choice.subject else f"{context}{self._topic}-{name}"
        try:
            registry = self._connect()
        except click.ClickException as error:  # earlier records must still be delivered
            raise Refused(error.message) from None
        async with using(registry):
            if choice.file is not None or choice.subject not in (None, subject):
                chosen = self._prepared[name]
                schema_id, schema = chosen.schema_id, chosen.schema
                return _Target(schema_id, schema, await registry.parse(schema, subject=subject))
            found = await _version_for(registry, subject, writer)
            if found is None:
                flag = "--key-schema" if name == "key" else "--schema"
                raise Refused(
                    f"the registry has neither the {name}'s {writer.type} schema {writer.id} nor the subject "
                    f"{subject!r}; register one with {flag} FILE"
                )
            return _Target(*found, await registry.parse(found[1], subject=subject))


async def _version_for(registry: RegistryClient, subject: str, writer: WriterSchema) -> tuple[int | str, Schema] | None:
    named = await unless_missing(registry.schema(writer.id, subject=context_of(subject) or None))
    if named is not None and named.type is not writer.type:
        named = None
    if named is not None and (version := await unless_missing(registry.lookup(subject, named, deleted=True))):
        return writer.id if isinstance(writer.id, int) else version.id, named
    if latest := await unless_missing(registry.version(subject)):
        return latest.id, latest.schema
    return None if named is None else (writer.id, named)
