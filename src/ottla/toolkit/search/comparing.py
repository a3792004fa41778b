"""Compare one field of a record with a value, as in `customer.age >= 30`."""

import operator
import re
from decimal import Decimal
from typing import Final
from unicodedata import normalize

from ottla.common.inputs.times import as_instant
from ottla.toolkit.search.errors import SearchError, Unexaminable
from ottla.toolkit.search.fields import QUOTED, FieldPath, Fields, spelled, unquote
from ottla.toolkit.search.matching import TextFilter
from ottla.toolkit.search.parts import as_integer

OPERATOR: Final = r"(?:==|!=|<=|>=|[=<>~])"
_COMPARISON: Final = re.compile(rf'((?>{QUOTED}|[^"=!<>~])++)({OPERATOR})(.*)', re.DOTALL)
_LIKE_A_CONDITION: Final = re.compile(rf"[\s,;&|][\w.-]*+\s?{OPERATOR}")
_KEYWORD: Final = re.compile(r"(?<![^\s)])(?i:and|or)(?![^\s(])|&&|\|\|")
_PREFIX: Final = re.compile(r"(?i:not|where)\s")
_QUOTES: Final = tuple("\"'`\u201c\u201e\u2018")
_NUMBER: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]{1,9})?")
_ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_USAGE: Final = "expected a field, one of = != < <= > >= ~ and a value, as in customer.age >= 30"


class FieldCondition:
    """A condition on a field.

    An array matches if an element does, and a missing field never matches. An unquoted number also equals a string
    with that number, which is how Protobuf's 64-bit integers and Avro's decimals are displayed. Two ISO 8601 times
    compare as instants.

    Attributes:
        doubt: A warning if the value has no quotes, and seems to hold syntax that was not understood.
    """

    def __init__(self, text: str) -> None:
        """Raises `SearchError`."""
        found = _COMPARISON.fullmatch(text.strip())
        if found is None or not (literal := found[3].strip()) or literal[0] in "=<>~":
            raise SearchError(f"Field: {_USAGE}, got {text[:80]!r}")
        self.operator = found[2]
        self.path = FieldPath(found[1].strip(), "Field")
        self._is_quoted = len(literal) > 1 and literal[0] == literal[-1] and literal[0] in "\"'"
        if self._is_quoted:
            literal = unquote(literal, "Field") if literal[0] == '"' else literal[1:-1]
        self._text = normalize("NFC", literal)
        self._number = None if self._is_quoted else _as_number(literal)
        self._instant = as_instant(literal)
        self._contained = TextFilter(literal)
        self.doubt = ""
        if not self._is_quoted and _holds_syntax(literal):
            self.doubt = (
                f"{literal[:80]!r} is taken as one value. Put it in double quotes if it is one, "
                "or write whole conditions, as in a = 1 and (b = 2 or b = 3)."
            )

    def matches(self, record: Fields) -> bool:
        """Raises `Unexaminable`."""
        fields = record.select(self.path)
        shown = len(fields)
        if record.unconverted is not None:  # a date also matches as its stored count, and a decimal as its base64
            stored = record.unconverted.select(self.path)
            fields = fields + [field for field in stored if self._number is None or not isinstance(field, str)]
        if self.operator != "!=" and any(map(self._holds, fields)):
            return True
        if self.operator == "!=" and any(map(self._equals, fields)):
            return False
        if obstacle := self.path.obstacle(record):
            raise Unexaminable(obstacle)
        if self._instant and self.operator in _ORDERS and any(isinstance(one, Decimal) for one in fields[:shown]):
            raise Unexaminable(f"the field {self.path.text[:80]!r} is a number; compare it with a number, not a time")
        return self.operator == "!=" and bool(fields)

    def _holds(self, field: object) -> bool:
        if self.operator == "~":
            return self._contained.matches(_spelled(field).encode(errors="replace"))
        if (order := _ORDERS.get(self.operator)) is None:
            return self._equals(field)
        if self._number is not None:
            number = _as_number(field)
            return number is not None and order(number, self._number)
        if self._instant and isinstance(field, str) and (instant := as_instant(field)):
            return bool(order(instant, self._instant))
        return isinstance(field, str) and order(_spelled(field), self._text)

    def _equals(self, field: object) -> bool:
        if self._number is not None:
            return _as_number(field) == self._number
        if self._instant and isinstance(field, str):
            return as_instant(field) == self._instant
        return (isinstance(field, str) or not self._is_quoted) and _spelled(field) == self._text


def is_odd_name(path: FieldPath) -> bool:
    """Return whether a field's name seems to hold syntax that was not understood, as in `not a = 1`."""
    return bool(_PREFIX.match(path.text)) or _holds_syntax(re.sub(QUOTED, "name", path.text))


def _holds_syntax(text: str) -> bool:
    """Return whether a bare name or value has a joining word, an operator, or an unmatched quote or parenthesis."""
    is_unmatched = text.startswith(_QUOTES) or text.count("(") != text.count(")")
    return is_unmatched or (not text.isalpha() and bool(_KEYWORD.search(text) or _LIKE_A_CONDITION.search(text)))


def _as_number(field: object) -> Decimal | None:
    if isinstance(field, bytes) and (number := as_integer(field)) is not None:
        return Decimal(number)
    if isinstance(field, str) and _NUMBER.fullmatch(field):
        return Decimal(field)
    return field if isinstance(field, Decimal) else None


def _spelled(field: object) -> str:
    return normalize("NFC", spelled(field))
