"""Decides whether a stored key may be another form of a wanted one, without knowing the schema of either.

Keys are compared by their content, whether or not a schema id precedes it. Plain text must match as a whole, so
`customer-7` resembles `{"id": "customer-7"}`, but not `customer-70`.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from enum import IntEnum, auto

from ottla.common.schemas.wire import unframe

type _Path = tuple[str | int, ...]


class Likeness(IntEnum):
    """How a stored key resembles a wanted one, closest first."""

    SAME_CONTENT = auto()
    SHARED_FIELDS = auto()
    SHARED_BYTES = auto()


class KeyContent:
    """A key, taken apart for comparisons."""

    def __init__(self, key: bytes) -> None:
        framed = unframe(key)
        # Schema ids start at 1. A key that begins with five zero bytes is rather a binary number.
        self.schema = None if framed is None else framed.id or framed.guid
        self.payload = key if framed is None or self.schema is None else framed.payload
        self.fields = _fields(self.payload, has_schema=self.schema is not None)
        """Each value with its path in the JSON document. Any other key is one value with an empty path."""
        self.values = set(self.fields.values())
        if () in self.fields and key_text(self.payload) is None:
            self.values.update(_possible_strings(self.payload))


def likeness(wanted: KeyContent, stored: KeyContent) -> Likeness | None:
    """Return how two different keys resemble each other, or None if they do not."""
    if wanted.fields and stored.fields:
        if wanted.fields == stored.fields:
            return Likeness.SAME_CONTENT
        is_one_field = wanted.fields.get(()) in stored.values or [stored.fields.get(())] == [*wanted.fields.values()]
        fewer, more = sorted((wanted.fields, stored.fields), key=len)
        if is_one_field or fewer.items() < more.items():
            return Likeness.SHARED_FIELDS
    return Likeness.SHARED_BYTES if is_under_another_schema(wanted, stored) else None


def is_under_another_schema(wanted: KeyContent, stored: KeyContent) -> bool:
    """Return whether the stored key has the wanted bytes after another schema id, which may add fields at the end."""
    if stored.schema in (None, wanted.schema) or not (wanted.payload and stored.payload):
        return False
    if wanted.schema is None:
        return wanted.payload in stored.payload
    return wanted.payload.startswith(stored.payload) or stored.payload.startswith(wanted.payload)


def key_text(key: bytes) -> str | None:
    """Return the key as text, or None if it is binary."""
    text = key.decode("utf-8", "surrogateescape")
    return text if text.isprintable() else None


def _fields(payload: bytes, *, has_schema: bool) -> dict[_Path, bytes]:
    stripped = payload.strip()
    if stripped.startswith((b"{", b"[", b'"')):
        with suppress(ValueError, RecursionError):
            return dict(_json_fields(json.loads(stripped.decode(), parse_int=str, parse_float=str), ()))
    if not payload:
        return {}
    is_avro_string = payload[0] == 2 * len(payload[1:]) and bool(key_text(payload[1:]))
    if is_avro_string and (has_schema or not key_text(payload)):  # plain text can begin like a length by chance
        return {(): payload[1:]}
    return {(): stripped if key_text(stripped) else payload}


def _json_fields(value: object, path: _Path) -> Iterator[tuple[_Path, bytes]]:
    if isinstance(value, dict | list):
        for name, child in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _json_fields(child, (*path, name))
    else:
        yield path, str(value).encode()


def _possible_strings(payload: bytes) -> Iterator[bytes]:
    """Yield each text that follows a byte with its length, as in Protobuf, or with twice its length, as in Avro."""
    for start, prefix in enumerate(payload, 1):
        for length in (prefix,) if prefix % 2 else (prefix, prefix // 2):
            if 0 < length <= len(payload) - start and key_text(text := payload[start : start + length]):
                yield text
