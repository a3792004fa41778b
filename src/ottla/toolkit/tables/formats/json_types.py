"""Infer the type of JSON values. The result does not depend on the order or the grouping in which they are seen."""

import math
from collections import defaultdict
from collections.abc import Iterable
from decimal import Decimal
from functools import reduce
from itertools import chain
from typing import Any, Final

import pyarrow as pa
from pyarrow import types

from ottla.common.schemas.floats import NOT_FINITE
from ottla.common.schemas.json_text import Number, exact
from ottla.toolkit.tables.columns import JSON, MAX_FIELDS, decimal_for, leaves_of, merged

MAX_DEPTH: Final = 16
"""Deeper objects and arrays are kept as JSON text. Arrow's interfaces refuse deeply nested types."""

MAX_LEAVES: Final = 1000
"""The columns of a table at all depths. Each takes about 8 bytes in every row, even where it is null."""

EXACT_INTEGERS: Final = 2**53
NOT_FINITE_NAMES: Final = frozenset(NOT_FINITE.values())
"""JSON has no such numbers, so Ottla, Jackson and Protobuf write them as strings."""

_NUMBERS: Final = frozenset({int, float, Number})
_INT64: Final = range(-(2**63), 2**63)
_DOUBLE_DIGITS: Final = 17
_MAP_SAVING: Final = 4
"""Fields are similar if one type for all of them has at most a quarter of their leaves."""


class Inference:
    """What has been seen in one place of the documents.

    `maps` names the objects that the user has chosen as maps, such as `after.tags`. The empty name is this place.
    """

    def __init__(self, depth: int = 0, *, maps: frozenset[str] = frozenset()) -> None:
        self._depth = depth
        self._maps = maps
        self._kinds: set[type] = set()
        """The Python types of the values that are not null."""
        self._has_text = False
        """Whether there is a string other than `NOT_FINITE_NAMES`."""
        self._items: Inference | None = None
        """What has been seen in the arrays."""
        self._fields: dict[str, Inference] | None = {} if depth < MAX_DEPTH else None
        """What has been seen in the objects, by name. None once they cannot be a struct."""
        self._members = Inference(depth + 1, maps=maps - {""}) if "" in maps else None
        """What has been seen in the objects under any name, if they are a map."""
        self._fit_int64 = True
        self._fit_double = True
        self._are_finite = True
        self._whole_digits = 1
        self._scale = 0

    def add(self, values: list[Any]) -> None:
        by_kind = defaultdict(list)
        for value in values:
            if value is not None:
                by_kind[type(value)].append(value)
        self._kinds.update(by_kind)  # now, because each lookup below adds its key
        self._has_text = self._has_text or not NOT_FINITE_NAMES.issuperset(by_kind[str])
        self._add_numbers(by_kind[int], by_kind[float] + by_kind[Number])
        self._add_arrays(by_kind[list])
        self._add_objects(by_kind[dict])

    def _add_numbers(self, integers: list[int], others: list[float]) -> None:
        extremes = [min(integers), max(integers)] if integers else []  # they stand for all integers between them
        if others or not all(extreme in _INT64 for extreme in extremes):
            self._fit_int64 = False
        numbers = [*extremes, *others]
        self._fit_double = self._fit_double and all(map(is_double, numbers))
        for number in map(exact, numbers):
            if number.is_finite():
                self._scale = max(self._scale, -int(number.as_tuple().exponent))
                self._whole_digits = max(self._whole_digits, number.adjusted() + 1)
            else:
                self._are_finite = False

    def _add_arrays(self, arrays: list[list[Any]]) -> None:
        if not arrays or self._depth >= MAX_DEPTH:
            return
        if self._items is None:
            self._items = Inference(self._depth + 1, maps=self._maps)
        self._items.add(list(chain.from_iterable(arrays)))

    def _add_objects(self, objects: list[dict[str, Any]]) -> None:
        if self._members is not None:
            self._members.add([value for members in objects for value in members.values()])
            return
        if self._fields is None:
            return
        by_name = defaultdict(list)
        for members in objects:
            for name, value in members.items():
                by_name[name].append(value)
        all_names = self._fields.keys() | by_name.keys()
        if len(all_names) > MAX_FIELDS or not all(map(is_name, by_name)):
            self._fields = None
            return
        for name, values in by_name.items():
            if name not in self._fields:
                self._fields[name] = Inference(self._depth + 1, maps=names_inside(name, self._maps))
            self._fields[name].add(values)

    def type(self, *, only_objects: bool = False) -> pa.DataType:
        """Return a type that holds all values, or all objects among them."""
        kinds = {dict} if only_objects else self._kinds
        if self._members is not None and kinds != {list}:
            return pa.map_(pa.string(), self._members.type())
        if not kinds:
            return pa.null()
        if kinds == {str}:
            return pa.string()
        if kinds == {bool}:
            return pa.bool_()
        if kinds <= {str, *_NUMBERS} and not self._has_text:
            return self._number_type(has_names=str in kinds)
        if kinds == {list} and self._items is not None:
            return pa.list_(self._items.type())
        if kinds == {dict} and self._fields is not None:
            return pa.struct({name: field.type() for name, field in self._fields.items()})
        return JSON

    def _number_type(self, *, has_names: bool) -> pa.DataType:
        """`has_names` says that some numbers are `NOT_FINITE_NAMES`, which only a double can hold."""
        if self._fit_int64 and not has_names:
            return pa.int64()
        if self._fit_double:
            return pa.float64()
        return JSON if has_names else self.decimal_type()

    def decimal_type(self) -> pa.DataType:
        """Return the decimal that holds all numbers, or JSON if none does."""
        return decimal_for(self._whole_digits, self._scale) if self._are_finite else JSON


def names_inside(field: str, names: Iterable[str]) -> frozenset[str]:
    """Return the names as seen from a field. Inside `after`, `after.tags` is `tags`, and `after` is the empty name."""
    return frozenset(name[len(field) + 1 :] for name in names if name == field or name.startswith(f"{field}."))


def is_name(name: str) -> bool:
    """Arrow's interfaces end a name at a zero byte and need UTF-8, and DuckDB has no empty names."""
    is_utf8 = name.encode(errors="ignore").decode() == name  # JSON can spell a lone surrogate
    return is_utf8 and name != "" and "\0" not in name


def is_double(number: int | float) -> bool:
    """Return whether a double keeps a number. Programs print one with up to 17 digits, and round a tie either way."""
    if not isinstance(number, Number):
        return type(number) is not int or abs(number) <= EXACT_INTEGERS
    shortest = float.__repr__(number)
    if shortest == number.text:
        return True
    written = Decimal(number.text)
    if written == Decimal(shortest):  # the same number in another form, such as 1.50 or 15e-1
        return True
    if not math.isfinite(number):
        return False
    # 0.10000000000000001 is the double 0.1, printed with 17 digits: it is within half a unit of its last place.
    digits = min(len(written.as_tuple().digits), _DOUBLE_DIGITS)
    last_place = Decimal(1).scaleb(written.adjusted() + 1 - digits)
    has_further_digits = written % last_place != 0
    return not has_further_digits and 2 * abs(written - Decimal(number)) <= last_place


def bounded(kind: pa.DataType, limit: int) -> pa.DataType:
    """Return a type with at most `limit` leaves. An object of similar members becomes a map, and others JSON text."""
    if _count(kind) <= limit:
        return kind
    if types.is_list(kind):
        return pa.list_(bounded(kind.value_type, limit))
    if types.is_map(kind):
        return pa.map_(kind.key_type, bounded(kind.item_type, limit))
    if (item := _common_member(kind)) is not None:
        return pa.map_(pa.string(), bounded(item, limit))
    if len(kind) > limit:
        return JSON
    return _with_bounded_fields(kind, limit)


def _with_bounded_fields(struct: pa.DataType, limit: int) -> pa.DataType:
    """Share `limit` equally among the fields. The small ones come first, and leave what they do not need."""
    fields = {field.name: field.type for field in struct}
    smallest_first = sorted(fields, key=lambda name: _count(fields[name]))
    leaves_left = limit
    for done, name in enumerate(smallest_first):
        share = leaves_left // (len(fields) - done)
        fields[name] = bounded(fields[name], share)
        leaves_left -= _count(fields[name])
    return pa.struct(fields)


def _common_member(struct: pa.DataType) -> pa.DataType | None:
    """Return a type for all fields of a struct, if they are similar."""
    item = reduce(merged, (field.type for field in struct))
    is_similar = item != JSON and _MAP_SAVING * _count(item) <= _count(struct)
    return item if is_similar else None


def _count(kind: pa.DataType) -> int:
    return sum(1 for _ in leaves_of(kind))
