"""Infer the type of JSON values. The result does not depend on the order or the grouping in which they are seen."""

from __future__ import annotations

import math
from collections import defaultdict
from decimal import Decimal
from functools import reduce
from itertools import chain
from typing import Any, Final

import pyarrow as pa
from pyarrow import types

from ottla.schemas.floats import NOT_FINITE
from ottla.schemas.json_text import Number, exact
from ottla.tables.columns import JSON, MAX_FIELDS, decimal_for, leaves_of, merged

MAX_DEPTH: Final = 16
"""Deeper objects and arrays are kept as JSON text. Arrow's interfaces refuse deeply nested types."""

MAX_LEAVES: Final = 1000
"""The columns of a table at all depths. Each takes about 8 bytes in every row, even where it is null."""

MAP_SHARE: Final = 0.1
"""Objects that have on average less than this share of all their names are a map, as in DuckDB's `read_json`."""

EXACT_INTEGERS: Final = 2**53
NOT_FINITE_NAMES: Final = frozenset(NOT_FINITE.values())
"""JSON has no such numbers, so Ottla, Jackson and Protobuf write them as strings."""

_NUMBERS: Final = frozenset({int, float, Number})
_DOUBLE_DIGITS: Final = 17


class Inference:
    """What has been seen in one place of the documents. `map_share` is `MAP_SHARE`, or 0 to keep all structs."""

    def __init__(self, depth: int = 0, *, map_share: float = 0) -> None:
        self._depth, self._map_share = depth, map_share
        self._kinds: set[type] = set()
        self._fields: dict[str, Inference] | None = {} if depth < MAX_DEPTH else None
        self._items: Inference | None = None
        self._objects = self._members = 0
        self._has_text = False
        self._fit_int64 = self._fit_double = self._are_finite = True
        self._whole_digits, self._scale = 1, 0

    def add(self, values: list[Any]) -> None:
        by_kind = defaultdict(list)
        for value in values:
            if value is not None:
                by_kind[type(value)].append(value)
        self._kinds.update(by_kind)
        self._has_text = self._has_text or not NOT_FINITE_NAMES.issuperset(by_kind[str])
        self._add_numbers(by_kind[int], by_kind[float] + by_kind[Number])
        if by_kind[list] and self._depth < MAX_DEPTH:
            self._items = self._items or Inference(self._depth + 1, map_share=self._map_share)
            self._items.add(list(chain.from_iterable(by_kind[list])))
        if self._fields is not None:
            members = defaultdict(list)
            for name, item in chain.from_iterable(value.items() for value in by_kind[dict]):
                members[name].append(item)
            if len(self._fields.keys() | members.keys()) > MAX_FIELDS or not all(map(_is_name, members)):
                self._fields = None
                return
            self._objects += sum(map(bool, by_kind[dict]))
            self._members += sum(map(len, by_kind[dict]))
            for name, items in members.items():
                self._fields.setdefault(name, Inference(self._depth + 1, map_share=self._map_share)).add(items)

    def _add_numbers(self, integers: list[int], others: list[float]) -> None:
        extremes = [min(integers), max(integers)] if integers else []
        self._fit_int64 = self._fit_int64 and not others and all(-(2**63) <= one < 2**63 for one in extremes)
        self._fit_double = self._fit_double and all(map(is_double, [*extremes, *others]))
        for number in map(exact, [*extremes, *others]):
            if number.is_finite():
                self._scale = max(self._scale, -int(number.as_tuple().exponent))
                self._whole_digits = max(self._whole_digits, number.adjusted() + 1)
            else:
                self._are_finite = False

    def type(self, *, only_objects: bool = False) -> pa.DataType:
        """Return a type that holds all values, or all objects among them."""
        kinds = {dict} if only_objects else self._kinds
        if kinds & _NUMBERS and kinds <= {str, *_NUMBERS} and not self._has_text:
            if self._fit_int64 and str not in kinds:
                return pa.int64()
            if self._fit_double:
                return pa.float64()
            return decimal_for(self._whole_digits, self._scale) if self._are_finite and str not in kinds else JSON
        if kinds == {list} and self._items is not None:
            return pa.list_(self._items.type())
        if kinds == {dict} and self._fields is not None:
            return self._object_type(self._fields)
        return pa.string() if kinds == {str} else pa.bool_() if kinds == {bool} else JSON if kinds else pa.null()

    def _object_type(self, fields: dict[str, Inference]) -> pa.DataType:
        """A struct would give each row of a map the keys of all others. The top level stays columns."""
        kind = pa.struct({name: field.type() for name, field in fields.items()})
        is_sparse = self._depth > 0 and self._members < self._map_share * self._objects * len(fields)
        if not is_sparse or (item := _common_member(kind)) is None:
            return kind
        would_round = any(leaf == pa.float64() for _, leaf in leaves_of(item)) and self._has_long_number()
        return kind if would_round else pa.map_(pa.string(), item)

    def _has_long_number(self) -> bool:
        inner = filter(None, [self._items, *(self._fields or {}).values()])
        return not self._fit_double or any(one._has_long_number() for one in inner)


def _is_name(name: str) -> bool:
    """Arrow's interfaces end a name at a zero byte and need UTF-8, and DuckDB has no empty names."""
    return bool(name) and "\0" not in name and name.encode(errors="ignore").decode() == name


def is_double(number: int | float) -> bool:
    """Return whether a double keeps a number. Programs print one with up to 17 digits, and round a tie either way."""
    if not isinstance(number, Number):
        return type(number) is not int or abs(number) <= EXACT_INTEGERS
    if (shortest := float.__repr__(number)) == number.text or (written := Decimal(number.text)) == Decimal(shortest):
        return True
    if not math.isfinite(number):
        return False
    last_place = Decimal(1).scaleb(written.adjusted() + 1 - min(len(written.as_tuple().digits), _DOUBLE_DIGITS))
    return written % last_place == 0 and 2 * abs(written - Decimal(number)) <= last_place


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
    fields = {field.name: field.type for field in kind}
    for done, name in enumerate(sorted(fields, key=lambda name: _count(fields[name]))):  # small ones leave their share
        fields[name] = bounded(fields[name], limit // (len(fields) - done))
        limit -= _count(fields[name])
    return pa.struct(fields)


def _common_member(kind: pa.DataType) -> pa.DataType | None:
    """Return a type for all fields of a struct, if they are similar."""
    item = reduce(merged, (field.type for field in kind))
    return item if item != JSON and 4 * _count(item) <= _count(kind) else None


def _count(kind: pa.DataType) -> int:
    return sum(1 for _ in leaves_of(kind))
