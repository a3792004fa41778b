"""Find the schema for a key or value that `ottla consume --decode --json` printed."""

from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

from ottla.client.registry.cache import Cache
from ottla.client.registry.client import RegistryClient, context_of, context_prefix, unless_missing
from ottla.client.registry.errors import INVALID_SCHEMA, RegistryError
from ottla.client.registry.model import Schema
from ottla.client.registry.serializers import Encoding
from ottla.common.inputs.doubts import doubt, only_warning
from ottla.common.inputs.mistakes import Mistake
from ottla.common.inputs.times import IMPLAUSIBLE
from ottla.common.schemas.json_text import load_value
from ottla.common.schemas.model import ParsedSchema
from ottla.common.schemas.wire import frame, frame_in_header
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.json_input import WriterSchema
from ottla.toolkit.loading.options import Model, SchemaChoice, SchemaOptions
from ottla.toolkit.manage.registry_calls import split_version, using

_CAPACITY: Final = 1000


class _TargetSchema(NamedTuple):
    schema_id: int | str
    schema: Schema
    parsed: ParsedSchema


class Replayer:
    """Writes a decoded key or value with the schema that it names, unless the options select one.

    An id from another registry means nothing in this one. So if the topic's subject exists but lacks that schema, its
    latest version is used. `connect` is first called when a record needs the registry, and may raise `Refused`.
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
        self._targets: Cache[tuple[str, WriterSchema], _TargetSchema] = Cache(_CAPACITY)

    async def encode(self, name: str, text: str, writer: WriterSchema) -> tuple[bytes, tuple[str, bytes] | None]:
        """Return the "key" or "value", and the header that it needs, if any. Raises `InvalidValue` or `Refused`."""
        choice = self._choices[name]
        schema_id, schema, parsed = await self._targets.load((name, writer), partial(self._find, name, writer))
        message = (choice and choice.message) or writer.message
        with only_warning([IMPLAUSIBLE]):  # a stored time beyond the calendar is printed as a number
            if choice is not None and isinstance(choice.file, Model):  # the model also reads the record back
                return self._prepared[name](load_value(text)), None
            payload = parsed.encode(load_value(text), from_json=True, message=message)
        if isinstance(schema_id, int):
            return frame(schema_id, payload), None
        return frame_in_header(schema_id, payload, schema.type, is_key=name == "key")

    async def _find(self, name: str, writer: WriterSchema) -> _TargetSchema:
        choice = self._choices[name] or SchemaChoice(None, None, None)
        context = context_prefix(writer.context) or ""
        subject = split_version(choice.subject)[0] if choice.subject else f"{context}{self._topic}-{name}"
        registry = self._connect()
        async with using(registry):
            schema_id: int | str
            if choice.file is not None or choice.subject not in (None, subject):
                schema_id, schema = self._prepared[name].schema_id, self._prepared[name].schema
            else:
                schema_id, schema = await _choose(registry, name, subject, writer)
            return _TargetSchema(schema_id, schema, await registry.parse(schema, subject=subject))


async def _choose(registry: RegistryClient, name: str, subject: str, writer: WriterSchema) -> tuple[int | str, Schema]:
    named = await _if_usable(registry.schema(writer.id, subject=context_of(subject) or None))
    if named is not None and named.type is not writer.type:
        named = None
    if named is not None and (version := await _if_usable(registry.lookup(subject, named, deleted=True))):
        return writer.id if isinstance(writer.id, int) else version.id, named
    if latest := await unless_missing(registry.version(subject)):
        doubt(
            f"subject {subject!r} lacks the input's schema {writer.id}, so its version {latest.version} is used; "
            f"confirm with {'--key-subject' if name == 'key' else '--subject'} {subject}:latest",
            name=Mistake.WRONG_SCHEMA,
        )
        return latest.id, latest.schema
    if named is None:
        raise Refused(
            f"the registry has neither the {name}'s {writer.type} schema {writer.id} nor the subject {subject!r}; "
            f"register one with {'--key-schema' if name == 'key' else '--schema'} FILE"
        )
    return writer.id, named


async def _if_usable[T](request: Awaitable[T]) -> T | None:
    """An id from another registry may name a schema that is missing here, forbidden, or invalid for the subject."""
    try:
        return await unless_missing(request)
    except RegistryError as error:
        if error.status != HTTPStatus.FORBIDDEN and error.code != INVALID_SCHEMA:
            raise
        return None
