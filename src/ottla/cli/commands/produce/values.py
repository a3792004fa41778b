"""Make a record's key and value from a JSON document or a row of CSV, with or without schemas."""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from ottla.cli.commands.produce.input_record import InputRecord
from ottla.cli.commands.produce.json_input import DecodedRecord, fields_of, load_line
from ottla.cli.common.output import Refused
from ottla.inputs.doubts import Doubt, doubt, only_warning
from ottla.records.record import Headers
from ottla.schemas.json_text import Number, compact, shown
from ottla.schemas.wire import KEY_HEADER, VALUE_HEADER

if TYPE_CHECKING:
    from ottla.cli.commands.produce.csv_input import CsvRow
    from ottla.cli.commands.produce.encoding import SchemaEncoder
    from ottla.cli.commands.produce.replay import Replayer

_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


@dataclass(frozen=True, slots=True)
class Conversion:
    """The fields that make up the key, and the schemas. Each method raises `Refused` for input that does not fit.

    `missing` has the reason why "key" or "value" can be encoded only if the input names its schema. `local` names
    those whose encoder is that of --proto.
    """

    key_fields: Sequence[str] = ()
    key_encoder: SchemaEncoder | None = None
    value_encoder: SchemaEncoder | None = None
    replayer: Replayer | None = None
    missing: Mapping[str, str] = field(default_factory=dict)
    local: Set[str] = frozenset()

    @property
    def reads_values(self) -> bool:
        """Whether values must be JSON, so that a blank line is no record."""
        return bool(self.key_fields) or self.value_encoder is not None

    @property
    def encoded(self) -> set[str]:
        """Which of "key" and "value" have a schema."""
        encoders = {"key": self.key_encoder, "value": self.value_encoder}
        return {name for name, encoder in encoders.items() if encoder or name in self.missing}

    def apply(self, record: InputRecord, decoded: Container[str] = ()) -> InputRecord:
        """Convert a record whose key and value are text, except for those that are `decoded`."""
        try:
            if self.key_fields:
                record.key = self._key_of_document(record, decoded)
            elif self.key_encoder is not None and record.key is not None and "key" not in decoded:
                record.key = _encode("key", self.key_encoder, record.key)
            if self.value_encoder is not None and record.value is not None and "value" not in decoded:
                record.value = _encode("value", self.value_encoder, record.value)
        except (ValueError, RecursionError, Doubt) as error:
            raise _refused(record.where, error) from None
        return self._without_schema_headers(record)

    async def replay(self, record: DecodedRecord) -> InputRecord:
        """Like `apply`, but what names its schema is encoded with that."""
        schemas = dict(record.schemas)
        if self.key_fields and record.value is not None:
            schemas.pop("key", None)
        self.apply(record, schemas)
        for name, reason in self.missing.items():
            if name not in schemas and getattr(record, name) is not None:
                raise Refused(f"{record.where}: {reason}")
        for name, writer in schemas.items():
            assert self.replayer is not None
            try:
                data, header = await self.replayer.encode(name, getattr(record, name).decode(), writer)
            except ValueError as error:
                raise Refused(f"{record.where}: the {name} does not match its schema: {error}") from None
            except (Refused, Doubt) as error:
                raise type(error)(f"{record.where}: {error}") from None
            setattr(record, name, data)
            record.headers = (*_without(record.headers, [name]), *([header] if header else []))
        return record

    def apply_row(self, row: CsvRow, record: InputRecord, null: str | None) -> InputRecord:
        """Give a record the row as its value. Without a schema, that is a JSON object of strings."""
        cells = {name: None if text == null else text for name, text in row.cells.items()}
        try:
            if self.key_fields:
                record.key = self._key_of_row(cells, row.separator, record.where)
            elif self.key_encoder is not None and record.key is not None:
                record.key = _encode("key", self.key_encoder, record.key)
            for name in {_column(name, cells, "to drop") for name in row.dropped}:
                del cells[name]
            encoder = self.value_encoder
            record.value = (
                _ENCODER.encode(cells).encode() if encoder is None else encoder.from_row(cells, row.separator)
            )
        except (ValueError, Doubt) as error:
            raise _refused(record.where, error) from None
        return self._without_schema_headers(record)

    def _key_of_row(self, cells: dict[str, str | None], separator: str, where: str) -> bytes | None:
        chosen = {name: cells[_column(name, cells, "for the key")] for name in self.key_fields}
        if not any(chosen.values()):
            return None
        for name, text in chosen.items():
            if text:
                self._warn_of_respelled_key(where, name, text, separator)
        if self.key_encoder is not None:
            return self.key_encoder.from_row(chosen, separator)
        return (_ENCODER.encode(chosen) if len(chosen) > 1 else str(*chosen.values())).encode()

    def _key_of_document(self, record: InputRecord, decoded: Container[str]) -> bytes | None:
        if record.value is None:  # a tombstone has no fields, but may have come with its key
            if record.key is None:
                raise ValueError("a null value has no field to take the key from")
            if self.key_encoder is None or "key" in decoded:
                return record.key
            return _encode("key", self.key_encoder, record.key)
        document = load_line(record.value.decode(), verbatim=True)
        names = [path.rpartition(".")[2] for path in self.key_fields]
        chosen = {
            name if names.count(name) == 1 else path: _field(document, path)
            for name, path in zip(names, self.key_fields, strict=True)
        }
        first = next(iter(chosen.values()))
        if len(chosen) == 1 and first is None:
            return None
        for path, part in zip(self.key_fields, chosen.values(), strict=False):
            if isinstance(part, Number):
                self._warn_of_respelled_key(record.where, path, part.text, separator=None)
        is_bare = len(chosen) == 1 and (not self.key_encoder or self.key_encoder.is_scalar or isinstance(first, dict))
        text = compact(chosen) if not is_bare else first if isinstance(first, str) else compact(first)
        if self.key_encoder is None:
            return text.encode()
        if not self.key_encoder.is_scalar:
            return self.key_encoder.from_json(text)
        return self.key_encoder.from_cell(text, ",") if isinstance(first, str) else self.key_encoder.from_literal(text)

    def _warn_of_respelled_key(self, where: str, name: str, text: str, separator: str | None) -> None:
        """Warn if the value gets the integer 7 from a cell such as `7.0`, while the key keeps the cell's text.

        The id then has two keys, which may be in different partitions. But rewriting the key would move the records of
        every script that has always sent `7.0`.
        """
        if text.isdecimal() and not text.startswith("0"):  # the usual id, which is not worth converting twice
            return
        if self.value_encoder is None or (self.key_encoder is not None and not self.key_encoder.keeps_text(name)):
            return
        number = self.value_encoder.integer_of(name, text, separator)
        if number is None or str(number) == text:
            return
        with only_warning():
            doubt(
                f"{where}: {shown(name)} becomes {shown(number)} in the value, but stays {shown(text)} in the key, "
                f"so one id can get two keys; write it as {shown(number)} (in pandas, use the type Int64)",
                "respelled key",
            )

    def _without_schema_headers(self, record: InputRecord) -> InputRecord:
        if record.headers:
            record.headers = _without(record.headers, self.encoded)
        return record


def _without(headers: Headers, names: Iterable[str]) -> Headers:
    """Drop the headers that name the former schema of "key" or "value", which would override the new prefix."""
    stale = [KEY_HEADER if name == "key" else VALUE_HEADER for name in names]
    return tuple(header for header in headers if header[0] not in stale)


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
        if not (rest and isinstance(fields.get(step), dict)):
            raise ValueError(f"there is no field {path!r} for the key; found {', '.join(list(fields)[:50]) or 'none'}")
        fields, path = fields_of(fields[step], step), rest
    return fields[path]
