"""Parse the JSON lines of `ottla consume --json` into records."""

import base64
from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from uuid import UUID

from ottla.common.config.values import INT32_MAX
from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.inputs.times import MAX_TIMESTAMP_MS, doubt_about
from ottla.common.records.record import Headers
from ottla.common.schemas.json_keys import Repeating
from ottla.common.schemas.json_text import InvalidJson, Number, compact, load_value
from ottla.common.schemas.model import SchemaType
from ottla.common.schemas.wire import unframe
from ottla.model import NO_TIMESTAMP_MS
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.input_record import InputRecord

_RECORD_FIELDS: Final = frozenset(
    {"key", "key_base64", "value", "value_base64", "headers", "timestamp_ms", "topic", "partition", "offset"}
    | {"key_schema", "value_schema", "key_error", "value_error"}
)
_HEADER_FIELDS: Final = frozenset({"name", "value", "value_base64"})
_PLAIN_JSON: Final = "to send each line as a value, omit --input json"


class WriterSchema(NamedTuple):
    """What `consume --decode` prints as `key_schema` or `value_schema`. `id` is a number or a GUID."""

    id: int | str
    type: SchemaType
    message: str | None
    context: str | None


@dataclass(slots=True)
class DecodedRecord(InputRecord):
    """A record whose "key" or "value" is the JSON of a decoded value, if `schemas` has that name."""

    schemas: Mapping[str, WriterSchema] = field(default_factory=dict)


class JsonParser:
    """Parses lines. `key` and `partition` are defaults, and `headers` precede each record's own.

    With `replays`, the schemas that a line names are kept. `encoded` names which of "key" and
    "value" get a schema in any case, and `local` those for which that is the message of --proto.
    """

    def __init__(
        self,
        key: bytes | None,
        headers: Headers,
        partition: int | None,
        *,
        keep_partition: bool,
        encoded: Set[str] = frozenset(),
        local: Set[str] = frozenset(),
        replays: bool = False,
    ) -> None:
        self._encoded = encoded
        self._local = local
        self._replays = replays
        self._key = key
        self._headers = headers
        self._partition = partition
        self._keep_partition = keep_partition

    def parse(self, line: bytes, where: str) -> DecodedRecord | None:
        """Return the record, or None for a blank line. Raises `Refused` for an invalid one."""
        if not line.strip():
            return None
        try:
            return self._record(load_value(line.decode(), verbatim=True), where)
        except InvalidJson as error:
            reason = f"{error.reason}; expected one object per line"
        except UnicodeDecodeError:
            reason = "not UTF-8; set --encoding"
        except ValueError as error:
            reason = str(error)
        except RecursionError:
            reason = "nested too deeply"
        raise Refused(f"{where}: invalid JSON record ({reason})")

    def _record(self, parsed: object, where: str) -> DecodedRecord:
        if not isinstance(parsed, dict):
            raise ValueError(f"a record must be an object; {_PLAIN_JSON}")
        fields = fields_of(parsed, "a record")
        if "value" not in fields and "value_base64" not in fields:  # a typo must not write a tombstone
            raise ValueError(f'it has no "value"; use null for a tombstone, or {_PLAIN_JSON}')
        _check_known(fields, _RECORD_FIELDS, where, f"remove them, or {_PLAIN_JSON}")
        schemas = self._take_schemas(fields, where)
        headers = fields.get("headers") or []
        if not isinstance(headers, list):
            raise ValueError('"headers" must be a list of {"name": ..., "value": ...}')
        partition = _integer(fields, "partition", 0, INT32_MAX) if self._keep_partition else None
        timestamp_ms = _integer(fields, "timestamp_ms", NO_TIMESTAMP_MS, MAX_TIMESTAMP_MS)
        is_copy = "topic" in fields and "partition" in fields  # a copy keeps the timestamp that was stored
        if (
            timestamp_ms is not None
            and timestamp_ms > 0
            and not is_copy
            and (problem := doubt_about(str(timestamp_ms)))
        ):
            doubt(
                f"{where}: timestamp_ms {timestamp_ms} {problem}; retention depends on it",
                "timestamp_ms",
                name=Mistake.CHANGED_VALUE,
            )
        record = DecodedRecord(
            where,
            _bytes(fields, "key") if "key" in fields or "key_base64" in fields else self._key,
            _bytes(fields, "value"),
            (*self._headers, *(self._header(header, where) for header in headers)),
            self._partition if partition is None else partition,
            None if timestamp_ms == NO_TIMESTAMP_MS else timestamp_ms,
            schemas,
        )
        for name, data in (("key", record.key), ("value", record.value)):
            if name in self._encoded and f"{name}_error" in fields and _names_schema(data, record.headers, name):
                raise ValueError(f"the {name} was not decoded, so it cannot be encoded; copy it without a schema")
        return record

    def _take_schemas(self, fields: dict[str, object], where: str) -> dict[str, WriterSchema]:
        schemas: dict[str, WriterSchema] = {}
        for name in ("key", "value"):
            label = f"{name}_schema"
            if name not in fields or fields.get(label) is None:
                continue
            if isinstance(schema := fields[label], dict) and schema.get("incomplete") is True:
                raise Refused(
                    f"{where}: the {name} had fields that its schema lacks, which would be lost; copy the record "
                    f'without --decode, or remove "incomplete" from {label}'
                )
            is_from_file = isinstance(schema, dict) and "file" in schema and schema.get("id") is None
            if is_from_file and name not in self._encoded:
                raise Refused(
                    f"{where}: the {name} was decoded with a .proto file; encode it with --proto, or remove {label} "
                    "to store plain JSON"
                )
            if is_from_file or name in self._local:
                fields[name] = compact(fields[name])
            elif self._replays:
                schemas[name] = _writer_schema(schema, f'"{label}"')
                fields[name] = compact(fields[name])  # a decoded string is a value, not the text of a document
            else:
                problem = f"the {name} is sent as JSON, not with the schema in {label}; set --registry to encode it"
                doubt(f"{where}: {problem}, or remove {label}", label, name=Mistake.WRONG_SCHEMA)
        return schemas

    def _header(self, parsed: object, where: str) -> tuple[str, bytes | None]:
        fields = fields_of(parsed, "a header")
        name = fields.get("name")
        if not isinstance(name, str):
            raise ValueError('the "name" of a header must be a string')
        name.encode()  # rejects lone surrogates, which JSON escapes allow
        _check_known(fields, _HEADER_FIELDS, where, "remove them")
        return name, _bytes(fields, "value")


def _check_known(fields: dict[str, object], known: Set[str], where: str, remedy: str) -> None:
    if unknown := fields.keys() - known:
        names, expected = ", ".join(map(repr, sorted(unknown)[:20])), ", ".join(sorted(known))
        doubt(
            f"{where}: the fields {names} are unknown, and would be lost; expected {expected}; {remedy}",
            remedy,
            name=Mistake.LOST_FIELDS,
        )


def load_line(text: str, *, verbatim: bool = False) -> Any:
    """Like `load_value`, with a hint for the usual cause of invalid JSON."""
    try:
        return load_value(text, verbatim=verbatim)
    except InvalidJson as error:
        if "\n" in text:
            raise
        raise ValueError(f"{error}; each document must be alone on one line") from None


def fields_of(parsed: object, what: str) -> dict[str, object]:
    """Return the fields of a parsed object. Raises `ValueError` for any other value, or a duplicate name."""
    if not isinstance(parsed, dict):
        raise ValueError(f"{what} must be an object")
    if isinstance(parsed, Repeating):
        parsed.refuse()
    return parsed


def _writer_schema(parsed: object, what: str) -> WriterSchema:
    fields = fields_of(parsed, what)
    given, kind, message, context = map(fields.get, ("id", "type", "message", "context"))
    try:
        schema_id = str(UUID(given)) if isinstance(given, str) else _integer(fields, "id", 1, INT32_MAX)
    except ValueError:
        schema_id = None
    if schema_id is None:
        raise ValueError(f'the "id" of {what} must be a positive integer or a GUID, got {compact(given)[:40]}')
    if kind not in list(SchemaType):
        raise ValueError(f'the "type" of {what} must be one of {", ".join(SchemaType)}, got {compact(kind)[:40]}')
    if not (isinstance(message, str | None) and isinstance(context, str | None)):
        raise ValueError(f'the "message" and "context" of {what} must be strings')
    return WriterSchema(schema_id, SchemaType(str(kind)), message, context)


def _names_schema(data: bytes | None, headers: Headers, name: str) -> bool:
    return data is not None and unframe(data, headers, is_key=name == "key") is not None


def _integer(fields: dict[str, object], name: str, minimum: int, maximum: int) -> int | None:
    value = fields.get(name)
    if value is None:
        return None
    if isinstance(value, Number) and value.text.removeprefix("-").isdecimal() and minimum <= int(value.text) <= maximum:
        return int(value.text)
    raise ValueError(f'"{name}" must be an integer from {minimum} to {maximum}, got {compact(value)[:40]}')


def _bytes(fields: dict[str, object], name: str) -> bytes | None:
    value, encoded = fields.get(name), fields.get(f"{name}_base64")
    if encoded is not None:
        if not isinstance(encoded, str):
            raise ValueError(f'"{name}_base64" must be a string')
        if value is not None:
            raise ValueError(f'it has both "{name}" and "{name}_base64"')
        try:
            return base64.b64decode(encoded, validate=True)
        except ValueError:
            raise ValueError(f'"{name}_base64" is not valid base64') from None
    if value is None:
        return None
    return value.encode() if isinstance(value, str) else compact(value).encode("utf-8", "backslashreplace")


def field_at(document: object, path: str) -> object:
    """Return a field by its name or, failing that, by a path such as `customer.id`."""
    fields = fields_of(document, "with --key-field, the value")
    while path not in fields:
        step, _, rest = path.partition(".")
        if not (rest and isinstance(fields.get(step), dict)):
            raise ValueError(f"there is no field {path!r} for the key; found {', '.join(list(fields)[:50]) or 'none'}")
        fields, path = fields_of(fields[step], step), rest
    return fields[path]
