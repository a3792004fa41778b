"""Compare one field of a record with a value, as in `customer.age >= 30`."""

from __future__ import annotations

import operator
import re
from decimal import Decimal
from typing import Final
from unicodedata import normalize

from ottla.console.problems import Rejected
from ottla.console.queries.fields import QUOTED, FieldPath, Fields, spelled, unquote
from ottla.console.queries.matching import TextFilter

_COMPARISON: Final = re.compile(rf'((?:{QUOTED}|[^"=!<>~])++)(==|!=|<=|>=|[=<>~])(.*)', re.DOTALL)
_NUMBER: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]{1,9})?")
_ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_USAGE: Final = "expected a field, one of = != < <= > >= ~ and a value, as in customer.age >= 30"


class FieldCondition:
    """A condition on a field.

    An array matches if an element does, and a missing field never matches. An unquoted number also equals a string
    with that number, which is how Protobuf's 64-bit integers and Avro's decimals are displayed.
    """

    def __init__(self, text: str) -> None:
        """Raises `Rejected`."""
        found = _COMPARISON.fullmatch(text.strip())
        if found is None or not (literal := found[3].strip()) or literal[0] in "=<>~":
            raise Rejected(f"Field: {_USAGE}, got {text[:80]!r}")
        self._operator = found[2]
        self._path = FieldPath(found[1].strip(), "Field")
        self._is_quoted = len(literal) > 1 and literal[0] == literal[-1] and literal[0] in "\"'"
        if self._is_quoted:
            literal = unquote(literal, "Field") if literal[0] == '"' else literal[1:-1]
        self._text = normalize("NFC", literal)
        self._number = None if self._is_quoted else _as_number(literal)
        self._contained = TextFilter(literal)

    def matches(self, record: Fields) -> bool:
        fields = self._path.select(record)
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


def _as_number(field: object) -> Decimal | None:
    if isinstance(field, str) and _NUMBER.fullmatch(field):
        return Decimal(field)
    return field if isinstance(field, Decimal) else None


def _spelled(field: object) -> str:
    return normalize("NFC", spelled(field))
