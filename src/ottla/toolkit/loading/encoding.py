"""Encode the keys and values of `ottla produce` with schemas from a registry."""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, lru_cache, partial
from typing import Any, Final, cast

from ottla.client.registry.client import RegistryClient, load_shape, unless_missing
from ottla.client.registry.errors import RegistryError
from ottla.client.registry.model import Schema
from ottla.client.registry.pydantic_models.model_types import models_of
from ottla.client.registry.serializers import Encoding, RegistrySerializer, declaration_of
from ottla.common.inputs.doubts import Doubt, doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.schemas.json_text import shown
from ottla.common.schemas.model import ABSENT, InvalidValue, ParsedSchema, SchemaType
from ottla.common.schemas.shapes import Kind, Shape, shape_of
from ottla.common.schemas.wire import frame
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.cells import CellReader, Numbers, PointUsage
from ottla.toolkit.loading.csv_parser import QuotedEmpty
from ottla.toolkit.loading.json_input import field_at, load_line
from ottla.toolkit.loading.local_proto import LocalMessage
from ottla.toolkit.loading.options import Model, SchemaChoice
from ottla.toolkit.loading.schema_sources import model_schema, read_schema
from ottla.toolkit.manage.registry_calls import split_version, using
from ottla.toolkit.manage.schema_units import check_units
lazy from ottla.toolkit.loading.model_check import read_back, with_decimals

_UNDECLARED: Final = Shape(Kind.TEXT, is_optional=True)
_AS_JSON: Final = Numbers(".")
_MAX_MESSAGES: Final = 50

type Columns = Mapping[str, Sequence[str | None]]
"""The cells of some rows by the name of their column. None is null."""


class SchemaEncoder:
    """Encodes a topic's keys or values. Each method raises `ValueError` for input that does not match.

    `decode` inverts `encoding`. `schema` is its type and its parsed form. `rivals` are the other messages of a
    Protobuf schema, if the user has not chosen one. With `has_model`, `encoding` stores the instance of a Pydantic
    model, and `shape` marks each field that the model reads as a decimal.
    """

    def __init__(
        self,
        encoding: Callable[[Any], bytes],
        decode: Callable[[bytes], Any],
        schema: tuple[SchemaType, ParsedSchema],
        shape: Shape,
        decimal_mark: str | None,
        rivals: Sequence[Shape] = (),
        *,
        is_key: bool = False,
        has_model: bool = False,
    ) -> None:
        self.encoding, self.schema = encoding, schema
        self.is_scalar = bool(shape.kinds) and Kind.STRUCTURE not in shape.kinds
        """Whether the schema takes neither records nor arrays."""
        self._decode = decode
        self._rivals = rivals
        self._is_key = is_key
        self.has_model = has_model
        self._shape = shape
        self._decimal_mark = decimal_mark
        self._points: dict[str | None, PointUsage] = {}
        self._by_spelling = {_spelling(name): name for name in shape.fields}
        self._reader = cache(self._new_reader)
        self._whole = self._reader(None, Numbers(decimal_mark))
        self._is_timestamp = bool(shape.kinds & (Kind.MILLISECONDS | Kind.MICROSECONDS)) and not self._whole.takes_text

    def as_json(self, data: bytes) -> str | None:
        """Return what a consumer would decode, or None for bytes that this encoder has not written."""
        with suppress(InvalidValue):
            return json.dumps(self._decode(data), ensure_ascii=False, separators=(",", ":"))
        return None

    def from_json(self, text: str) -> bytes:
        """Encode a JSON document."""
        value = load_line(text)
        if self._rivals and isinstance(value, dict):
            self._check_rivals(value)
        return self.encoding(value)

    def from_text(self, text: str) -> bytes:
        """Encode a JSON document. For a schema that takes a string, a date or a number, quotes are optional."""
        is_quoted = len(text) > 1 and text[0] == text[-1] == '"'
        is_null = text == "null" and self._whole.takes_null
        is_stored_time = self._is_timestamp and text.isascii() and text.isdecimal()  # unlike a cell, any number will do
        is_json = is_quoted or is_null or is_stored_time or not self.is_scalar
        return self.from_json(text) if is_json else self.from_cell(text)

    def from_cell(self, text: str) -> bytes:
        """Encode one cell as the whole key or value."""
        return self.encoding(self._convert(text, self._whole, None))

    def from_literal(self, text: str) -> bytes:
        """Encode a JSON number or boolean as a cell. Its decimal mark is a point, whichever the user chose."""
        return self.encoding(self._convert(text, self._reader(None, _AS_JSON), None))

    def from_columns(self, columns: Columns, separator: str) -> list[bytes]:
        """Encode rows as records whose fields are the cells. After an error, the rows may be passed again in parts."""
        points = dict(self._points)
        try:
            return self._encode_rows(columns, Numbers(self._decimal_mark, separator))
        except ValueError, Doubt:
            self._points = points
            raise

    def key_text(self, column: str, text: str, separator: str | None) -> str:
        """Return how a key spells a cell of this column. Without a `separator`, the text is from a JSON document."""
        numbers = _AS_JSON if separator is None else Numbers(self._decimal_mark, separator)
        return self._reader(self._field_or_whole(column), numbers).key_text(text)

    def stored_fields(self, data: bytes, names: Iterable[str]) -> dict[str, Any]:
        """Return what a model has stored in the fields that these columns or paths name, as far as it has them."""
        document = load_line(data[len(frame(0, b"")) :].decode(), verbatim=True) if self.has_model else None
        fields = {}
        for name in names:
            with suppress(ValueError):
                fields[name] = field_at(document, self._field_or_whole(name) or name)
        return fields

    def keeps_text(self, column: str) -> bool:
        """Return whether a column's cells are stored as they are spelled."""
        return self._reader(self._field_or_whole(column), _AS_JSON).shape.kinds & ~Kind.NULL in (Kind.TEXT, Kind(0))

    def _encode_rows(self, columns: Columns, numbers: Numbers) -> list[bytes]:
        if not columns:
            raise ValueError("no column is left for the value")
        if self.is_scalar and len(columns) == 1:
            (cells,) = columns.values()
            reader = self._reader(None, numbers)
            return [self.encoding(self._whole_value(cell, reader)) for cell in cells]
        if self._rivals:
            self._check_rivals(columns)
        fields: dict[str, Sequence[Any]] = {}
        column_of: dict[str, str] = {}
        for column, cells in columns.items():
            name = self._field_of(column)
            if column_of.setdefault(name, column) != column:
                raise ValueError(
                    f"the columns {shown(column_of[name])} and {shown(column)} both match the field {name}"
                )
            try:
                fields[name] = self._column_values(cells, self._reader(name, numbers), column)
            except ValueError as error:
                raise ValueError(f"column {shown(column)}: {error}") from None
        if isinstance(self.encoding, Encoding) and (payloads := self.schema[1].encode_columns(fields)) is not None:
            return list(map(frame(self.encoding.schema_id, b"").__add__, payloads))
        records = (zip(fields, row, strict=True) for row in zip(*fields.values(), strict=True))
        return [self.encoding({name: value for name, value in pairs if value is not ABSENT}) for pairs in records]

    def _whole_value(self, cell: str | None, reader: CellReader) -> Any:
        if reader.takes_null and not _has_value(cell, reader):
            return None
        return self._convert(cell or "", reader, None)

    def _column_values(self, cells: Sequence[str | None], reader: CellReader, column: str) -> Sequence[Any]:
        filled = cast(Sequence[str], cells) if all(cells) else list(filter(None, cells))
        plain = None if self._is_key else reader.plain_column(filled)
        if plain is None:
            return [self._field_value(cell, reader, column) for cell in cells]
        if len(filled) == len(cells):
            return plain
        values = iter(plain)
        return [next(values) if cell else self._field_value(cell, reader, column) for cell in cells]

    def _field_value(self, cell: str | None, reader: CellReader, column: str) -> Any:
        if cell is not None and _has_value(cell, reader):
            return self._convert(cell, reader, column)
        if reader.takes_null:
            return None
        if reader.shape.is_optional:
            return ABSENT
        if cell is None or not reader.takes_text:
            raise ValueError("the cell is empty, but the field has no default and cannot be null")
        return self._convert("", reader, column)

    def _convert(self, text: str, reader: CellReader, column: str | None) -> Any:
        try:
            value = reader.convert(text)
            if reader.has_contested_point(text):
                usage = self._points[column] = self._points.get(column, PointUsage()).after(text.strip())
                if usage.problem:
                    raise Doubt(usage.problem, value=value)
        except Doubt as found:
            place = "" if column is None else f"column {shown(column)}: "
            doubt(f"{place}{found}", place or "cells", name=Mistake.CHANGED_VALUE)
            value = found.value
        if self._is_key and self.schema[0] is SchemaType.JSON and isinstance(value, float):
            return load_line(reader.key_text(text))  # JSON would store 7 and 7.0 as two keys
        return value

    def _new_reader(self, name: str | None, numbers: Numbers) -> CellReader:
        """Return the reader for a field, or for the whole value if `name` is None."""
        shape = self._shape if name is None else self._shape.fields.get(name, _UNDECLARED)
        is_json = self.schema[0] is SchemaType.JSON and shape is not _UNDECLARED
        has_title = self._shape.name is not None
        return CellReader(shape, numbers, is_json=is_json, has_model=has_title, knows_decimals=self.has_model)

    def _check_rivals(self, names: Iterable[str]) -> None:
        """Doubt the choice of the first message, if the first record would fit another one."""
        given = set(map(_spelling, names))
        fitting = [rival.name for rival in self._rivals if given <= set(map(_spelling, rival.fields))]
        if fitting:
            doubt(
                f"values are written as the schema's first message, {self._shape.name}, but they have the fields of "
                f"{fitting[0]}; name the intended one with --message",
                name=Mistake.WRONG_SCHEMA,
            )
        self._rivals = ()

    def _field_or_whole(self, column: str) -> str | None:
        if self.is_scalar:
            return None
        return column if column in self._shape.fields else self._by_spelling.get(_spelling(column), column)

    def _field_of(self, column: str) -> str:
        fields = self._shape.fields
        name = column if column in fields else self._by_spelling.get(_spelling(column))
        if name is None and not self._shape.is_open:
            listed = ", ".join(list(fields)[:50])
            raise ValueError(
                f"the schema has no field for the column {shown(column)}; use --drop-column, or one of {listed}"
            )
        return name or column


def _has_value(cell: str | None, reader: CellReader) -> bool:
    if reader.takes_text:
        return bool(cell) or isinstance(cell, QuotedEmpty)
    return bool(cell and cell.strip())


@lru_cache(maxsize=4096)
def _spelling(name: str) -> str:
    """The header `Order ID` matches the field `order_id` or `orderId`."""
    return "".join(filter(str.isalnum, name)).casefold() or name


class NoSchema(Refused):
    """The subject that the options select does not exist."""


async def load_encoder(
    registry: RegistryClient, topic: str, name: str, choice: SchemaChoice, decimal_mark: str | None, *, registers: bool
) -> SchemaEncoder:
    """Find the schema for "key" or "value". A new one is registered or, without `registers`, only checked.

    Raises `Refused`.
    """
    async with using(registry):
        return await _load_encoder(registry, topic, choice, decimal_mark, is_key=name == "key", registers=registers)


async def _load_encoder(
    registry: RegistryClient,
    topic: str,
    choice: SchemaChoice,
    decimal_mark: str | None,
    *,
    is_key: bool,
    registers: bool,
) -> SchemaEncoder:
    subject, version = split_version(choice.subject or f"{topic}-{'key' if is_key else 'value'}")
    source = choice.file
    if source is not None and version is not None:
        raise Refused(f"{choice.subject} names a version, so it cannot be used with a schema file or a model")
    schema: Schema | None
    if isinstance(source, Model):
        schema = await model_schema(registry, subject, source, registers=registers)
        choice = choice._replace(message=declaration_of(source.name, source.value).message or choice.message)
    else:
        schema = None if source is None else read_schema(source, choice.kind)
    if schema is not None:
        await check_units(registry, subject, schema)
    serializer = RegistrySerializer(
        registry, schema, subject=subject, version=version, message=choice.message, from_json=True
    )
    try:
        if schema is None or registers:
            encoding = await serializer.prepare(topic, is_key=is_key)
        else:
            encoding = await _unregistered_encoding(registry, subject, schema, choice.message)
    except RegistryError as error:
        if not error.is_not_found or schema is not None:
            raise
        flag = "--key-schema" if is_key else "--schema"
        raise NoSchema(
            f"{str(error).rstrip('.')}; see `ottla schemas list`, or register one with {flag} FILE"
        ) from None
    if choice.message is not None and encoding.schema.type is not SchemaType.PROTOBUF:
        raise Refused(f"--message requires a Protobuf schema, but that of {subject} is {encoding.schema.type}")
    parsed = await registry.parse(encoding.schema, subject=subject)
    others = [] if choice.message or is_key else parsed.message_names(nested=False)[1:_MAX_MESSAGES]
    rivals = [await load_shape(registry, encoding.schema, subject, f".{name}") for name in others]
    shape = await load_shape(registry, encoding.schema, subject, choice.message)
    decode = partial(_decode, encoding.schema_id, parsed)
    has_model = False
    if isinstance(source, Model) and models_of(source.value):
        encoding = replace(encoding, encode=read_back(source, getattr(parsed, "record_name", None), encoding.encode))
        shape, has_model = with_decimals(source, shape), True
    typed = encoding.schema.type, parsed
    return SchemaEncoder(encoding, decode, typed, shape, decimal_mark, rivals, is_key=is_key, has_model=has_model)


async def _unregistered_encoding(
    registry: RegistryClient, subject: str, schema: Schema, message: str | None
) -> Encoding:
    """Return an encoding for a dry run. Raises `Refused` if the registry would not accept the schema."""
    parsed = await registry.parse(schema, subject=subject, registered=False)
    is_known = await unless_missing(registry.lookup(subject, schema)) is not None
    verdict = None if is_known else await unless_missing(registry.check(subject, schema))
    if verdict is not None and not verdict.is_compatible:
        raise Refused(f"the schema is not compatible with {subject}: {'; '.join(verdict.messages)}")
    return Encoding(subject, 0, schema, partial(parsed.encode, from_json=True, message=message))


def _decode(schema_id: int, parsed: ParsedSchema, data: bytes) -> Any:
    prefix = frame(schema_id, b"")
    if not data.startswith(prefix):
        raise InvalidValue("the data has another schema")
    return parsed.decode(data.removeprefix(prefix), as_json=True)


def local_encoders(messages: Mapping[str, LocalMessage], decimal_mark: str | None) -> dict[str, SchemaEncoder]:
    """Return an encoder for each message of a local `.proto` file."""
    return {
        name: SchemaEncoder(
            one.encode,
            one.decode,
            (one.source.type, one.parsed),
            shape_of(one.source, one.parsed, f".{one.name}"),
            decimal_mark,
        )
        for name, one in messages.items()
    }
