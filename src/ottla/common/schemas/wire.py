"""How a record names its schema: by an id before the payload, or by a GUID in a header."""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final
from uuid import UUID

from ottla.common.schemas.model import InvalidValue, Reference, SchemaType
lazy from ottla.common.schemas.protobuf.indexes import read_indexes

KEY_HEADER: Final = "__key_schema_id"
VALUE_HEADER: Final = "__value_schema_id"

_ID: Final = b"\x00"
_GUID: Final = b"\x01"
_ID_END: Final = 5
_GUID_END: Final = 17


@dataclass(frozen=True, slots=True)
class Framed:
    """What `ParsedSchema.decode` takes, and its schema's id or GUID. Exactly one of the two is set."""

    payload: bytes
    id: int | None = None
    guid: str | None = None


def guid_of(text: str, references: Iterable[Reference] = (), metadata: str = "") -> str:
    """Return the GUID of a stored schema text. `metadata` is all the text in the schema's metadata."""
    digest = hashlib.md5(text.encode(errors="replace"), usedforsecurity=False)
    for reference in references:
        digest.update((reference.name + reference.subject).encode(errors="replace"))
        digest.update(reference.version.to_bytes(4, signed=True))
    digest.update(metadata.encode(errors="replace"))
    return str(UUID(bytes=digest.digest()))


def frame(schema_id: int, payload: bytes) -> bytes:
    """Prefix the result of `ParsedSchema.encode` with its schema's id."""
    return _ID + schema_id.to_bytes(4) + payload


def frame_in_header(
    guid: str, payload: bytes, schema_type: SchemaType, *, is_key: bool = False
) -> tuple[bytes, tuple[str, bytes]]:
    """Return the key or value for the result of `ParsedSchema.encode`, and the header that names its schema."""
    split = 0
    if schema_type == SchemaType.PROTOBUF:  # its message indexes travel with the GUID
        split = len(payload) - len(read_indexes(payload)[1])
    return payload[split:], (KEY_HEADER if is_key else VALUE_HEADER, _GUID + UUID(guid).bytes + payload[:split])


def unframe(data: bytes, headers: Iterable[tuple[str, bytes | None]] = (), *, is_key: bool = False) -> Framed | None:
    """Split a key or value into its schema's name and its payload, or return None if it names no schema.

    The last header counts, and takes precedence over a prefix. Raises `InvalidValue` if it is malformed.
    """
    name = KEY_HEADER if is_key else VALUE_HEADER
    header = dict(headers).get(name)
    if header is None:
        return _split(data, b"")
    framed = _split(header, data)
    if framed is None:
        raise InvalidValue(f"the header {name} holds neither a schema id nor a GUID")
    return framed


def _split(data: bytes, rest: bytes) -> Framed | None:
    if data[:1] == _ID and len(data) >= _ID_END:
        return Framed(data[_ID_END:] + rest, id=int.from_bytes(data[1:_ID_END]))
    if data[:1] == _GUID and len(data) >= _GUID_END:
        return Framed(data[_GUID_END:] + rest, guid=str(UUID(bytes=data[1:_GUID_END])))
    return None
