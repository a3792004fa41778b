"""Read strings as numbers, booleans and times, in the spellings of CSV files."""

from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import types

from ottla.toolkit.tables.notation import Notation
from ottla.toolkit.tables.printing import cell_texts

MISSING: Final = frozenset({"", "na", "n/a", "#n/a", "#na", "<na>", "nat", "null", "none", "\\n"})
"""What stands for a missing number, boolean or time, in lower case. `\\N` is PostgreSQL's and MySQL's."""
MISSING_OR_NAN: Final = MISSING | {"nan", "-nan"}
"""Where no type is given. pandas and NumPy write NaN for a missing number, which would be greater than all others."""
EMPTY: Final = frozenset({""})
"""In exports up to release 0.16.0, inference has turned the empty strings of text into nulls too."""

BOOLEANS: Final = {"true": True, "t": True, "yes": True, "false": False, "f": False, "no": False}
"""The words that DuckDB's `read_csv` takes for booleans."""

YEAR_LAST: Final = r"(\d\d?)[-/.](\d\d?)[-/.](\d{4})"

AMOUNT_SCALE: Final = 2
AMOUNT_WHOLE_DIGITS: Final = 13
"""With its cents, such an amount has the 15 digits that a double always holds."""
AMOUNT_DIGITS: Final = 18


def nulled(texts: pa.Array, words: Collection[str]) -> pa.Array:
    """Replace these words, in any case, with null, and remove the spaces around the other strings."""
    texts = pc.ascii_trim(texts, " ")
    is_missing = pc.is_in(pc.ascii_lower(texts), pa.array(words, pa.string()))
    return pc.if_else(is_missing, None, texts)


class Reading(NamedTuple):
    """How the values of a field get their inferred type.

    Attributes:
        type: That type.
        iso_order: For dates that match `YEAR_LAST`, its groups in the order of ISO 8601.
        notation: How the strings spell numbers and times.
        source: What the values are decoded as: strings, JSON text, or doubles that are amounts.
        missing: The words that are null although the type is string.
        version: A string such as `1.10`, if the numbers may be versions.
    """

    type: pa.DataType
    iso_order: str = ""
    notation: Notation = Notation()
    source: pa.DataType = pa.string()
    missing: frozenset[str] = frozenset()
    version: str | None = None

    def of(self, values: pa.Array) -> pa.Array:
        """Convert values. In text, a word such as NA is a value, as for Namibia. Raises `ArrowInvalid`."""
        if self.source == pa.float64():
            return cents_of(values).cast(pa.int64()).cast(pa.decimal128(19)).view(self.type)
        texts = values if self.source == pa.string() else unquoted(values)
        if self.type == pa.string():
            return pc.if_else(nulled(texts, self.missing).is_null(), None, texts) if self.missing else texts
        return self.parsed(self.notation.all_usual(nulled(texts, MISSING_OR_NAN), self.type))

    def parsed(self, texts: pa.Array) -> pa.Array:
        """Convert strings that have the usual spelling, and no words for missing values. Raises `ArrowInvalid`."""
        if self.iso_order:
            texts = pc.replace_substring_regex(texts, YEAR_LAST, self.iso_order)
        return parsed(texts, self.type)


DAY_FIRST: Final = Reading(pa.date32(), r"\3-\2-\1")
MONTH_FIRST: Final = Reading(pa.date32(), r"\3-\1-\2")


def cents_of(doubles: pa.Array) -> pa.Array:
    return pc.round(pc.multiply(doubles, 10.0**AMOUNT_SCALE))


def unquoted(json_texts: pa.Array) -> pa.Array:
    """Return JSON's strings without their quotes, and its other values as they are written."""
    return cell_texts(json_texts.cast(pa.json_())).cast(pa.string())


def parsed(texts: pa.Array, kind: pa.DataType) -> pa.Array:
    """Convert strings. Raises `ArrowInvalid` if one is no value of the type, or has more digits than it holds."""
    if types.is_boolean(kind):
        positions = pc.index_in(pc.ascii_lower(texts), pa.array(BOOLEANS))
        if positions.null_count > texts.null_count:
            raise pa.ArrowInvalid(f"expected one of {', '.join(BOOLEANS)}")
        return pa.array(BOOLEANS.values()).take(positions)
    if types.is_time(kind):  # Arrow parses a time only after a date
        moments = pc.binary_join_element_wise("1970-01-01", texts, " ")
        return parsed(moments, pa.timestamp(kind.unit)).cast(kind)
    if types.is_temporal(kind):
        texts = pc.replace_substring(texts, "/", "-")
        with suppress(pa.ArrowInvalid):  # most times need no more, and rewriting takes much longer than parsing
            texts[:1].cast(kind)  # a cast that fails is slow too
            return texts.cast(kind)
        for zone, iso_zone in ((" UTC", "Z"), (" Z", "Z"), (" +", "+"), (" -", "-")):
            texts = pc.replace_substring(texts, zone, iso_zone)
        texts = pc.replace_substring_regex(texts, r"([-T ])(\d)\b", r"\10\2")  # 5-4 9:30 becomes 05-04 09:30
    return texts.cast(kind)
