"""Make a record's key and value from a JSON document or a row of CSV, with or without schemas."""

import math
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from itertools import compress
from json.encoder import encode_basestring
from typing import TYPE_CHECKING

from ottla.common.inputs.doubts import Doubt
from ottla.common.records.record import Headers
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.input_record import InputRecord, InputRun
lazy from ottla.common.schemas.json_text import Number, bounded_number, compact, exact
lazy from ottla.common.schemas.wire import KEY_HEADER, VALUE_HEADER
lazy from ottla.toolkit.loading.cells import usual_number
lazy from ottla.toolkit.loading.csv_input import CsvRows
lazy from ottla.toolkit.loading.csv_parser import QuotedEmpty
lazy from ottla.toolkit.loading.json_input import DecodedRecord, field_at, load_line

if TYPE_CHECKING:
    from ottla.toolkit.loading.encoding import Columns, SchemaEncoder
    from ottla.toolkit.loading.replay import Replayer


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
            value, stored = record.value, {}
            if self.value_encoder is not None and value is not None and "value" not in decoded:
                value = _encode("value", self.value_encoder, value)
                stored = self.value_encoder.stored_fields(value, self.key_fields) if self.key_fields else {}
            if self.key_fields:
                record.key = self._key_of_document(record, stored, decoded)
            elif self.key_encoder is not None and record.key is not None and "key" not in decoded:
                record.key = _encode("key", self.key_encoder, record.key)
            record.value = value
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

    def apply_rows(
        self, rows: CsvRows, common: InputRecord, null: str | None, dropped: Sequence[str]
    ) -> Iterator[InputRun]:
        """Yield records like `common` whose values are the rows. Without a schema, each is a JSON object of strings.

        Rows are converted column by column. If that fails, each half is tried in turn, until the bad row is alone.
        """
        count = len(rows.numbers)
        try:
            run = self._run_of(rows, common, null, dropped)
        except (ValueError, Doubt) as error:
            if count == 1:
                raise _refused(rows.where(0), error) from None
        else:
            yield run
            return
        yield from self.apply_rows(rows.part(0, count // 2), common, null, dropped)
        yield from self.apply_rows(rows.part(count // 2, count), common, null, dropped)

    def _run_of(self, rows: CsvRows, common: InputRecord, null: str | None, dropped: Sequence[str]) -> InputRun:
        count = len(rows.numbers)
        columns: Columns = rows.columns
        if null is not None:
            columns = {name: [None if cell == null else cell for cell in cells] for name, cells in columns.items()}
        key = common.key
        if key is not None and self.key_encoder is not None:
            key = _encode("key", self.key_encoder, key)
        left_out = {_column(name, columns, "to drop") for name in dropped}
        kept = {name: cells for name, cells in columns.items() if name not in left_out}
        encoder = self.value_encoder
        if encoder is None:
            values = _json_objects({name: _with_nulls(cells) for name, cells in kept.items()}, count)
        else:
            values = encoder.from_columns(kept, rows.separator)
        keys = [key] * count
        if self.key_fields:
            keys = self._keys_of_rows(self._key_columns(columns, left_out, values, rows.separator), rows.separator)
        headers = _without(common.headers, self.encoded)
        return InputRun(rows.where, keys, [*values], [headers] * count, [common.partition] * count, [None] * count)

    def _key_columns(self, columns: Columns, left_out: Set[str], values: list[bytes], separator: str) -> Columns:
        """Return the parts of the keys. They come from the values if a model has stored those, or else from cells."""
        encoder, chosen = self.value_encoder, {}
        for name in self.key_fields:
            is_stored = encoder is not None and encoder.has_model and name.casefold() not in map(str.casefold, left_out)
            stored = [encoder.stored_fields(value, [name]) for value in values] if encoder and is_stored else [{}]
            if all(stored):
                parts = (self._key_part(name, None, fields) for fields in stored)
                chosen[name] = [part if isinstance(part, str | None) else compact(part) for part in parts]
            else:
                chosen[name] = self._key_cells(name, list(columns[_column(name, columns, "for the key")]), separator)
        return chosen

    def _keys_of_rows(self, chosen: Columns, separator: str) -> list[bytes | None]:
        """A row whose key cells are all empty has no key."""
        has_key = list(map(any, zip(*chosen.values(), strict=True)))
        parts = {name: list(compress(cells, has_key)) for name, cells in chosen.items()}
        if self.key_encoder is not None:
            encoded = self.key_encoder.from_columns(parts, separator) if any(has_key) else []
        elif len(parts) > 1:
            encoded = _json_objects(parts, sum(has_key))
        else:
            (cells,) = parts.values()
            encoded = [str(cell).encode() for cell in cells]
        keys = iter(encoded)
        return [next(keys) if is_keyed else None for is_keyed in has_key]

    def _key_cells(self, name: str, cells: list[str | None], separator: str | None) -> list[str | None]:
        """Spell a key's text as the value's field reads it, or `7` and `7.0` would be two keys for one id."""
        encoder = self.value_encoder
        if encoder is None or (self.key_encoder is not None and not self.key_encoder.keeps_text(name)):
            return cells  # a key's own schema converts it
        return [cell and encoder.key_text(name, cell, separator) for cell in cells]

    def _key_part(self, path: str, document: object, stored: Mapping[str, object]) -> object:
        """Like `_key_cells`, for a field of a JSON document. What a model has `stored` has its spelling already."""
        part = stored[path] if path in stored else field_at(document, path)
        if isinstance(part, Number) and self.encoded and math.isfinite(part):
            return Number(usual_number(exact(bounded_number(part.text))))
        return self._key_cells(path, [part], None)[0] if isinstance(part, str) and path not in stored else part

    def _key_of_document(
        self, record: InputRecord, stored: Mapping[str, object], decoded: Container[str]
    ) -> bytes | None:
        if record.value is None:  # a tombstone has no fields, but may have come with its key
            if record.key is None:
                raise ValueError("a null value has no field to take the key from")
            if self.key_encoder is None or "key" in decoded:
                return record.key
            return _encode("key", self.key_encoder, record.key)
        document = load_line(record.value.decode(), verbatim=True)
        names = [path.rpartition(".")[2] for path in self.key_fields]
        chosen = {
            name if names.count(name) == 1 else path: self._key_part(path, document, stored)
            for name, path in zip(names, self.key_fields, strict=True)
        }
        first = next(iter(chosen.values()))
        if len(chosen) == 1 and first is None:
            return None
        is_bare = len(chosen) == 1 and (not self.key_encoder or self.key_encoder.is_scalar or isinstance(first, dict))
        text = compact(chosen) if not is_bare else first if isinstance(first, str) else compact(first)
        if self.key_encoder is None:
            return text.encode()
        if not self.key_encoder.is_scalar:
            return self.key_encoder.from_json(text)
        return self.key_encoder.from_cell(text) if isinstance(first, str) else self.key_encoder.from_literal(text)

    def _without_schema_headers(self, record: InputRecord) -> InputRecord:
        if record.headers:
            record.headers = _without(record.headers, self.encoded)
        return record


def _with_nulls(cells: Sequence[str | None]) -> Sequence[str | None]:
    """An empty cell is null, as in an export, unless it is written as `""`."""
    return cells if all(cells) else [cell if cell or isinstance(cell, QuotedEmpty) else None for cell in cells]


def _json_objects(columns: Columns, count: int) -> list[bytes]:
    """Return each row as a JSON object of strings."""
    template = "{" + ",".join(encode_basestring(name).replace("%", "%%") + ":%s" for name in columns) + "}"
    texts = [["null" if cell is None else encode_basestring(cell) for cell in cells] for cells in columns.values()]
    return [(template % row).encode() for row in zip(*texts, strict=True)] if columns else [b"{}"] * count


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


def _column(name: str, cells: Columns, purpose: str) -> str:
    if name in cells:
        return name
    matches = [column for column in cells if column.casefold() == name.casefold()]
    if len(matches) != 1:
        raise ValueError(f"there is no column {name!r} {purpose}; the header has {', '.join(list(cells)[:50])}")
    return matches[0]
