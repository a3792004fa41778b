"""Print the values of an Arrow array as JSON, without going through Python's narrower types."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from datetime import MAXYEAR, MINYEAR
from functools import partial
from itertools import pairwise
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.schemas.floats import json_float
from ottla.tables.errors import Unfit

UNITS: Final = ("s", "ms", "us", "ns")

_SECONDS_PER_YEAR: Final = 31_556_952
_YEARS: Final = range((MINYEAR - 1971) * _SECONDS_PER_YEAR, (MAXYEAR - 1968) * _SECONDS_PER_YEAR)
"""In seconds since 1970, with a margin. Arrow prints much later times wrongly."""
_dumps: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=str).encode


class Spelling:
    """How the values in one place are printed. This one is plain JSON; others follow a schema."""

    bytes_are_latin1 = False

    def inside(self, name: str | None) -> Spelling:
        """Return the spelling of a field or, for None, of the items of a list or a map."""
        return self

    def omits_null(self, field: pa.Field) -> bool:
        """Return whether a field is left out where it is null."""
        return False

    def texts(self, array: pa.Array) -> list[str] | None:
        """Print an array, unless it is printed as usual."""
        return None


_PLAIN: Final = Spelling()


def json_texts(array: pa.Array, spelling: Spelling = _PLAIN) -> list[str]:
    """Print numbers with all digits, times in ISO 8601, and bytes in base64. Raises `Unfit`."""
    if (texts := spelling.texts(array)) is not None:
        return texts
    kind, texts_of = array.type, partial(json_texts, spelling=spelling)
    if types.is_dictionary(kind):
        return texts_of(array.dictionary_decode())
    if types.is_union(kind):  # DuckDB's are sparse
        branches = {code: texts_of(array.field(index)) for index, code in enumerate(kind.type_codes)}
        return [branches[code][row] for row, code in enumerate(array.type_codes.to_pylist())]
    if types.is_struct(kind):
        columns = [_members(field, one, spelling) for field, one in zip(kind, array.flatten(), strict=True)]
        rows = zip(*columns, strict=True) if columns else [()] * len(array)
        texts = ["{" + ",".join(filter(None, row)) + "}" for row in rows]
    elif types.is_map(kind):
        keys = [key if key.startswith('"') else _dumps(key) for key in texts_of(array.keys)]
        items = json_texts(array.items, spelling.inside(None))
        members = [f"{key}:{item}" for key, item in zip(keys, items, strict=True)]
        texts = ["{" + ",".join(members[start:stop]) + "}" for start, stop in pairwise(array.offsets.to_pylist())]
    elif types.is_nested(kind):
        items = json_texts(list_items(array), spelling.inside(None))
        ends = pc.cumulative_sum(pc.list_value_length(array).fill_null(0))
        texts = ["[" + ",".join(items[start:stop]) + "]" for start, stop in pairwise([0, *ends.to_pylist()])]
    else:
        array, show = _printable(array)
        show = show or partial(_scalar, spelling.bytes_are_latin1)
        return ["null" if value is None else show(value) for value in array.to_pylist()]
    return [text if is_valid else "null" for text, is_valid in zip(texts, array.is_valid().to_pylist(), strict=True)]


def list_items(lists: pa.Array) -> pa.Array:
    """Return the items of all lists. If every list is null, Arrow's `flatten` fails on items with nested JSON text."""
    return lists.values.slice(0, 0) if lists.null_count == len(lists) else lists.flatten()


def _members(field: pa.Field, array: pa.Array, spelling: Spelling) -> list[str]:
    prefix, texts = _dumps(field.name) + ":", json_texts(array, spelling.inside(field.name))
    if not (array.null_count and spelling.omits_null(field)):
        return [prefix + text for text in texts]
    return [
        prefix + text if is_valid else "" for text, is_valid in zip(texts, array.is_valid().to_pylist(), strict=True)
    ]


def _printable(array: pa.Array) -> tuple[pa.Array, Callable[[Any], str] | None]:
    """Return an array whose values Python holds exactly, and how to print them if not as `_scalar` does."""
    kind = array.type
    if types.is_timestamp(kind):
        for count in pc.min_max(array.cast(pa.int64())).as_py().values():
            if (count or 0) // 1000 ** UNITS.index(kind.unit) not in _YEARS:
                raise Unfit(f"the {kind} {count} is outside the years {MINYEAR} to {MAXYEAR}")
        if kind.tz not in (None, "UTC"):  # old local times have offsets with seconds, which Arrow does not print
            utc = array.cast(pa.timestamp(kind.unit, "UTC"))
            array = array if pc.second(pc.local_timestamp(array)).equals(pc.second(utc)) else utc
        text = pc.replace_substring(array.cast(pa.string()), " ", "T")
        return pc.replace_substring_regex(text, r"([+-]\d\d)(\d\d)$", r"\1:\2"), None
    if types.is_duration(kind):
        return array.cast(pa.int64()), lambda count: _period(0, 0, count * 1000 ** UNITS[::-1].index(kind.unit))
    if types.is_interval(kind):
        return array, lambda interval: _period(*interval)
    if types.is_temporal(kind):
        text = array.cast(pa.string())
        if pc.any(pc.starts_with(text, "<")).as_py():  # Arrow prints "<value out of range: ...>"
            raise Unfit(f"a value is outside the range in which a {kind} can be printed")
        return text, None
    if kind == pa.float32():  # its own shortest digits, and not those of the nearest double
        return array.cast(pa.string()).cast(pa.float64()), None
    return array, str if isinstance(kind, pa.JsonType) else "{:f}".format if types.is_decimal(kind) else None


def _period(months: int, days: int, nanoseconds: int) -> str:
    return _dumps("P" + f"{months}M" * bool(months) + f"{days}D" * bool(days) + f"T{seconds_text(nanoseconds)}S")


def seconds_text(nanoseconds: int) -> str:
    """Print a duration in seconds, with the decimals that it needs."""
    return f"{'-' * (nanoseconds < 0)}{abs(nanoseconds) // 10**9}.{abs(nanoseconds) % 10**9:09}".rstrip("0").rstrip(".")


def _scalar(bytes_are_latin1: bool, value: Any) -> str:
    if isinstance(value, bytes):
        value = value.decode("latin-1") if bytes_are_latin1 else base64.b64encode(value).decode()
    return _dumps(json_float(value) if isinstance(value, float) else value)
