"""Reads and prints the JSON of schemas and values. A number keeps its digits."""

import json
import math
import re
from collections.abc import Callable
from decimal import Decimal
from json.encoder import encode_basestring
from operator import attrgetter
from typing import Any, Final, NoReturn, Self

from ottla.common.inputs.wording import SHOWN_LENGTH, shortened
from ottla.common.schemas.json_keys import Repeating, distinct_object
from ottla.common.schemas.limits import MAX_DEPTH
from ottla.common.schemas.model import InvalidSchema, InvalidValue

# Unterminated strings and comments match too, so that no text is scanned twice.
_STRING_OR_COMMENT: Final = re.compile(r'"(?>[^"\\]++|\\.)*+"?|//[^\n]*|/\*.*?(?:\*/|\Z)', re.DOTALL)
_ESCAPE_OR_SURROGATE: Final = re.compile(r"\\u00..|\\.|[\ud800-\udfff]")
_NUMERAL: Final = re.compile(
    r"\s*+[+-]?((\d++\.?\d*+|\.\d++)(e[+-]?\d++)?|nan|inf|infinity)\s*+", re.ASCII | re.IGNORECASE
)
_MAX_WALKED_DEPTH: Final = 1000  # `json` reads 50,000 levels, but a function in Python can recurse only this far
_MAX_DIGITS: Final = 4300  # Python's own limit for integers


class Number(float):
    """A number that remembers how it was written, since a float may have fewer digits."""

    __slots__ = ("text",)
    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number.text = text
        return number

    def is_integer(self) -> bool:
        written = Decimal(self.text)
        return super().is_integer() and written == written.to_integral_value()


def exact(number: float | Decimal) -> Decimal:
    """Return a number as it was or would be written: 0.1, and not the binary fraction nearest to it."""
    if isinstance(number, float):
        return Decimal(number.text if isinstance(number, Number) else float.__repr__(number))
    return Decimal(number)


def is_numeral(text: str) -> bool:
    """Return whether text spells a number. Python's own conversions also take `1_0`, and digits of any script."""
    return _NUMERAL.fullmatch(text) is not None


def bounded_number(text: str) -> Number:
    """Read a number with a fraction or an exponent. Raises `ValueError` if arithmetic on it could be slow."""
    number = Number(text)
    if math.isinf(number) or len(text) > _MAX_DIGITS or len(text.lower().partition("e")[2]) > 5:
        raise ValueError(f"the number {shown(text)} is out of range")
    return number


def refuse_constant(name: str) -> NoReturn:
    """Refuse NaN and Infinity, which only Python takes for JSON."""
    raise ValueError(f"{name} is not a JSON value")


def _any_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    return fields if len(fields) == len(pairs) else Repeating(pairs)


_SCHEMA: Final = json.JSONDecoder(parse_float=bounded_number, parse_constant=refuse_constant)
_VALUE: Final = json.JSONDecoder(parse_float=bounded_number, object_pairs_hook=distinct_object)
_VERBATIM: Final = json.JSONDecoder(
    parse_float=Number, parse_int=Number, parse_constant=Number, object_pairs_hook=_any_object
)


def load_value(text: str, *, verbatim: bool = False) -> Any:
    """Parse a key or value for `ParsedSchema.encode` with `from_json`. Raises `InvalidValue`.

    With `verbatim`, the result is for `compact` instead: every number is a `Number`, and an object may be `Repeating`.
    """
    try:
        value = (_VERBATIM if verbatim else _VALUE).decode(text)
    except json.JSONDecodeError as error:
        line = f"line {error.lineno}, " * (error.lineno > 1)
        raise InvalidJson(f"{error.msg.removesuffix(' at')} at {line}column {error.colno}") from None
    except RecursionError:
        raise InvalidJson("nested too deeply") from None
    except ValueError as error:
        raise InvalidValue(str(error)) from None
    if len(text) > 2 * _MAX_WALKED_DEPTH and _nests_deeper(text, value, _MAX_WALKED_DEPTH):
        raise InvalidJson("nested too deeply")
    return value


class InvalidJson(InvalidValue):
    """The text of a key or value is not JSON."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"invalid JSON ({reason})")
        self.reason = reason


def load(text: str, *, comments: bool = False) -> Any:
    """Parse a schema's text. Raises `InvalidSchema`."""
    text = text.removeprefix("\ufeff")
    if comments and ("//" in text or "/*" in text):
        text = _STRING_OR_COMMENT.sub(_blank_comment, text)
    try:
        document = _SCHEMA.decode(text)
        too_deep = _nests_deeper(text, document, MAX_DEPTH)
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


def _nests_deeper(text: str, document: Any, limit: int) -> bool:
    """Like `is_deeper`, but faster for the usual document, whose text has few brackets."""
    return text.count("{") + text.count("[") > limit and is_deeper(document, limit)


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


def compact(
    document: Any,
    number: Callable[[Number], str] = attrgetter("text"),
    other: Callable[[Any], str] = json.dumps,
    *,
    sort_keys: bool = False,
) -> str:
    """Print without white space. `number` prints a `Number`, and `other` what is no string, object or array."""

    def name_of(key: Any) -> str:
        return encode_basestring(key if isinstance(key, str) else json.dumps(key))

    def text_of(node: Any) -> str:
        if isinstance(node, str):
            return encode_basestring(node)
        if isinstance(node, dict):
            pairs = node.pairs if isinstance(node, Repeating) else sorted(node.items()) if sort_keys else node.items()
            return "{" + ",".join([f"{name_of(key)}:{text_of(item)}" for key, item in pairs]) + "}"
        if isinstance(node, list | tuple):
            return "[" + ",".join(map(text_of, node)) + "]"
        return repr(node) if type(node) is int else number(node) if isinstance(node, Number) else other(node)

    return text_of(document)


def dump(document: Any, number: Callable[[Number], str], *, sort_keys: bool = False) -> str:
    """Print like `compact`, but with Java's escapes, on which the GUID depends."""
    text = compact(document, number, sort_keys=sort_keys)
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
    if isinstance(value, Number):
        return shortened(value.text)
    if isinstance(value, int) and value.bit_length() > 128:
        return "a huge integer"
    return shortened(repr(value[: SHOWN_LENGTH + 1] if isinstance(value, str | bytes) else value))
