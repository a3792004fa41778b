"""Compare one field of a record with a value, as in `customer.age >= 30`."""

from __future__ import annotations

import json
import operator
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from typing import Any, Final
from unicodedata import normalize

from ottla.console.formats import as_text
from ottla.console.problems import Rejected
from ottla.console.queries.matching import TextFilter
from ottla.records.record import Headers

_QUOTED: Final = r'"(?:[^"\\]|\\.)*+"'
_STEP: Final = re.compile(rf'\[(\d{{1,9}})\]|\.({_QUOTED})|\.([^."\[\]]+)')
_COMPARISON: Final = re.compile(rf'((?:{_QUOTED}|[^"=!<>~])++)(==|!=|<=|>=|[=<>~])(.*)', re.DOTALL)
_NUMBER: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]{1,9})?")
_ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_PARTS: Final = ("key", "value", "headers")
_JSON: Final = json.JSONDecoder(parse_float=Decimal, parse_int=Decimal, parse_constant=str)  # nothing is rounded
_USAGE: Final = "expected a field, one of = != < <= > >= ~ and a value, as in customer.age >= 30"


class Comparison:
    """A condition on a field of the value, or on one that starts with `key`, `value` or `headers`.

    An array matches if an element does, and a missing field never matches. An unquoted number also equals a string
    with that number, which is how Protobuf's 64-bit integers and Avro's decimals are displayed.
    """

    def __init__(self, text: str) -> None:
        """Raises `Rejected`."""
        found = _COMPARISON.fullmatch(text.strip())
        if found is None or not (literal := found[3].strip()) or literal[0] in "=<>~":
            raise Rejected(f"Field: {_USAGE}, got {text[:80]!r}")
        self._operator = found[2]
        self._part, self._path = _parse_path(found[1].strip())
        self._is_quoted = len(literal) > 1 and literal[0] == literal[-1] and literal[0] in "\"'"
        if self._is_quoted:
            literal = _unquote(literal) if literal[0] == '"' else literal[1:-1]
        self._text = normalize("NFC", literal)
        self._number = None if self._is_quoted else _as_number(literal)
        self._contained = TextFilter(literal)

    def matches(self, key: bytes | None, value: bytes | None, headers: Headers) -> bool:
        path = self._path
        if self._part == "headers":  # names such as `trace.id` need no quotes
            sources = [data for name, data in headers if name == ".".join(map(str, path))]
            path = ()
        else:
            sources = [key if self._part == "key" else value]
        fields = [field for data in sources for root in _parse(data) for field in _select(root, path)]
        if self._operator == "!=":
            return bool(fields) and not any(map(self._equals, fields))
        return any(map(self._holds, fields))

    def _holds(self, field: object) -> bool:
        if self._operator == "~":
            return self._contained.matches(_spelled(field).encode(errors="replace"))
        if (order := _ORDERS.get(self._operator)) is None:
            return self._equals(field)
        if self._number is not None:
            number = _as_number(field)
            return number is not None and order(number, self._number)
        return isinstance(field, str) and order(_spelled(field), self._text)

    def _equals(self, field: object) -> bool:
        if self._number is not None:
            return _as_number(field) == self._number
        return (isinstance(field, str) or not self._is_quoted) and _spelled(field) == self._text


def _parse_path(text: str) -> tuple[str, Sequence[str | int]]:
    """Return the part of the record, and the names and indexes that lead to the field."""
    rest = re.sub(r"^\$?(?=[.\[])", "value", text)
    steps = list(_STEP.finditer(f".{rest}"))
    if "".join(step[0] for step in steps) != f".{rest}":
        raise Rejected(f'Field: expected names such as order.items[0]."unit.price", got {text[:80]!r}')
    path = [int(index) if index else name or _unquote(quoted) for index, quoted, name in map(re.Match.groups, steps)]
    return (steps[0][3], path[1:]) if steps[0][3] in _PARTS else ("value", path)


def _unquote(text: str) -> str:
    try:
        return str(json.loads(text))
    except ValueError:
        raise Rejected(f"Field: {text[:80]} is not a valid JSON string") from None


def _parse(data: bytes | None) -> list[Any]:
    """Return the JSON value or else the text of `data`, or nothing if it is binary."""
    if data is None:
        return [None]
    with suppress(ValueError, RecursionError, InvalidOperation):
        return [_JSON.decode(data.decode())]
    text = as_text(data, len(data))
    return [] if text is None else [text]


def _select(root: object, path: Sequence[str | int]) -> Iterator[object]:
    """Yield the fields at `path`. An array without an index stands for its elements."""
    pending = [(root, 0)]
    while pending:
        node, depth = pending.pop()
        step = path[depth] if depth < len(path) else None
        if isinstance(node, list):
            if isinstance(step, int):
                pending += [(item, depth + 1) for item in node[step : step + 1]]
            elif node or step is not None:
                pending += [(item, depth) for item in node]
            else:
                yield node
        elif step is None:
            yield node
        elif isinstance(node, dict) and step in node:
            pending.append((node[step], depth + 1))


def _as_number(field: object) -> Decimal | None:
    if isinstance(field, str) and _NUMBER.fullmatch(field):
        return Decimal(field)
    return field if isinstance(field, Decimal) else None


def _spelled(field: object) -> str:
    if isinstance(field, str | Decimal):
        return normalize("NFC", str(field))
    try:
        return json.dumps(field, ensure_ascii=False, default=str)
    except RecursionError:
        return ""
