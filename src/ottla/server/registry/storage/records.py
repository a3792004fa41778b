"""The records of `_schemas`, in Confluent's format.

Compaction compares keys as bytes, so the order of their fields and the lack of spaces are part of the format.
"""

import json
from dataclasses import asdict
from typing import Any, Final, NamedTuple

from ottla.common.schemas.model import Reference, SchemaType
from ottla.common.schemas.wire import guid_of
from ottla.server.registry.model import Content, Json, Version

SCHEMA: Final = "SCHEMA"
CONFIG: Final = "CONFIG"
MODE: Final = "MODE"
DELETE_SUBJECT: Final = "DELETE_SUBJECT"
CONTEXT: Final = "CONTEXT"
NOOP: Final = "NOOP"
RETIRED_ID: Final = "ottlaRetiredId"
ID_GAP: Final = "ottlaIdGap"
"""Fields of our own in a NOOP key, a type that other registries skip."""

_TENANT: Final = "default"
_VERSION_FIELDS: Final = {"subject", "version", "id", "guid", "schemaType", "references", "schema", "deleted"}
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


class Change(NamedTuple):
    """A record to append. Without a value it is a tombstone."""

    key: bytes
    value: bytes | None = None


def put_version(version: Version) -> Change:
    content = version.content
    references = {"references": [asdict(one) for one in content.references]} if content.references else {}
    value = {"subject": version.subject, "version": version.number, "id": version.id, "schemaType": content.type}
    value |= {**references, "schema": content.text, "deleted": version.is_deleted, **version.others}
    if version.guid != guid_of(content.text, content.references):
        value["guid"] = version.guid
    return Change(version_key(version.subject, version.number), _encode(value))


def version_key(subject: str, number: int) -> bytes:
    return _encode({"keytype": SCHEMA, "subject": subject, "version": number, "magic": 1})


def put_scoped(keytype: str, scope: str, fields: Json | None) -> Change:
    """Return a CONFIG, MODE or DELETE_SUBJECT record, or without `fields` its tombstone."""
    subject = {"subject": scope or None}
    return Change(
        _encode({"keytype": keytype, **subject, "magic": 0}), None if fields is None else _encode(subject | fields)
    )


def put_context(context: str, *, exists: bool = True) -> Change:
    fields = {"tenant": _TENANT, "context": context}
    return Change(_encode({"keytype": CONTEXT, **fields, "magic": 0}), _encode(fields) if exists else None)


def retire_id(context: str, schema_id: int, guid: str) -> Change:
    key = {"keytype": NOOP, "context": context, RETIRED_ID: schema_id, "magic": 0}
    return Change(_encode(key), _encode({"guid": guid}))


def note_gap(context: str, restored_ms: int) -> Change:
    key = {"keytype": NOOP, "context": context, ID_GAP: True, "magic": 0}
    return Change(_encode(key), _encode({"restored": str(restored_ms)}))  # the format's numbers have 32 bits


def decode_object(data: bytes) -> Json:
    """Decode a key or value. Raises `ValueError`, as the functions below do."""
    try:
        decoded = json.loads(data)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None
    if not isinstance(decoded, dict):
        raise ValueError("expected a JSON object")
    return decoded


def decode_version(subject: str, number: int, value: Json) -> Version:
    """Read a SCHEMA value without parsing its schema, which may be one that this registry would refuse."""
    text, references = field(value, "schema", str), decode_references(value)
    return Version(
        subject,
        number,
        field(value, "id", int),
        field(value, "guid", str, "") or guid_of(text, references),
        Content(field(value, "schemaType", str, SchemaType.AVRO.value), text, references),
        field(value, "deleted", bool, False),
        {name: item for name, item in value.items() if name not in _VERSION_FIELDS},
    )


def decode_references(value: Json) -> tuple[Reference, ...]:
    return tuple(
        Reference(field(one, "name", str), field(one, "subject", str), field(one, "version", int))
        for one in field(value, "references", list, [])
    )


def field[T](fields: Any, name: str, kind: type[T], default: T | None = None) -> T:
    """Return a field of a JSON object, or `default` if it is missing or null."""
    value = fields.get(name) if isinstance(fields, dict) else None
    if value is None:
        value = default
    if type(value) is not kind:
        expected = {str: "a string", int: "an integer", bool: "true or false", list: "an array"}[kind]
        raise ValueError(f"{name!r} must be {expected}")
    if isinstance(value, int) and not -(2**31) <= value < 2**31:
        raise ValueError(f"{name!r} must fit 32 bits")
    return value


def _encode(fields: Json) -> bytes:
    return _ENCODER.encode(fields).encode(errors="backslashreplace")  # a lone surrogate becomes its JSON escape
