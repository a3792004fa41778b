"""Parse the JSON lines of `ottla consume --json` into records."""

from __future__ import annotations

import base64
import json
from collections.abc import Set
from dataclasses import dataclass
from typing import Any, Final

from ottla.cli.commands.produce.sending import InputRecord
from ottla.cli.common.options import MAX_PARTITIONS, MAX_TIMESTAMP_MS
from ottla.cli.common.output import Refused, warn
from ottla.model import NO_TIMESTAMP_MS
from ottla.records.record import Headers

_RECORD_FIELDS: Final = frozenset(
    {"key", "key_base64", "value", "value_base64", "headers", "timestamp_ms", "topic", "partition", "offset"}
)
_HEADER_FIELDS: Final = frozenset({"name", "value", "value_base64"})
_MAX_WARNED_FIELDS: Final = 20
_LIKELY_SECONDS: Final = range(10**9, 10**10)


@dataclass(slots=True)
class _Number:
    """A number as it was written; converting it to a float would change its digits."""

    text: str


# Objects are parsed as tuples of pairs, which keeps duplicate names.
_DECODER: Final = json.JSONDecoder(
    parse_float=_Number, parse_int=_Number, parse_constant=_Number, object_pairs_hook=tuple
)
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False)


class JsonParser:
    """Parses lines. `key` and `partition` are defaults, and `headers` precede each record's own.

    `encoded` names which of "key" and "value" get a schema, and so may come from `consume --decode`.
    """

    def __init__(
        self,
        key: bytes | None,
        headers: Headers,
        partition: int | None,
        *,
        keep_partition: bool,
        encoded: Set[str] = frozenset(),
    ) -> None:
        self._encoded = encoded
        self._known = _RECORD_FIELDS | {f"{name}_schema" for name in encoded}
        self._key = key
        self._headers = headers
        self._partition = partition
        self._keep_partition = keep_partition
        self._warned: set[str] = set()

    def parse(self, line: bytes, where: str) -> InputRecord | None:
        """Return the record, or None for a blank line. Raises `Refused` for an invalid one."""
        if not line.strip():
            return None
        try:
            return self._record(_DECODER.decode(line.decode()), where)
        except json.JSONDecodeError as error:
            reason = f"{error.msg} at column {error.colno}; expected one object per line"
        except UnicodeDecodeError:
            reason = "not UTF-8; set --encoding"
        except ValueError as error:
            reason = str(error)
        except RecursionError:
            reason = "nested too deeply"
        raise Refused(f"{where}: invalid JSON record ({reason})")

    def _record(self, parsed: object, where: str) -> InputRecord:
        fields = fields_of(parsed, "a record")
        if "value" not in fields and "value_base64" not in fields:  # a typo must not write a tombstone
            raise ValueError('it has no "value"; use null for a tombstone')
        self._warn_unknown(fields, self._known, where)
        for name in self._encoded:
            if f"{name}_schema" in fields and name in fields:
                fields[name] = compact(fields[name])  # a decoded string is a value, not the text of a document
        headers = fields.get("headers") or []
        if not isinstance(headers, list):
            raise ValueError('"headers" must be a list of {"name": ..., "value": ...}')
        partition = _integer(fields, "partition", 0, MAX_PARTITIONS) if self._keep_partition else None
        timestamp_ms = _integer(fields, "timestamp_ms", NO_TIMESTAMP_MS, MAX_TIMESTAMP_MS)
        if timestamp_ms is not None and timestamp_ms in _LIKELY_SECONDS and "timestamp_ms" not in self._warned:
            self._warned.add("timestamp_ms")
            warn(f"{where}: timestamp_ms {timestamp_ms} is in 1970, so retention may delete the record; is it seconds?")
        return InputRecord(
            where,
            _bytes(fields, "key") if "key" in fields or "key_base64" in fields else self._key,
            _bytes(fields, "value"),
            (*self._headers, *(self._header(header, where) for header in headers)),
            self._partition if partition is None else partition,
            None if timestamp_ms == NO_TIMESTAMP_MS else timestamp_ms,
        )

    def _header(self, parsed: object, where: str) -> tuple[str, bytes | None]:
        fields = fields_of(parsed, "a header")
        name = fields.get("name")
        if not isinstance(name, str):
            raise ValueError('the "name" of a header must be a string')
        name.encode()  # rejects lone surrogates, which JSON escapes allow
        self._warn_unknown(fields, _HEADER_FIELDS, where)
        return name, _bytes(fields, "value")

    def _warn_unknown(self, fields: dict[str, object], known: Set[str], where: str) -> None:
        unknown = fields.keys() - known - self._warned
        if unknown and len(self._warned) < _MAX_WARNED_FIELDS:
            self._warned |= unknown
            names = ", ".join(map(repr, sorted(unknown)[:_MAX_WARNED_FIELDS]))
            warn(f"{where}: ignoring unknown fields {names}; expected {', '.join(sorted(known))}")


def parse_exactly(data: bytes) -> object:
    """Parse JSON so that `compact` gives back the same numbers and fields. Raises `ValueError`."""
    return parse_json(_DECODER, data.decode())


def parse_json(decoder: json.JSONDecoder, text: str) -> Any:
    """Parse a key or value. Raises `ValueError`, with a message for the user."""
    try:
        return decoder.decode(text)
    except json.JSONDecodeError as error:
        line = f"line {error.lineno}, " * (error.lineno > 1)
        hint = "" if "\n" in text else "; each document must be alone on one line"
        raise ValueError(f"invalid JSON ({error.msg} at {line}column {error.colno}){hint}") from None
    except RecursionError:
        raise ValueError("invalid JSON (nested too deeply)") from None


def fields_of(parsed: object, what: str) -> dict[str, object]:
    """Return the fields of a parsed object. Raises `ValueError` for any other value, or a duplicate name."""
    if not isinstance(parsed, tuple):
        raise ValueError(f"{what} must be an object")
    fields: dict[str, object] = {}
    for name, value in parsed:
        if name in fields:
            raise ValueError(f'duplicate field "{name}"')
        fields[name] = value
    return fields


def _integer(fields: dict[str, object], name: str, minimum: int, maximum: int) -> int | None:
    value = fields.get(name)
    if value is None:
        return None
    if (
        isinstance(value, _Number)
        and value.text.removeprefix("-").isdecimal()
        and minimum <= int(value.text) <= maximum
    ):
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


def compact(value: object) -> str:
    """Print what `parse_exactly` returns, or a part of it."""
    if isinstance(value, _Number):
        return value.text
    if isinstance(value, list):
        return "[" + ",".join([compact(item) for item in value]) + "]"
    if isinstance(value, tuple):
        return "{" + ",".join([f"{compact(name)}:{compact(item)}" for name, item in value]) + "}"
    return _ENCODER.encode(value)
