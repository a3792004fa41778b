"""Make a record's key and value from a JSON document or a row of CSV, with or without schemas."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from ottla.cli.commands.produce.json_input import compact, fields_of, parse_exactly
from ottla.cli.commands.produce.sending import InputRecord
from ottla.cli.common.output import Refused

if TYPE_CHECKING:
    from ottla.cli.commands.produce.csv_input import Row
    from ottla.cli.commands.produce.encoding import SchemaEncoder

_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


@dataclass(frozen=True, slots=True)
class Conversion:
    """The fields that make up the key, and the schemas. Each method raises `Refused` for input that does not fit."""

    key_fields: Sequence[str] = ()
    key_encoder: SchemaEncoder | None = None
    value_encoder: SchemaEncoder | None = None

    @property
    def reads_values(self) -> bool:
        """Whether values must be JSON, so that a blank line is no record."""
        return bool(self.key_fields) or self.value_encoder is not None

    @property
    def encoded(self) -> set[str]:
        """Which of "key" and "value" have a schema."""
        return {name for name, encoder in (("key", self.key_encoder), ("value", self.value_encoder)) if encoder}

    def apply(self, record: InputRecord) -> InputRecord:
        """Convert a record whose key and value are text."""
        try:
            if self.key_fields:
                record.key = self._key_of_document(record)
            elif self.key_encoder is not None and record.key is not None:
                record.key = _encode("key", self.key_encoder, record.key)
            if self.value_encoder is not None and record.value is not None:
                record.value = _encode("value", self.value_encoder, record.value)
        except (ValueError, RecursionError) as error:
            raise _refused(record.where, error) from None
        return self._without_schema_headers(record)

    def apply_row(self, row: Row, record: InputRecord, null: str | None) -> InputRecord:
        """Give a record the row as its value. Without a schema, that is a JSON object of strings."""
        cells = {name: None if text == null else text for name, text in row.cells.items()}
        try:
            if self.key_fields:
                record.key = self._key_of_row(cells, row.separator)
            elif self.key_encoder is not None and record.key is not None:
                record.key = _encode("key", self.key_encoder, record.key)
            for name in {_column(name, cells, "to drop") for name in row.dropped}:
                del cells[name]
            encoder = self.value_encoder
            record.value = (
                _ENCODER.encode(cells).encode() if encoder is None else encoder.from_row(cells, row.separator)
            )
        except ValueError as error:
            raise _refused(record.where, error) from None
        return self._without_schema_headers(record)

    def _key_of_row(self, cells: dict[str, str | None], separator: str) -> bytes | None:
        chosen = {name: cells[_column(name, cells, "for the key")] for name in self.key_fields}
        if not any(chosen.values()):
            return None
        if self.key_encoder is not None:
            return self.key_encoder.from_row(chosen, separator)
        return (_ENCODER.encode(chosen) if len(chosen) > 1 else str(*chosen.values())).encode()

    def _key_of_document(self, record: InputRecord) -> bytes | None:
        if record.value is None:  # a tombstone has no fields, but may have come with its key
            if record.key is None:
                raise ValueError("a null value has no field to take the key from")
            return record.key if self.key_encoder is None else _encode("key", self.key_encoder, record.key)
        document = parse_exactly(record.value)
        names = [path.rpartition(".")[2] for path in self.key_fields]
        chosen = tuple(
            (name if names.count(name) == 1 else path, _field(document, path))
            for name, path in zip(names, self.key_fields, strict=True)
        )
        first = chosen[0][1]
        if len(chosen) == 1 and first is None:
            return None
        is_bare = len(chosen) == 1 and (not self.key_encoder or self.key_encoder.is_scalar or isinstance(first, tuple))
        text = compact(chosen) if not is_bare else first if isinstance(first, str) else compact(first)
        if self.key_encoder is None:
            return text.encode()
        return self.key_encoder.from_cell(text, ",") if self.key_encoder.is_scalar else self.key_encoder.from_json(text)

    def _without_schema_headers(self, record: InputRecord) -> InputRecord:
        """A copied header that names the former schema would take precedence over the new prefix."""
        if record.headers and (self.key_encoder or self.value_encoder):
            from ottla.schemas.wire import KEY_HEADER, VALUE_HEADER

            stale = (self.key_encoder and KEY_HEADER, self.value_encoder and VALUE_HEADER)
            record.headers = tuple(header for header in record.headers if header[0] not in stale)
        return record


def _encode(name: str, encoder: SchemaEncoder, data: bytes) -> bytes:
    text = data.decode()
    try:
        return encoder.from_text(text)
    except ValueError as error:
        raise ValueError(f"the {name} does not match its schema: {error}") from None


def _refused(where: str, error: Exception) -> Refused:
    return Refused(f"{where}: {'not UTF-8; set --encoding' if isinstance(error, UnicodeDecodeError) else error}")


def _column(name: str, cells: dict[str, str | None], purpose: str) -> str:
    if name in cells:
        return name
    matches = [column for column in cells if column.casefold() == name.casefold()]
    if len(matches) != 1:
        raise ValueError(f"there is no column {name!r} {purpose}; the header has {', '.join(list(cells)[:50])}")
    return matches[0]


def _field(document: object, path: str) -> object:
    """Return a field by its name or, failing that, by a path such as `customer.id`."""
    fields = fields_of(document, "with --key-field, the value")
    while path not in fields:
        step, _, rest = path.partition(".")
        if not (rest and isinstance(fields.get(step), tuple)):
            raise ValueError(f"there is no field {path!r} for the key; found {', '.join(list(fields)[:50]) or 'none'}")
        fields, path = fields_of(fields[step], step), rest
    return fields[path]
