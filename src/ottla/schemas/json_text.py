"""Reads and prints the JSON in which Avro and JSON schemas are written."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable
from json.encoder import encode_basestring
from typing import Any, Final, NoReturn, Self

from ottla.schemas.limits import MAX_DEPTH
from ottla.schemas.model import InvalidSchema

# Unterminated strings and comments match too, so that no text is scanned twice.
_STRING_OR_COMMENT: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?|//[^\n]*|/\*.*?(?:\*/|\Z)', re.DOTALL)
_ESCAPE_OR_SURROGATE: Final = re.compile(r"\\u00..|\\.|[\ud800-\udfff]")
_SHOWN_LENGTH: Final = 60


class Number(float):
    """A number with a fraction or an exponent, which remembers how it was written."""

    __slots__ = ("text",)
    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        if math.isinf(number) or len(text.lower().partition("e")[2]) > 5:
            raise ValueError(f"the number {shown(text)} is out of range")
        number.text = text
        return number


def refuse_constant(name: str) -> NoReturn:
    """Refuse NaN and Infinity, which only Python takes for JSON."""
    raise ValueError(f"{name} is not a JSON value")


_DECODER: Final = json.JSONDecoder(parse_float=Number, parse_constant=refuse_constant)


def load(text: str, *, comments: bool = False) -> Any:
    """Parse a schema's text. Raises `InvalidSchema`."""
    text = text.removeprefix("\ufeff")
    if comments and ("//" in text or "/*" in text):
        text = _STRING_OR_COMMENT.sub(_blank_comment, text)
    try:
        document = _DECODER.decode(text)
        too_deep = text.count("{") + text.count("[") > MAX_DEPTH and is_deeper(document, MAX_DEPTH)
    except RecursionError:
        too_deep = True
    except ValueError as error:
        raise InvalidSchema(f"the schema is not valid JSON: {error}") from None
    if too_deep:
        raise InvalidSchema(f"the schema is nested more than {MAX_DEPTH} levels deep")
    return document


def _blank_comment(match: re.Match[str]) -> str:
    """Keep the lines and columns that an error message refers to."""
    return match[0] if match[0].startswith('"') else re.sub(r"[^\n]", " ", match[0])


def is_deeper(document: Any, limit: int) -> bool:
    """Return whether objects and arrays are nested more than `limit` deep."""
    level = [document] if isinstance(document, dict | list) else []
    for _ in range(limit):
        if not level:
            break
        level = [
            child
            for parent in level
            for child in (parent.values() if isinstance(parent, dict) else parent)
            if isinstance(child, dict | list)
        ]
    return bool(level)


def dump(document: Any, number: Callable[[Number], str], *, sort_keys: bool = False) -> str:
    """Print without white space and with Java's escapes, on which the GUID depends. `number` prints fractions."""

    def text_of(node: Any) -> str:
        if isinstance(node, str):
            return encode_basestring(node)
        if isinstance(node, dict):
            keys = sorted(node) if sort_keys else node
            return "{" + ",".join([f"{encode_basestring(key)}:{text_of(node[key])}" for key in keys]) + "}"
        if isinstance(node, list):
            return "[" + ",".join(map(text_of, node)) + "]"
        return number(node) if isinstance(node, Number) else json.dumps(node)

    text = text_of(document)
    return text if text.isascii() and "\\u" not in text else _ESCAPE_OR_SURROGATE.sub(_java_escape, text)


def _java_escape(match: re.Match[str]) -> str:
    found = match[0]
    return f"\\u{ord(found):04X}" if len(found) == 1 else found[:2] + found[2:].upper()


def shown(value: Any) -> str:
    """Return a short, printable form of a user's value for a message."""
    if isinstance(value, dict):
        return "an object"
    if isinstance(value, list | tuple):
        return "an array"
    if value is None or isinstance(value, bool):
        return json.dumps(value)
    if isinstance(value, int) and value.bit_length() > 128:
        return "a huge integer"
    return shortened(repr(value[: _SHOWN_LENGTH + 1] if isinstance(value, str | bytes) else value))


def shortened(text: str, length: int = _SHOWN_LENGTH) -> str:
    """Return `text` with its middle left out if it is long, and with control characters escaped."""
    if len(text) > length:
        text = f"{text[: length // 2]}…{text[-(length // 2) :]}"
    return text if text.isprintable() else repr(text)[1:-1]
