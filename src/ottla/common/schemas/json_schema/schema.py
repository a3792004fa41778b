"""A JSON schema with its references resolved."""

import json
import math
from collections.abc import Callable, Mapping
from datetime import date, time
from decimal import Decimal
from functools import partial
from typing import Any, Final, Self
from uuid import UUID

from ottla.common.schemas.json_keys import refuse_merged_keys
from ottla.common.schemas.json_schema.formats import ConvertedText, mark_converted
from ottla.common.schemas.json_schema.inclusion import Inclusion
from ottla.common.schemas.json_schema.linker import link
from ottla.common.schemas.json_schema.nodes import Schema
from ottla.common.schemas.json_text import bounded_number, compact, dump, is_deeper, refuse_constant, shown
from ottla.common.schemas.limits import MAX_VALUE_DEPTH
from ottla.common.schemas.model import Incompatibility, InvalidValue, ParsedSchema, Source
lazy from ottla.common.schemas.json_schema.validation import validate

_TOO_DEEP: Final = f"the value is nested more than {MAX_VALUE_DEPTH} levels deep"
_json_of_scalar: Final = json.JSONEncoder(allow_nan=False).encode


class JsonSchema(ParsedSchema):
    def __init__(self, document: Any, root: Schema) -> None:
        self._document = document
        self.root = root
        title = document.get("title") if isinstance(document, dict) else None
        self.title = title if isinstance(title, str) else None
        is_union = self.title is not None and ("anyOf" in document or "oneOf" in document)
        self.record_name = None if is_union else self.title
        """The title, unless it names a choice among several kinds of record."""

    def printed(self, *, normalize: bool = False) -> str:
        return dump(self._document, lambda number: str(Decimal(number.text)), sort_keys=normalize)

    def incompatibilities(self, writer: Self, *, lenient: bool = False) -> list[Incompatibility]:
        strict = Inclusion(lenient=False).run(self.root, writer.root)
        return Inclusion(lenient=True).run(self.root, writer.root) if strict and lenient else strict

    def decode(self, payload: bytes, *, as_json: bool = False) -> Any:
        """JSON is readable without its schema, so it is not validated again."""
        return _read(payload, _finite)

    def encode(self, value: Any, *, from_json: bool = False, message: str | None = None) -> bytes:
        converted: list[object] = []
        try:
            text = compact(value, other=partial(_plain, converted))
            refuse_merged_keys(text)
            payload = text.encode(errors="backslashreplace")  # the escape of a lone surrogate
        except RecursionError:
            raise InvalidValue(_TOO_DEEP) from None
        except (TypeError, ValueError) as error:
            raise InvalidValue(f"the value cannot be written as JSON: {error}") from None
        document = _read(payload, bounded_number)  # as a consumer will see it
        texts: list[ConvertedText] = []
        validate(self.root, mark_converted(value, document, texts) if converted else document, len(payload))
        if any(text.has_missed_a_format for text in texts):
            # A format has decided between alternatives. A consumer that ignores formats must accept the value too.
            validate(self.root, document, len(payload))
        return payload


def parse(source: Source, *, registered: bool = False) -> JsonSchema:
    """Parse a JSON schema. A `registered` one may have malformed keywords, which are ignored."""
    return JsonSchema(*link(source, registered=registered))


def _read(payload: bytes, fraction: Callable[[str], float]) -> Any:
    try:
        text = str(payload, "utf-8-sig")
        value = json.loads(text, parse_float=fraction, parse_constant=refuse_constant)
    except RecursionError:
        raise InvalidValue(_TOO_DEEP) from None
    except ValueError as error:
        raise InvalidValue(f"the data is not valid JSON: {error}") from None
    if text.count("{") + text.count("[") > MAX_VALUE_DEPTH and is_deeper(value, MAX_VALUE_DEPTH):
        raise InvalidValue(_TOO_DEEP)
    return value


def _finite(text: str) -> float:
    number = float(text)
    if math.isinf(number):
        raise ValueError(f"the number {shown(text)} is out of range")
    return number


def _plain(converted: list[object], value: Any) -> str:
    """Return the JSON of a value that `compact` does not know. If that is text, add the value to `converted`."""
    if type(value) is float and math.isfinite(value):
        return repr(value)  # as the encoder prints it, only sooner
    if value is None or isinstance(value, int | float):
        return _json_of_scalar(value)
    if isinstance(value, Mapping):  # such as a frozendict
        return compact(dict(value), other=partial(_plain, converted))
    if isinstance(value, date | time | UUID):
        converted.append(value)
        return f'"{value if isinstance(value, UUID) else value.isoformat()}"'
    if isinstance(value, Decimal) and value.is_finite():
        return str(value)
    raise TypeError(f"{shown(value)} has no exact JSON form")
