"""Decodes keys and values for display, where no record may fail or wait for a registry that is down."""

from collections.abc import Callable, Iterable, Sequence
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from ottla.client.arguments.validation import checked_arguments, hot_path
from ottla.client.registry.cache import Cache
from ottla.client.registry.client import ReadySchema, RegistryClient, cached_schema, context_prefix, load_schema
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.registry.explaining import Explainer, KnownSchemas, NotAtOnce, explain_first, printed
from ottla.common.clock import Clock, SystemClock
from ottla.common.config.values import INT32_MAX
from ottla.common.inputs.json_lines import Explained, json_field
from ottla.common.records.record import Headers, Record
from ottla.common.schemas.model import InvalidSchema, InvalidValue, ParsedSchema, SchemaType
from ottla.common.schemas.wire import unframe

NO_SCHEMA_ID: Final = "it has no schema id"


class Decoded(NamedTuple):
    """A key or value as `json.dumps` accepts it, with its schema's numeric id or GUID."""

    value: Any
    schema_id: int | str
    schema_type: SchemaType


class Undecoded(NamedTuple):
    """Why a key or value was not decoded, and the schema id or GUID that it names, if any."""

    reason: str
    schema_id: int | str | None = None

    @property
    def is_plain(self) -> bool:
        """Whether the data names no schema, as is normal for text, JSON and tombstones."""
        return self.reason == NO_SCHEMA_ID


class _LookupFailure(NamedTuple):
    reason: str
    until: float


class _Reading(NamedTuple):
    decoded: Decoded
    schema: ParsedSchema
    payload: bytes


def named_schema(
    data: bytes, headers: Iterable[tuple[str, bytes | None]], is_key: bool
) -> tuple[int | str, bytes] | None:
    """Return the id or GUID that a key or value names, and its payload. Raises `InvalidValue` for a bad header."""
    framed = unframe(data, headers, is_key=is_key)
    if framed is None or not (framed.guid or 0 < (framed.id or 0) <= INT32_MAX):  # such as a small 64-bit number
        return None
    return framed.guid or framed.id or 0, framed.payload


def json_text(
    decoded: Decoded, data: bytes, headers: Iterable[tuple[str, bytes | None]], *, is_key: bool, space: str = ""
) -> bytes:
    """Print the value of `data` as one line of JSON. `space` follows commas and colons, and is empty or one space."""
    named = named_schema(data, headers, is_key) if decoded.schema_type is SchemaType.JSON else None
    return printed(decoded.value, None if named is None else named[1], space)


@checked_arguments
class RecordDecoder:
    """Decodes any record with the schema that it names.

    Args:
        registry: The source of the schemas.
        context: The registry's context to which numeric ids belong.
        retry_after_ms: How long a failure to get a schema is remembered. An outage counts for all uncached schemas.
        clock: The time source for that.
        prefixed_bytes: Remove the length that earlier releases wrote before a value of the Avro schema "bytes".
    """

    def __init__(
        self,
        registry: RegistryClient,
        *,
        context: str | None = None,
        retry_after_ms: int = 30_000,
        clock: Clock | None = None,
        prefixed_bytes: bool = False,
    ) -> None:
        self._prefixed_bytes = prefixed_bytes
        self._registry = registry
        self._context = context_prefix(context)
        self._retry_after = retry_after_ms / 1000
        self._clock = clock or SystemClock()
        self._failures: Cache[int | str, _LookupFailure] = Cache(registry.settings.cache_capacity)
        self._outage: _LookupFailure | None = None

    @property
    def outage(self) -> str | None:
        """Why the registry was unreachable or refused the login, if that has happened."""
        return None if self._outage is None else self._outage.reason

    @hot_path
    async def decode(
        self, data: bytes | None, headers: Iterable[tuple[str, bytes | None]] = (), *, is_key: bool = False
    ) -> Decoded | Undecoded:
        """Decode a key or value. Neither bad data nor a failing registry raises.

        Args:
            data: The bytes.
            headers: The record's headers, one of which may name the schema.
            is_key: Whether `data` is the key.

        Returns:
            The value, or the reason why there is none.
        """
        found = await self._read(data, headers, is_key)
        return found if isinstance(found, Undecoded) else found.decoded

    async def _read(
        self, data: bytes | None, headers: Iterable[tuple[str, bytes | None]], is_key: bool
    ) -> _Reading | Undecoded:
        try:
            named = None if data is None else named_schema(data, headers, is_key)
        except InvalidValue as error:
            return Undecoded(str(error))
        if named is None:
            return Undecoded(NO_SCHEMA_ID)
        schema_id, payload = named
        found = cached_schema(self._registry, schema_id, self._context) or await self._load(schema_id)
        if isinstance(found, _LookupFailure):
            return Undecoded(found.reason, schema_id)
        schema, parsed = found
        try:
            value = self._value_of(parsed, payload)
        except InvalidValue as error:
            return Undecoded(f"it does not match schema {schema_id}: {error}", schema_id)
        return _Reading(Decoded(value, schema_id, schema.type), parsed, payload)

    def _value_of(self, parsed: ParsedSchema, payload: bytes) -> Any:
        return parsed.decode(parsed.without_length(payload) if self._prefixed_bytes else payload, as_json=True)

    async def _load(self, schema_id: int | str) -> ReadySchema | _LookupFailure:
        for failure in (self._failures.get(schema_id), self._outage):
            if failure is not None and self._clock.monotonic() < failure.until:
                return failure
        try:
            return await load_schema(self._registry, schema_id, self._context)
        except RegistryError as error:
            if isinstance(error, RegistryUnavailable) or error.status == HTTPStatus.UNAUTHORIZED:
                self._outage = self._failure(str(error))
                return self._outage
            failure = self._failure(f"cannot get schema {schema_id}: {error}")
        except InvalidSchema as error:
            failure = self._failure(f"schema {schema_id} is invalid: {error}")
        self._failures.put(schema_id, failure)
        return failure

    def _failure(self, reason: str) -> _LookupFailure:
        return _LookupFailure(reason, self._clock.monotonic() + self._retry_after)


async def explain(decoder: RecordDecoder, record: Record, warn: Callable[[str], None] = lambda _: None) -> Record:
    """Make a record's key and value `Explained`, for `json_lines`. `warn` gets what stays raw or is left out."""
    key = await _explain(decoder, "key", record.key, record.headers, warn)
    value = await _explain(decoder, "value", record.value, record.headers, warn)
    return Record(record.offset, record.timestamp, key, value, record.headers)


async def _explain(
    decoder: RecordDecoder, name: str, data: bytes | None, headers: Headers, warn: Callable[[str], None]
) -> bytes | None:
    if data is None:
        return None
    found = await decoder._read(data, headers, name == "key")
    if isinstance(found, Undecoded):
        if name == "key" and found.is_plain:  # usual beside an encoded value
            return data
        warn(f"the {name} is shown raw: {found.reason}")
        return Explained(data, len(data), {**json_field(name, data), f"{name}_error": found.reason})
    decoded, parsed, payload = found
    explainer = Explainer(name, decoded.schema_id, decoded.schema_type, parsed, decoder._context)
    return explainer.explained(decoded.value, len(data), payload, warn)


def explain_at_once(decoder: RecordDecoder, records: Sequence[Record]) -> list[Record]:
    """Explain the first records, up to one for which `explain` would ask the registry or warn."""
    return explain_first(records, _known_schemas(decoder, "key"), _known_schemas(decoder, "value"))


def _known_schemas(decoder: RecordDecoder, name: str) -> KnownSchemas:
    explainers: dict[int | str, Explainer] = {}

    def find(data: bytes, headers: Headers) -> tuple[Explainer, bytes] | None:
        if (named := named_schema(data, headers, name == "key")) is None:
            if name == "key":
                return None
            raise NotAtOnce
        schema_id, payload = named
        if schema_id not in explainers:
            if (found := cached_schema(decoder._registry, schema_id, decoder._context)) is None:
                raise NotAtOnce
            schema, parsed = found
            explainers[schema_id] = Explainer(name, schema_id, schema.type, parsed, decoder._context)
        return explainers[schema_id], payload

    return KnownSchemas(find, decoder._value_of)
