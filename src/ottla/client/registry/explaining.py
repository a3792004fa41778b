"""Prints decoded keys and values as JSON, with a description of their schema. This runs for every record."""

import json
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from ottla.common.inputs.json_lines import Explained
from ottla.common.records.record import Headers, Record
from ottla.common.schemas.model import InvalidValue, SchemaType

_STRING: Final = re.compile(r'("(?>[^"\\]++|\\.)*+")')
_ENCODERS: Final = {
    space: json.JSONEncoder(ensure_ascii=False, check_circular=False, separators=("," + space, ":" + space)).encode
    for space in ("", " ")
}
_PREFIX_BYTES: Final = 5
"""The magic byte and the schema id."""


def printed(value: Any, stored_json: bytes | None, space: str) -> bytes:
    """Return one line of JSON. `space` follows commas and colons, and is empty or one space.

    Stored JSON is only laid out again, because its numbers may have more digits than a float.
    """
    if stored_json is None:
        return _ENCODERS[space](value).encode("utf-8", "backslashreplace")
    pieces = _STRING.split(stored_json.decode("utf-8-sig"))  # every second piece is a string
    layout = "".join('"'.join(pieces[::2]).split()).replace(",", "," + space).replace(":", ":" + space)
    pieces[::2] = layout.split('"')
    if b"\\" in stored_json:
        pieces[1::2] = [_ENCODERS[space](json.loads(one)) if "\\" in one else one for one in pieces[1::2]]
    return "".join(pieces).encode("utf-8", "backslashreplace")


class Explainer:
    """Describes the keys or the values of one schema. `name` is "key" or "value", and `parsed` a `ParsedSchema`."""

    def __init__(self, name: str, schema_id: int | str, kind: SchemaType, parsed: Any, context: str | None) -> None:
        self.schema_id = schema_id
        self.parsed = parsed
        self._name = name
        self._schema_name = f"{name}_schema"
        self._schema: dict[str, object] = {"id": schema_id, "type": kind.value}
        self._is_json = kind is SchemaType.JSON
        self._context = context.strip(":") if context and isinstance(schema_id, int) else None

    def explained(self, value: Any, size: int, payload: bytes, warn: Callable[[str], None]) -> bytes:
        """Take a decoded payload, and the size of the stored bytes. Returns an `Explained`."""
        schema = self._schema.copy()
        if self.parsed.has_unknown_fields(payload):
            warn(f"the {self._name} has fields that schema {self.schema_id} lacks, which are left out; omit --decode")
            schema["incomplete"] = True
        if message := self.parsed.message_of(payload):
            schema["message"] = message
        if self._context is not None:
            schema["context"] = self._context
        text = printed(value, payload if self._is_json else None, "")
        return Explained(text, size, {self._name: text, self._schema_name: schema})


class NotAtOnce(Exception):
    """A record needs a request to the registry, or a warning."""


def _give_up(warning: str) -> None:
    raise NotAtOnce(warning)


class KnownSchemas:
    """Explains the keys or the values of one batch, most of which name the same schema.

    Args:
        find: Returns the explainer and the payload for some data, or None if the data stays as it is.
        value_of: Decodes a payload with a parsed schema.
    """

    def __init__(
        self, find: Callable[[bytes, Headers], tuple[Explainer, bytes] | None], value_of: Callable[[Any, bytes], Any]
    ) -> None:
        self._find = find
        self._value_of = value_of
        self._by_prefix: dict[bytes, Explainer] = {}

    def explained(self, data: bytes, headers: Headers) -> bytes:
        """Raises `NotAtOnce` or `InvalidValue`."""
        prefix, payload = data[:_PREFIX_BYTES], data[_PREFIX_BYTES:]
        explainer = None if headers else self._by_prefix.get(prefix)  # a header may name another schema
        if explainer is None:
            found = self._find(data, headers)
            if found is None:
                return data
            explainer, payload = found
            if not headers and isinstance(explainer.schema_id, int):
                self._by_prefix[prefix] = explainer
        return explainer.explained(self._value_of(explainer.parsed, payload), len(data), payload, _give_up)


def explain_first(records: Sequence[Record], keys: KnownSchemas, values: KnownSchemas) -> list[Record]:
    """Explain records up to the first that has a problem."""
    explained: list[Record] = []
    for record in records:
        try:
            key = None if record.key is None else keys.explained(record.key, record.headers)
            value = None if record.value is None else values.explained(record.value, record.headers)
        except NotAtOnce, InvalidValue:
            break
        explained.append(Record(record.offset, record.timestamp, key, value, record.headers))
    return explained
