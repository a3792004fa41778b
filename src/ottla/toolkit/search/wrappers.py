"""Recognize formats that need no registry: the envelope of Kafka Connect's JSON converter, and MessagePack."""

import base64
import json
import re
from typing import Final

import msgpack

from ottla.toolkit.search.errors import TOO_DEEP, Unexaminable
from ottla.toolkit.search.parts import MAX_PARSED_VALUES, check_values

MAX_PACKED_BYTES: Final = 4 * 1024 * 1024
"""Each byte of MessagePack may be a value."""
_ENVELOPE_START: Final = re.compile(rb'\s*\{\s*"(?:schema|payload)"\s*:')
_MEMBER: Final = re.compile(r'\s*[{,]\s*"(schema|payload)"\s*:\s*')
_JSON: Final = json.JSONDecoder(parse_int=str, parse_float=str)
_CONTAINERS: Final = frozenset([*range(0x81, 0x90), *range(0x91, 0xA0), *range(0xDC, 0xE0)])
"""The first bytes of MessagePack's maps and arrays, except for the empty ones."""


def split_envelope(data: bytes, *, is_bounded: bool = True) -> tuple[str, str] | None:
    """Return the schema and the payload as they were written, if `data` is an object of just those of Connect.

    Raises `Unexaminable` if it is too deep or, with `is_bounded`, has too many values.
    """
    if not _ENVELOPE_START.match(data):
        return None
    members, end = {}, 0
    try:
        text = data.decode()
        if is_bounded:
            check_values(text, MAX_PARSED_VALUES)
        while (member := _MEMBER.match(text, end)) and member[1] not in members:
            value, end = _JSON.raw_decode(text, member.end())
            members[member[1]] = (value, text[member.end() : end])
    except RecursionError:
        raise Unexaminable(TOO_DEEP) from None
    except ValueError:
        return None
    if len(members) < 2 or text[end:].strip() != "}":
        return None
    schema = members["schema"][0]
    is_connect_schema = schema is None or (isinstance(schema, dict) and "type" in schema)
    return (members["schema"][1], members["payload"][1]) if is_connect_schema else None


def message_pack_as_json(data: bytes, *, is_bounded: bool = True) -> bytes | None:
    """Return JSON, if `data` is exactly one map or array. Almost any short binary is a valid scalar.

    Raises `Unexaminable` if it is too deep or, with `is_bounded`, too large.
    """
    if not data or data[0] not in _CONTAINERS:
        return None
    try:
        scanner = msgpack.Unpacker(max_buffer_size=len(data))
        scanner.feed(data)
        scanner.skip()  # allocates nothing, whatever lengths the data claims
        if is_bounded and scanner.tell() == len(data) > MAX_PACKED_BYTES:
            raise Unexaminable(f"it is MessagePack of more than {MAX_PACKED_BYTES >> 20} MiB; use ottla consume")
        value = msgpack.unpackb(data, strict_map_key=False, timestamp=3, ext_hook=_extension)
        return json.dumps(value, ensure_ascii=False, default=_as_text).encode()
    except RecursionError, msgpack.StackError:
        raise Unexaminable(TOO_DEEP) from None
    except ValueError, TypeError, OverflowError, msgpack.UnpackException:
        return None


def json_as_message_pack(text: str) -> bytes:
    """Encode a JSON document. Raises `ValueError`."""
    try:
        return bytes(msgpack.packb(json.loads(text)))
    except (OverflowError, RecursionError) as error:
        raise ValueError(f"MessagePack cannot hold it: {error}") from None


def _extension(code: int, data: bytes) -> dict[str, object]:
    return {"extension": code, "data": data}


def _as_text(value: object) -> str:
    return base64.b64encode(value).decode() if isinstance(value, bytes) else str(value).replace(" ", "T")
