"""Encode the keys and values of `ottla produce` with schemas from a registry."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from ottla.cli.commands.produce.cells import Numbers, PointUsage, convert, has_contested_point, respelled_number
from ottla.cli.commands.produce.csv_input import QuotedEmpty
from ottla.cli.commands.produce.json_input import load_line
from ottla.cli.commands.produce.options import SchemaChoice
from ottla.cli.common.local_proto import load_messages
from ottla.cli.common.options import ProtoOptions
from ottla.cli.common.output import Refused
from ottla.cli.common.schema_registry import read_schema, split_version, using
from ottla.client.registry.client import RegistryClient, load_shape
from ottla.client.registry.errors import RegistryError
from ottla.client.registry.serializers import RegistrySerializer
from ottla.inputs.doubts import Doubt, doubt, only_warning
from ottla.schemas.json_text import is_numeral, shown
from ottla.schemas.model import ParsedSchema, SchemaType
from ottla.schemas.shapes import Kind, Shape, shape_of

_UNDECLARED: Final = Shape(Kind.TEXT, is_optional=True)


class SchemaEncoder:
    """Encodes a topic's keys or values. Each method raises `ValueError` for input that does not match.

    `problem` is a doubt to report when the schema is first used. `schema` is its type and its parsed form.
    """

    def __init__(
        self,
        encoding: Callable[[Any], bytes],
        schema: tuple[SchemaType, ParsedSchema],
        shape: Shape,
        decimal_mark: str | None,
        problem: str = "",
        *,
        is_key: bool = False,
    ) -> None:
        self.encoding, self.schema = encoding, schema
        self._problem = problem
        self._is_key = is_key
        self._shape = shape
        self._numbers = Numbers(decimal_mark)
        self._points: defaultdict[str | None, PointUsage] = defaultdict(PointUsage)
        self._by_spelling = {_spelling(name): name for name in shape.fields}
        self._is_timestamp = bool(shape.kinds & (Kind.MILLISECONDS | Kind.MICROSECONDS)) and not _takes_text(shape)

    @property
    def is_scalar(self) -> bool:
        """Whether the schema takes neither records nor arrays."""
        return bool(self._shape.kinds) and Kind.STRUCTURE not in self._shape.kinds

    def from_json(self, text: str) -> bytes:
        """Encode a JSON document."""
        return self._encode(load_line(text))

    def from_text(self, text: str) -> bytes:
        """Encode a JSON document. For a schema that takes a string, a date or a number, quotes are optional."""
        is_quoted = len(text) > 1 and text[0] == text[-1] == '"'
        is_null = text == "null" and Kind.NULL in self._shape.kinds
        is_stored_time = self._is_timestamp and text.isascii() and text.isdecimal()  # unlike a cell, any number will do
        is_json = is_quoted or is_null or is_stored_time or not self.is_scalar
        return self.from_json(text) if is_json else self.from_cell(text, ",")

    def from_cell(self, text: str, separator: str) -> bytes:
        """Encode one cell as the whole key or value."""
        return self._encode(self._convert(text, self._shape, self._numbers._replace(separator=separator)))

    def from_literal(self, text: str) -> bytes:
        """Encode a JSON number or boolean as a cell. Its decimal mark is a point, whichever the user chose."""
        return self._encode(self._convert(text, self._shape, Numbers(".")))

    def from_row(self, cells: Mapping[str, str | None], separator: str) -> bytes:
        """Encode a record whose fields are the cells. None is null."""
        if self.is_scalar and len(cells) == 1:
            (cell,) = cells.values()
            if not _has_value(cell, self._shape) and Kind.NULL in self._shape.kinds:
                return self._encode(None)
            return self.from_cell(cell or "", separator)
        numbers = self._numbers._replace(separator=separator)
        record: dict[str, Any] = {}
        columns: dict[str, str] = {}
        for column, text in cells.items():
            name = self._field_of(column)
            if columns.setdefault(name, column) != column:
                raise ValueError(f"the columns {shown(columns[name])} and {shown(column)} both match the field {name}")
            field = self._shape.fields.get(name) or _UNDECLARED
            try:
                if text is not None and _has_value(text, field):
                    record[name] = self._convert(text, field, numbers, column)
                elif Kind.NULL in field.kinds:
                    record[name] = None
                elif not field.is_optional:
                    if text is None or not _takes_text(field):
                        raise ValueError("the cell is empty, but the field has no default and cannot be null")
                    record[name] = ""
            except ValueError as error:
                raise ValueError(f"column {shown(column)}: {error}") from None
        return self._encode(record)

    def integer_of(self, column: str, text: str, separator: str | None) -> int | None:
        """Return what a cell becomes in an integer field, and None for any other field or an invalid cell.

        Without a `separator`, the text is a JSON number.
        """
        numbers = Numbers(".") if separator is None else self._numbers._replace(separator=separator)
        with suppress(ValueError, Doubt):
            shape = self._shape_of(column)
            if Kind.INTEGER in shape.kinds and type(value := convert(text, shape, numbers)) is int:
                return value
        return None

    def keeps_text(self, column: str) -> bool:
        """Return whether a column's cells can be stored as they are spelled."""
        return _takes_text(self._shape_of(column))

    def _shape_of(self, column: str) -> Shape:
        if self.is_scalar:
            return self._shape
        name = column if column in self._shape.fields else self._by_spelling.get(_spelling(column), column)
        return self._shape.fields.get(name, _UNDECLARED)

    def _convert(self, text: str, shape: Shape, numbers: Numbers, column: str | None = None) -> Any:
        try:
            value = convert(text, shape, numbers)
            if isinstance(value, str) and self.schema[0] is SchemaType.JSON and shape is not _UNDECLARED:
                value = self._decimal_text(value, shape, numbers.decimal_mark, column)
            if has_contested_point(text, shape.kinds, numbers) and (problem := self._points[column].add(text.strip())):
                raise Doubt(problem, value=value)
            return value
        except Doubt as found:
            place = _place(column)
            doubt(f"{place}{found}", place or "cells")
            return found.value

    def _decimal_text(self, text: str, shape: Shape, mark: str | None, column: str | None) -> str:
        """Return the string for a field of a JSON schema, which may stand for a Pydantic `Decimal`.

        The schema accepts `9,90`, but a `Decimal` reads only `9.90`. Where the text may be meant as it is, such as
        `192.168.100.200`, it is kept with a warning.
        """
        takes_numbers = Kind.NUMBER in shape.kinds
        if not (takes_numbers or "," in text) or is_numeral(text):
            return text
        plain = respelled_number(text, mark) if mark else respelled_number(text, ",") or respelled_number(text, ".")
        if plain is None:
            return text
        remedy = f"write it as {shown(plain)}" if mark else "write it like 1234.50"
        if not takes_numbers:
            remedy += " (the schema declares a string, so --decimal-mark does not apply)"
        elif self._is_key:
            remedy += " (keys are not rewritten)"
        elif mark is None:
            remedy = "set --decimal-mark"
        elif mark in text:
            return plain
        place = _place(column)
        problem = f"{place}{shown(text)} is stored as text, which a Decimal cannot read"
        with only_warning():
            doubt(f"{problem}; if it is a number, {remedy}", f"{place}text")
        return text

    def _encode(self, value: Any) -> bytes:
        if self._problem:
            doubt(self._problem)
        return self.encoding(value)

    def _field_of(self, column: str) -> str:
        fields = self._shape.fields
        name = column if column in fields else self._by_spelling.get(_spelling(column))
        if name is None and not self._shape.is_open:
            listed = ", ".join(list(fields)[:50])
            raise ValueError(
                f"the schema has no field for the column {shown(column)}; use --drop-column, or one of {listed}"
            )
        return name or column


def _place(column: str | None) -> str:
    return "" if column is None else f"column {shown(column)}: "


def _takes_text(shape: Shape) -> bool:
    return Kind.TEXT in shape.kinds or not shape.kinds


def _has_value(cell: str | None, shape: Shape) -> bool:
    if _takes_text(shape):
        return bool(cell) or isinstance(cell, QuotedEmpty)
    return bool(cell and cell.strip())


@lru_cache(maxsize=4096)
def _spelling(name: str) -> str:
    """The header `Order ID` matches the field `order_id` or `orderId`."""
    return "".join(filter(str.isalnum, name)).casefold() or name


class NoSchema(Refused):
    """The subject that the options select does not exist."""


async def load_encoder(
    registry: RegistryClient, topic: str, name: str, choice: SchemaChoice, decimal_mark: str | None
) -> SchemaEncoder:
    """Register or find the schema for "key" or "value". Raises `Refused`."""
    async with using(registry):
        return await _load_encoder(registry, topic, choice, decimal_mark, is_key=name == "key")


async def _load_encoder(
    registry: RegistryClient, topic: str, choice: SchemaChoice, decimal_mark: str | None, *, is_key: bool
) -> SchemaEncoder:
    subject, version = split_version(choice.subject or f"{topic}-{'key' if is_key else 'value'}")
    schema = None if choice.file is None else read_schema(choice.file, choice.kind)
    if schema is not None and version is not None:
        raise Refused(f"{choice.subject} names a version, so it cannot be used with a schema file")
    serializer = RegistrySerializer(
        registry, schema, subject=subject, version=version, message=choice.message, from_json=True
    )
    try:
        encoding = await serializer.prepare(topic, is_key=is_key)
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
    names, problem = parsed.message_names(nested=False), ""
    if choice.message is None and len(names) > 1 and not is_key:
        problem = f"{subject} declares {len(names)} messages, and values are written as the first, {names[0]}"
        problem += "; name the intended one with --message"
    shape = await load_shape(registry, encoding.schema, subject, choice.message)
    return SchemaEncoder(encoding, (encoding.schema.type, parsed), shape, decimal_mark, problem, is_key=is_key)


def local_encoders(proto: ProtoOptions, decimal_mark: str | None) -> dict[str, SchemaEncoder]:
    """Return the encoders that --proto selects for "key" and "value". Raises `click.ClickException`."""
    return {
        name: SchemaEncoder(
            one.encode, (one.source.type, one.parsed), shape_of(one.source, one.parsed, f".{one.name}"), decimal_mark
        )
        for name, one in load_messages(proto).items()
    }
