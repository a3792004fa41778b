"""Serializers for keys and values in Confluent's wire format: a zero byte, the schema's id and the payload.

A serializer can be pickled to pass it to another process. The pickle is not meant to be stored, because another release
may not read it.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from http import HTTPStatus
from typing import (
    Any,
    Final,
    Literal,
    NamedTuple,
    NoReturn,
    Protocol,
    cast,
    overload,
)

from ottla.client.arguments.validation import checked_arguments, hot_path
from ottla.client.registry.cache import Cache
from ottla.client.registry.client import (
    RegistryClient,
    context_of,
    context_prefix,
    load_schema,
    load_shape,
    unless_missing,
)
from ottla.client.registry.decoder import NO_SCHEMA_ID, named_schema
from ottla.client.registry.errors import SUBJECT_NOT_FOUND, RegistryError
from ottla.client.registry.model import Schema
from ottla.client.registry.pydantic_models.model_types import ModelType, models_of, not_a_model
from ottla.client.runtime.outage import Outage
from ottla.client.runtime.threads import in_thread
from ottla.client.runtime.type_variables import ReadT
from ottla.client.serializers import Deserializer, PreparedDeserializer, PreparedSerializer
from ottla.common.clock import Clock, SystemClock
from ottla.common.records.record import Headers
from ottla.common.schemas.extra import require_extra
from ottla.common.schemas.model import InvalidSchema, InvalidValue, ParsedSchema, Reference, SchemaType, Source
from ottla.common.schemas.wire import frame
lazy from ottla.client.registry.pydantic_models.reader import ModelReader
lazy from ottla.client.registry.pydantic_models.writer import ModelWriter
lazy from ottla.common.schemas.protobuf.schema import source_of

RETRY_AFTER_SECONDS: Final = 30.0


class _Model(Protocol):
    """A Pydantic model, described for type checkers in programs that do not have Pydantic."""

    def model_dump_json(self) -> str: ...


class _Message(Protocol):
    """A generated Protobuf message. Its serializer also takes dicts, so it leaves the type of values open."""

    def SerializeToString(self) -> bytes: ...


class BlockingRegistryClient(Protocol):
    """`sync.RegistryClient`, which is built on this package and so cannot be imported here."""

    _target: RegistryClient


class SubjectStrategy(StrEnum):
    """How a subject is named: `TOPIC-value` or `TOPIC-key`, the record's full name, or `TOPIC-RECORD`."""

    TOPIC = "topic"
    RECORD = "record"
    TOPIC_RECORD = "topic_record"


type SubjectStrategyLike = (
    SubjectStrategy | Literal["topic", "record", "topic_record", "TOPIC", "RECORD", "TOPIC_RECORD"]
)


@dataclass(frozen=True, slots=True)
class Encoding:
    """A registered schema as a function from a value to a record's bytes."""

    subject: str
    schema_id: int
    schema: Schema
    encode: Callable[[Any], bytes]

    def __call__(self, value: Any) -> bytes:
        return frame(self.schema_id, self.encode(value))


type _LazyWriter = ModelWriter
"""A dataclass evaluates its annotations, which would import Pydantic. It does not look into an alias."""


@dataclass(frozen=True, slots=True)
class _EncodingByModel(Encoding):
    """The encodings of a union whose models have a subject each. The inherited fields are those of the first."""

    writer: _LazyWriter
    encodings: Mapping[type, Encoding]

    def __call__(self, value: Any) -> bytes:
        member, instance = self.writer.member_of(value)
        return self.encodings[member.model](instance)


class Declaration(NamedTuple):
    """A serializer's `schema` argument. A Pydantic model has a `writer`, and a generated Protobuf class a `message`."""

    schema: Schema | type | None
    writer: _LazyWriter | None = None
    message: str | None = None


def declaration_of(name: str, given: Any) -> Declaration:
    """Interpret a schema or a model. Raises `TypeError` for anything else, with `name` in its message."""
    if given is None or isinstance(given, Schema):
        return Declaration(given)
    if models_of(given):
        require_extra(("jsonschema_rs",))
        writer = ModelWriter(given)
        return Declaration(writer.schemas[0], writer)
    message = getattr(getattr(given, "DESCRIPTOR", None), "full_name", None)
    if message is None or not isinstance(given, type):
        raise not_a_model(name, given, "a Schema, a Pydantic model or a generated Protobuf class")
    return Declaration(given, message=f".{message}")


@checked_arguments
class RegistrySerializer[ModelT: _Model = Any](PreparedSerializer[ModelT]):
    """A producer's `key_serializer` or `value_serializer`. It needs the registry only for a topic's first record.

    `send` raises `InvalidValue` for a value that does not match, and `RegistryError` if the schema cannot be
    registered or found. Records that were sent before are not affected.

    With a Pydantic model, `send` validates a dict, and checks each record against the model's schema, though not with
    its validators. It also refuses what a reader would not get back: a `SecretStr`, NaN or infinity in JSON, the fields
    that a subclass adds, a dict's unknown keys (unless the model sets `extra`), an iterator, and an instance that has
    lost fields, as a SQLModel row does at a commit.

    An overridden `model_dump_json` is not called, so hide a field with `Field(exclude=True)` or a `model_serializer`.

    A custom serializer needs a return annotation, or the schema allows any value in its place. A model with a `Json`
    field, or with a computed field and `extra="forbid"` or `"allow"`, is written without its computed fields. Other
    libraries check constraints by their own rules: confluent-kafka rejects Unicode classes in a pattern, and 19.99 as a
    float with `multiple_of=0.01`.

    Args:
        registry: The registry's client, in either form.
        schema: The schema to write. A Pydantic model, or a union of models, stands for a closed JSON Schema, to which
            later versions can add optional fields. The imports of a generated Protobuf class become subjects named by
            their files. None uses a version that the subject already has. A dict, such as `{"scans": Scan}`, has one of
            these for each topic, and `send` then raises `ValueError` for any other topic.
        subject: The subject. By default `strategy` names it.
        strategy: "topic", "record" or "topic_record". The last two need `schema`, for the record's name. They give each
            model of a union its own subject.
        auto_register: Register `schema` if the subject lacks it. If False, it is only looked up.
        version: Write with this version of the subject: a number, or "latest", the default without `schema`.
            A Pydantic model is then written in that version's format, which may be Avro or Protobuf.
        normalize: Register or look up the schema's normal form.
        message: The name of a Protobuf message other than the first, or than the one that is named like the model.
        from_json: Values are as `json.loads` returns them, with text for dates, decimals and bytes.

    Raises:
        ValueError: The strategy needs a schema, or several topics would share one `subject`.
    """

    @overload
    def __init__(
        self,
        registry: RegistryClient | BlockingRegistryClient,
        schema: Schema | type[ModelT] | type[_Message] | Mapping[str, object] | None = None,
        *,
        subject: str | None = None,
        strategy: SubjectStrategyLike = SubjectStrategy.TOPIC,
        auto_register: bool = True,
        version: int | str | None = None,
        normalize: bool = False,
        message: str | None = None,
        from_json: bool = False,
    ) -> None: ...
    @overload
    def __init__(
        self,
        registry: RegistryClient | BlockingRegistryClient,
        schema: ModelType[ModelT],
        *,
        subject: str | None = None,
        strategy: SubjectStrategyLike = SubjectStrategy.TOPIC,
        auto_register: bool = True,
        version: int | str | None = None,
        normalize: bool = False,
        message: str | None = None,
        from_json: bool = False,
    ) -> None: ...
    def __init__(
        self,
        registry: RegistryClient | BlockingRegistryClient,
        schema: Schema | type[ModelT] | type[_Message] | Mapping[str, Any] | ModelType[ModelT] | None = None,
        *,
        subject: str | None = None,
        strategy: SubjectStrategyLike = SubjectStrategy.TOPIC,
        auto_register: bool = True,
        version: int | str | None = None,
        normalize: bool = False,
        message: str | None = None,
        from_json: bool = False,
    ) -> None:
        strategy = cast(SubjectStrategy, strategy)
        if strategy is not SubjectStrategy.TOPIC and (schema is None or subject is not None):
            raise ValueError(f"strategy={strategy.value!r} needs a schema, and cannot be combined with a subject")
        if isinstance(version, str) and version != "latest":
            raise ValueError(f"version is {version!r}; expected an integer or 'latest'")
        part = partial(
            RegistrySerializer,
            registry,
            subject=subject,
            strategy=strategy,
            auto_register=auto_register,
            version=version,
            normalize=normalize,
            message=message,
            from_json=from_json,
        )
        self._by_topic: dict[str, RegistrySerializer] = {}
        if isinstance(schema, Mapping):
            _check_topics(schema, subject)
            self._by_topic = {topic: part(each) for topic, each in schema.items()}
            schema = None
        self._by_model: dict[type, RegistrySerializer] = {}
        if len(models := models_of(schema)) > 1 and strategy is not SubjectStrategy.TOPIC:
            self._by_model = {model: part(model) for model in models}
        self._schema, self._writer, own_message = declaration_of("schema", schema)
        self._registry = _asyncio_form(registry)
        self._subject = subject
        self._strategy = strategy
        self._auto_register = auto_register
        self._version = version
        self._normalize = normalize
        self._message = own_message or message
        self._from_json = from_json
        self._encodings: Cache[tuple[str, int], Encoding] = Cache(self._registry.settings.cache_capacity)
        """By subject and number of resets."""
        self._latest: Cache[str, Encoding] = Cache(self._registry.settings.cache_capacity)

    async def prepare(self, topic: str, *, is_key: bool = False) -> Encoding:
        """Register or find the schema for a topic. Calling this at startup reveals a problem before the first record.

        Args:
            topic: The topic name.
            is_key: Whether the schema is for keys.

        Returns:
            A function that encodes one value.

        Raises:
            RegistryError: The registry is unreachable, refuses the schema or does not have it.
            InvalidSchema: The schema is malformed, or has no name for the strategy.
            ValueError: The serializer has a schema for each topic, but none for this one.
        """
        if self._by_topic:
            if topic not in self._by_topic:
                known = ", ".join(map(repr, self._by_topic))
                raise ValueError(f"the serializer has no schema for the topic {topic!r}, only for {known}")
            return await self._by_topic[topic].prepare(topic, is_key=is_key)
        if self._writer is not None and self._by_model:
            encodings = {model: await each.prepare(topic, is_key=is_key) for model, each in self._by_model.items()}
            first = next(iter(encodings.values()))
            return _EncodingByModel(first.subject, first.schema_id, first.schema, first.encode, self._writer, encodings)
        subject = self._subject or await self._subject_for(topic, is_key)
        return await self._encodings.load((subject, self._registry._resets), partial(self._load_or_restore, subject))

    def _count_resets(self) -> int:
        return self._registry._resets

    async def _load_or_restore(self, subject: str) -> Encoding:
        """If a test broker's reset has removed a schema that was only looked up, register it again."""
        try:
            encoding = await self._load(subject)
        except RegistryError as error:
            earlier = self._latest.get(subject)
            if earlier is None or not error.is_not_found or not self._registry._resets:
                raise
            encoding = replace(earlier, schema_id=await self._registry.register(subject, earlier.schema))
        self._latest.put(subject, encoding)
        return encoding

    async def _subject_for(self, topic: str, is_key: bool) -> str:
        if self._strategy is SubjectStrategy.TOPIC or self._schema is None:
            return _subjects(topic, is_key, None)[SubjectStrategy.TOPIC]
        name: str | None = str(self._message).removeprefix(".")
        if isinstance(self._schema, Schema):
            name = (await load_shape(self._registry, self._schema, None, self._message)).name
        if name is None:
            raise InvalidSchema(f"strategy={self._strategy.value!r} needs a named record, or a JSON schema's title")
        return _subjects(topic, is_key, name)[self._strategy]

    async def _load(self, subject: str) -> Encoding:
        registry, schema = self._registry, self._schema
        if schema is None or self._version is not None:
            found = await registry.version(subject, "latest" if self._version is None else self._version)
            schema, schema_id = found.schema, found.id
        else:
            if isinstance(schema, type):
                schema = await self._planned_schema(subject)
            schema, schema_id = await self._accepted_spelling(subject, schema)
            if self._normalize:  # the stored form may order Protobuf's messages differently
                schema = await registry.schema(schema_id, subject=subject)
        return Encoding(subject, schema_id, schema, await self._encoder(subject, schema))

    async def _planned_schema(self, subject: str) -> Schema:
        """Return the schema that `prepare` would register. With `auto_register`, this adds Protobuf's imports."""
        registry, schema = self._registry, self._schema
        assert schema is not None
        if isinstance(schema, type):
            return await self._with_imports(await in_thread(_source_of, schema), context_of(subject), {})
        if earlier := await self._earlier_spelling(subject):
            return earlier[0]
        if self._writer is not None and len(self._writer.schemas) > 1:
            for spelling in self._writer.schemas:
                if await unless_missing(registry.lookup(subject, spelling, normalize=self._normalize)):
                    return spelling
                verdict = await unless_missing(registry.check(subject, spelling, normalize=self._normalize))
                if verdict is None or verdict.is_compatible:
                    return spelling
        return schema

    async def _accepted_spelling(self, subject: str, schema: Schema) -> tuple[Schema, int]:
        """Return the schema with its id. If a model's is refused, the subject may take its other spelling."""
        if self._writer is None:
            return schema, await self._id_of(subject, schema)
        if earlier := await self._earlier_spelling(subject):
            return earlier
        for spelling in self._writer.schemas:
            try:
                return spelling, await self._id_of(subject, spelling)
            except RegistryError as error:
                if error.status != HTTPStatus.CONFLICT and not error.is_not_found:
                    raise
                refusal = error
        if refusal.code == SUBJECT_NOT_FOUND:
            raise refusal
        advice = 'to write the model with the schema that the subject already has, pass version="latest"'
        raise RegistryError(f"{refusal}; {advice}", refusal.status, refusal.code) from None

    async def _earlier_spelling(self, subject: str) -> tuple[Schema, int] | None:
        """Find the model's schema as an earlier release has registered it, so that an unchanged model keeps its id."""
        for spelling in self._writer.earlier_schemas if self._writer else ():
            if found := await unless_missing(self._registry.lookup(subject, spelling, normalize=self._normalize)):
                return spelling, found.id
        return None

    async def _encoder(self, subject: str, schema: Schema) -> Callable[[Any], bytes]:
        if self._writer is not None and self._version is None:
            return self._writer.as_json
        parsed = await self._registry.parse(schema, subject=subject)
        if self._writer is not None:
            return partial(self._writer.with_schema, schema.type, parsed, self._message)
        return partial(parsed.encode, from_json=self._from_json, message=self._message)

    async def _id_of(self, subject: str, schema: Schema) -> int:
        if self._auto_register:
            return await self._registry.register(subject, schema, normalize=self._normalize)
        return (await self._registry.lookup(subject, schema, normalize=self._normalize)).id

    async def _with_imports(self, source: Source, context: str, known: dict[str, Reference]) -> Schema:
        for name, imported in source.references:
            if name not in known:
                schema = await self._with_imports(imported, context, known)
                await self._id_of(context + name, schema)
                found = await self._registry.lookup(context + name, schema, normalize=self._normalize)
                known[name] = Reference(name, name, found.version)
        return Schema(source.text, source.type, [known[name] for name, _ in source.references])


def _subjects(topic: str, is_key: bool, record_name: str | None) -> dict[SubjectStrategy, str]:
    """Return the subject that each strategy gives a record. Those that name the topic come first."""
    subjects = {SubjectStrategy.TOPIC: f"{topic}-{'key' if is_key else 'value'}"}
    if record_name is not None:
        subjects |= {SubjectStrategy.TOPIC_RECORD: f"{topic}-{record_name}", SubjectStrategy.RECORD: record_name}
    return subjects


async def subject_of(registry: RegistryClient, schema: Schema, topic: str, is_key: bool) -> str:
    """Return the subject of a stored record's Avro or JSON schema. Raises `RegistryError` or `InvalidSchema`.

    A record does not say which strategy its producer had. So this returns the first strategy's subject that has the
    schema, or else the topic's subject.
    """
    subjects = _subjects(topic, is_key, (await load_shape(registry, schema, None, None)).name or None)
    for subject in subjects.values():
        try:
            await registry.lookup(subject, schema, deleted=True)
        except RegistryError as error:
            # A reader may be allowed to see only the topic's own subjects, and a title need not be a valid subject.
            if not error.is_not_found and error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.UNPROCESSABLE_CONTENT):
                raise
        else:
            return subject
    return subjects[SubjectStrategy.TOPIC]


def _asyncio_form(registry: Any) -> RegistryClient:
    """Unwrap a blocking client. Its asyncio client works on any event loop, and also after a fork or `close`."""
    target = getattr(registry, "_target", None)
    return target if isinstance(target, RegistryClient) else cast("RegistryClient", registry)


def _check_topics(schemas: Mapping[str, object], subject: str | None) -> None:
    if not schemas:
        raise ValueError("schema is an empty dict; expected a model or a Schema for each topic")
    if subject is not None and len(schemas) > 1:
        raise ValueError("a schema for each topic cannot be combined with one subject; leave out `subject`")
    for topic, schema in schemas.items():
        if isinstance(schema, str | bool | list | Mapping):
            raise TypeError(
                f"schema[{topic!r}] has type {type(schema).__name__}; expected the topic's model or Schema. "
                "If the dict is itself a schema, pass Schema(json.dumps(document))"
            )


def _model_reader(model: Any) -> ModelReader:
    if not models_of(model):
        raise not_a_model("into", model)
    return ModelReader(model)


def _source_of(message: type) -> Source:
    return source_of(message)


class _Missing(NamedTuple):
    """A schema that the registry lacks or that cannot be parsed, which is the fault of the records that name it."""

    reason: str
    until: float


@checked_arguments
class RegistryDeserializer(PreparedDeserializer[ReadT]):
    """A consumer's `key_deserializer` or `value_deserializer`. It reads each record with the schema that it names.

    While the registry is unreachable or denies access, a poll that needs a new schema raises `RegistryError`, and the
    record remains the next one. A record that does not match, or whose schema does not exist, raises `InvalidValue`
    with the attribute `consumer_record`, like any deserializer's exception.

    `into` finds each field by its alias or its name. Avro and Protobuf records are validated as the Python values that
    they decode to, so a strict model needs `Field(strict=False)` on an enum, for example. A record is refused if
    it has a field only under a `serialization_alias`, which Pydantic does not read. If a field's name is another
    field's alias, a record that lacks the first field's own alias gives both fields the same value.

    Args:
        registry: The registry's client, in either form.
        into: A Pydantic model to return, whichever format a record has. By default, records become dicts. In a union,
            the model is chosen by its discriminator or by the name of the record's schema; otherwise one must fit best.
        context: The registry's context to which numeric ids belong.
        as_json: Return only what `json.dumps` accepts, with text for dates, decimals and bytes.
        clock: The time source for asking again about a missing schema, after 30 seconds.
        prefixed_bytes: Remove the length that earlier releases wrote before a value of the Avro schema "bytes".

    Raises:
        ValueError: `into` is combined with `as_json`, or would misread records: it is a SQLModel table, which
            validates nothing, or it sets `ser_json_bytes` without the same `val_json_bytes`.
        ImportError: The installed Pydantic is too old, or would misread a union without tags.
    """

    @overload
    def __init__(
        self,
        registry: RegistryClient | BlockingRegistryClient,
        *,
        into: type[ReadT] | None = None,
        context: str | None = None,
        as_json: bool = False,
        clock: Clock | None = None,
        prefixed_bytes: bool = False,
    ) -> None: ...
    @overload
    def __init__(
        self,
        registry: RegistryClient | BlockingRegistryClient,
        *,
        into: ModelType[ReadT],
        context: str | None = None,
        as_json: bool = False,
        clock: Clock | None = None,
        prefixed_bytes: bool = False,
    ) -> None: ...
    def __init__(
        self,
        registry: RegistryClient | BlockingRegistryClient,
        *,
        into: type[ReadT] | ModelType[ReadT] | None = None,
        context: str | None = None,
        as_json: bool = False,
        clock: Clock | None = None,
        prefixed_bytes: bool = False,
    ) -> None:
        if into is not None and as_json:
            raise ValueError("as_json=True returns plain JSON values, so it cannot be combined with `into`")
        self._reader = None if into is None else _model_reader(into)
        self._prefixed_bytes = prefixed_bytes
        self._registry = _asyncio_form(registry)
        self._context = context_prefix(context)
        self._as_json = as_json
        self._clock = clock or SystemClock()
        capacity = max(2, self._registry.settings.cache_capacity)  # a record's key and value must both fit
        self._decoders: Cache[int | str, Deserializer | _Missing] = Cache(capacity)
        """For each schema id or GUID, the function that reads a payload."""
        self._resets = self._registry._resets

    @hot_path
    def prepared(self, data: bytes, headers: Headers = (), *, is_key: bool = False) -> Deserializer[ReadT] | None:
        """See `PreparedDeserializer.prepared`."""
        try:
            named = named_schema(data, headers, is_key)
        except InvalidValue as error:
            return partial(_refuse, str(error))
        if named is None:
            return partial(_refuse, f"cannot decode the {'key' if is_key else 'value'}: {NO_SCHEMA_ID}")
        schema_id, payload = named
        self._follow_resets()
        found = self._decoders.get(schema_id)
        if isinstance(found, _Missing):
            return partial(_refuse, found.reason) if self._clock.monotonic() < found.until else None
        if found is None:
            return None
        return lambda _: found(payload)

    @hot_path
    async def prepare(self, data: bytes, headers: Headers = (), *, is_key: bool = False) -> None:
        """See `PreparedDeserializer.prepare`."""
        if (named := named_schema(data, headers, is_key)) is None:
            return
        schema_id = named[0]
        self._follow_resets()
        try:
            schema, parsed = await load_schema(self._registry, schema_id, self._context)
        except (RegistryError, InvalidSchema) as error:
            if isinstance(error, RegistryError) and not error.is_not_found:
                raise
            until = self._clock.monotonic() + RETRY_AFTER_SECONDS
            self._decoders.put(schema_id, _Missing(f"cannot get schema {schema_id}: {error}", until))
        else:
            self._decoders.put(schema_id, self._decoder(schema.type, parsed))

    def _latest_failure(self) -> Outage | None:
        return self._registry._transport.latest_failure

    def _follow_resets(self) -> None:
        if self._resets != self._registry._resets:
            self._decoders.clear()
            self._resets = self._registry._resets

    def _decoder(self, kind: SchemaType, parsed: ParsedSchema) -> Deserializer:
        decode: Deserializer
        if self._reader is None:
            decode = partial(parsed.decode, as_json=self._as_json)
        elif kind is SchemaType.JSON:
            decode = partial(self._reader.from_json, getattr(parsed, "record_name", None))
        else:
            decode = partial(self._reader.with_schema, parsed)
        if self._prefixed_bytes:
            return lambda payload: decode(parsed.without_length(payload))
        return decode


def _refuse(reason: str, data: bytes) -> NoReturn:
    raise InvalidValue(reason)
