"""Print the values of an Arrow array as JSON or as the cells of a table, without going through Python's narrower types.

Arrow prints whole columns. Python prints only the values that Arrow would spell differently.
"""

import base64
import json
import sys
from collections.abc import Callable
from datetime import MAXYEAR, MINYEAR
from decimal import Decimal
from functools import partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.common.schemas.floats import json_float
from ottla.toolkit.tables.errors import Unfit

UNITS: Final = ("s", "ms", "us", "ns")
TEXT: Final = pa.large_string()
"""The type of printed values. Those of one batch may exceed the 2 GiB of an array of plain strings."""

_SECONDS_PER_YEAR: Final = 31_556_952
_YEARS: Final = range((MINYEAR - 1971) * _SECONDS_PER_YEAR, (MAXYEAR - 1968) * _SECONDS_PER_YEAR)
"""In seconds since 1970, with a margin. Arrow prints much later times wrongly."""
_NEEDS_ESCAPES: Final = r'["\\\x00-\x1f]'
_PLAIN_FLOATS: Final = (1e-4, 1e10)
"""Between these magnitudes, neither Python nor Arrow prints an exponent."""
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
    """Return `json_array` as a list."""
    texts: list[str] = json_array(array, spelling).to_pylist()
    return texts


def json_array(array: pa.Array, spelling: Spelling = _PLAIN) -> pa.Array:
    """Print numbers with all digits, times in ISO 8601, and bytes in base64. Raises `Unfit`."""
    if (spelled := spelling.texts(array)) is not None:
        return pa.array(spelled, TEXT)
    kind = array.type
    if types.is_dictionary(kind):
        return json_array(array.dictionary_decode(), spelling)
    if types.is_union(kind):  # DuckDB's are sparse
        branches = {code: json_texts(array.field(index), spelling) for index, code in enumerate(kind.type_codes)}
        return pa.array([branches[code][row] for row, code in enumerate(array.type_codes.to_pylist())], TEXT)
    if types.is_nested(kind):
        return pc.if_else(array.is_valid(), _nested(array, spelling), text_scalar("null"))
    texts, is_string = _leaves(array, spelling)
    if types.is_floating(kind):
        texts = rewritten(texts, pc.invert(pc.is_finite(array.cast(pa.float64()))), _dumps)
    return (_quoted(texts) if is_string else texts).fill_null("null")


def cell_texts(array: pa.Array) -> pa.Array:
    """Print values as `json_array` does, but leave a string without its quotes, and a null as null."""
    kind = array.type
    if not (types.is_nested(kind) or types.is_dictionary(kind) or isinstance(kind, pa.JsonType)):
        return _leaves(array, _PLAIN)[0]
    texts = json_array(array)
    texts = pc.if_else(pc.equal(texts, text_scalar("null")), text_scalar(None), texts)
    return rewritten(texts, pc.starts_with(texts, '"'), _unquoted)


def text_scalar(text: str | None) -> pa.Scalar:
    """Return a constant for Arrow's functions on printed values."""
    return pa.scalar(text, TEXT)


def joined(*parts: pa.Array | str) -> pa.Array:
    """Concatenate printed values and constants, row by row. A null in any part gives null."""
    return pc.binary_join_element_wise(*(text_scalar(one) if isinstance(one, str) else one for one in (*parts, "")))


def enclosed(texts: pa.Array, start: str, end: str) -> pa.Array:
    """Put constants around each text, in less than half the time of `joined`."""
    started = pc.binary_replace_slice(texts, 0, 0, start) if start else texts
    return pc.binary_replace_slice(started, sys.maxsize, sys.maxsize, end)


def matching(texts: pa.Array, pattern: str) -> pa.Array:
    """Return whether each text contains a pattern."""
    return pc.match_substring_regex(texts, pattern)


def rewritten(texts: pa.Array, chosen: pa.Array, rewrite: Callable[[str], str]) -> pa.Array:
    """Pass the chosen texts through a function."""
    if not chosen.true_count:
        return texts
    chosen = chosen.fill_null(False)
    return pc.replace_with_mask(texts, chosen, pa.array(map(rewrite, texts.filter(chosen).to_pylist()), TEXT))


def list_items(lists: pa.Array) -> pa.Array:
    """Return the items of all lists. If every list is null, Arrow's `flatten` fails on items with nested JSON text."""
    return lists.values.slice(0, 0) if lists.null_count == len(lists) else lists.flatten()


def _nested(array: pa.Array, spelling: Spelling) -> pa.Array:
    """Print objects and lists. The rows that are null get any text."""
    if types.is_struct(array.type):
        members = [_member(field, one, spelling) for field, one in zip(array.type, array.flatten(), strict=True)]
        if not members:
            return pa.repeat(text_scalar("{}"), len(array))
        return joined(pc.binary_replace_slice(joined(*members), 0, 1, "{"), "}")  # in place of the first comma
    if types.is_map(array.type):
        keys = json_array(array.keys, spelling)
        keys = rewritten(keys, pc.invert(pc.starts_with(keys, '"')), _dumps)
        members = joined(keys, ":", json_array(array.items, spelling.inside(None)))
        return enclosed(_in_rows(members, array.offsets), "{", "}")
    ends = pc.cumulative_sum(pc.list_value_length(array).fill_null(0).cast(pa.int64()))
    items = json_array(list_items(array), spelling.inside(None))
    return enclosed(_in_rows(items, pa.concat_arrays([pa.array([0], pa.int64()), ends])), "[", "]")


def _in_rows(items: pa.Array, offsets: pa.Array) -> pa.Array:
    """Put commas between the items of each row."""
    return pc.binary_join(pa.LargeListArray.from_arrays(offsets.cast(pa.int64()), items), text_scalar(","))


def _member(field: pa.Field, array: pa.Array, spelling: Spelling) -> pa.Array:
    """Print a field with a comma before it, or nothing where it is left out."""
    texts = joined(f",{_dumps(field.name)}:", json_array(array, spelling.inside(field.name)))
    if array.null_count and spelling.omits_null(field):
        return pc.if_else(array.is_valid(), texts, text_scalar(""))
    return texts


def _quoted(texts: pa.Array) -> pa.Array:
    escaped = rewritten(texts, matching(texts, _NEEDS_ESCAPES), lambda text: _dumps(text)[1:-1])
    return enclosed(escaped, '"', '"')


def _unquoted(text: str) -> str:
    string: str = json.loads(text)
    return string.encode(errors="backslashreplace").decode()  # JSON can spell a lone surrogate


def _leaves(array: pa.Array, spelling: Spelling) -> tuple[pa.Array, bool]:
    """Print values that are not nested, and return whether they are strings in JSON. Nulls stay null."""
    kind = array.type
    if kind in (pa.string(), TEXT, pa.string_view()):
        return array.cast(TEXT), True
    if types.is_integer(kind) or types.is_boolean(kind):
        return array.cast(TEXT), False
    if isinstance(kind, pa.Bool8Type):
        return array.storage.cast(pa.bool_()).cast(TEXT), False
    if isinstance(kind, pa.JsonType):
        return array.storage.cast(TEXT), False
    if types.is_floating(kind):
        return _floats(array), False
    if types.is_decimal(kind):
        texts = array.cast(TEXT)
        return rewritten(texts, pc.match_substring(texts, "E"), lambda text: f"{Decimal(text):f}"), False
    if types.is_duration(kind):
        nanoseconds = 1000 ** UNITS[::-1].index(kind.unit)
        return _each(array.cast(pa.int64()), lambda count: _period(0, 0, count * nanoseconds)), True
    if types.is_interval(kind):
        return _each(array, lambda interval: _period(*interval)), True
    if types.is_temporal(kind):
        return _timestamps(array) if types.is_timestamp(kind) else _dates_or_times(array), True
    return _each(array, partial(_other, spelling.bytes_are_latin1)), True


def _each(array: pa.Array, show: Callable[[Any], str]) -> pa.Array:
    if array.null_count == len(array):
        return pa.nulls(len(array), TEXT)
    return pa.array([None if value is None else show(value) for value in array.to_pylist()], TEXT)


def _floats(array: pa.Array) -> pa.Array:
    """Print the shortest digits as Python does. For a 32-bit float, those are not the digits of the nearest double."""
    if array.type == pa.float16():
        array = array.cast(pa.float64())
    texts, size = array.cast(TEXT), pc.abs(array.cast(pa.float64()))
    smallest, limit = _PLAIN_FLOATS
    is_plain = pc.or_(pc.and_(pc.greater(size, smallest), pc.less(size, limit)), pc.equal(size, 0.0))
    if (is_whole := pc.and_(is_plain, pc.equal(size, pc.floor(size)))).true_count:
        texts = pc.if_else(is_whole, enclosed(texts, "", ".0"), texts)
    return rewritten(texts, pc.invert(is_plain), lambda text: str(json_float(float(text))))


def _timestamps(array: pa.Array) -> pa.Array:
    kind = array.type
    for count in pc.min_max(array.cast(pa.int64())).as_py().values():
        if (count or 0) // 1000 ** UNITS.index(kind.unit) not in _YEARS:
            raise Unfit(f"the {kind} {count} is outside the years {MINYEAR} to {MAXYEAR}")
    if kind.tz not in (None, "UTC"):
        utc = array.cast(pa.timestamp(kind.unit, "UTC"))
        # Old local times have offsets with seconds, which Arrow does not print. Those are printed in UTC.
        if pc.second(pc.local_timestamp(array)).equals(pc.second(utc)):
            texts = pc.replace_substring(array.cast(TEXT), " ", "T")
            return pc.replace_substring_regex(texts, r"([+-]\d\d)(\d\d)$", r"\1:\2")
    texts = pc.replace_substring(array.cast(pa.timestamp(kind.unit)).cast(TEXT), " ", "T")  # a zone makes this slow
    return texts if kind.tz is None else enclosed(texts, "", "Z")


def _dates_or_times(array: pa.Array) -> pa.Array:
    texts = array.cast(TEXT)
    if pc.starts_with(texts, "<").true_count:  # Arrow prints "<value out of range: ...>"
        raise Unfit(f"a value is outside the range in which a {array.type} can be printed")
    return texts


def _period(months: int, days: int, nanoseconds: int) -> str:
    return "P" + f"{months}M" * bool(months) + f"{days}D" * bool(days) + f"T{seconds_text(nanoseconds)}S"


def seconds_text(nanoseconds: int) -> str:
    """Print a duration in seconds, with the decimals that it needs."""
    return f"{'-' * (nanoseconds < 0)}{abs(nanoseconds) // 10**9}.{abs(nanoseconds) % 10**9:09}".rstrip("0").rstrip(".")


def _other(bytes_are_latin1: bool, value: Any) -> str:
    """Print bytes, or a value such as a UUID."""
    if isinstance(value, bytes):
        return value.decode("latin-1") if bytes_are_latin1 else base64.b64encode(value).decode()
    return str(value)
